//! Encodes and decodes standby copies, their policies and their commands.

use mill_model::spec::StandbyPolicy;
use mill_model::{NodeId, TransferId, VolumeId};
use mill_protos::v1 as pb;
use pb::standby_command::Step;

use super::Wire;
use super::read::{Malformed, duration, millis, required, text, time};
use crate::command::DataCommand;
use crate::standby::{CommittedSync, Standby, StandbyStep};

impl Wire for StandbyPolicy {
    type Message = pb::StandbyPolicy;

    fn wire(&self) -> pb::StandbyPolicy {
        pb::StandbyPolicy {
            volume: self.volume.to_string(),
            every_ms: millis(self.every),
            node: self.node.as_ref().map(ToString::to_string),
        }
    }
}

pub(super) fn policy(message: pb::StandbyPolicy) -> Result<StandbyPolicy, Malformed> {
    Ok(StandbyPolicy {
        volume: text(&message.volume, "volume")?,
        every: duration(message.every_ms),
        node: message.node.map(|name| text(&name, "node name")).transpose()?,
    })
}

impl Wire for Standby {
    type Message = pb::Standby;

    fn wire(&self) -> pb::Standby {
        pb::Standby {
            stamp_ms: self.stamp.0,
            node: self.node.0,
            every_ms: millis(self.every),
            serial: self.serial,
            synced: self.synced.map(|CommittedSync { serial, at, source, final_for }| pb::CommittedSync {
                serial,
                at_ms: at.0,
                source_ms: source.map(|stamp| stamp.0),
                final_for: final_for.map(|id| id.0),
            }),
            failure: self.failure.clone(),
            source_checked_at_ms: self.source_checked_at.map(|at| at.0),
        }
    }
}

pub(super) fn read(message: pb::Standby) -> Standby {
    Standby {
        stamp: time(message.stamp_ms),
        node: NodeId(message.node),
        every: duration(message.every_ms),
        serial: message.serial,
        synced: message.synced.map(|synced| CommittedSync {
            serial: synced.serial,
            at: time(synced.at_ms),
            source: synced.source_ms.map(time),
            final_for: synced.final_for.map(TransferId),
        }),
        failure: message.failure,
        source_checked_at: message.source_checked_at_ms.map(time),
    }
}

pub(super) fn command_to_message(volumes: &[VolumeId], step: &StandbyStep) -> pb::StandbyCommand {
    let step = match step {
        StandbyStep::Assign { node, every } => {
            Step::Assign(pb::AssignStandby { node: node.0, every_ms: millis(*every) })
        }
        StandbyStep::Remove => Step::Remove(true),
        StandbyStep::Connect => Step::Connect(true),
        StandbyStep::Commit { stamp, serial, age, final_for } => Step::Commit(pb::CommitSync {
            stamp_ms: stamp.0,
            serial: *serial,
            age_ms: millis(*age),
            final_for: final_for.map(|id| id.0),
        }),
        StandbyStep::Fail(reason) => Step::Fail(reason.clone()),
        StandbyStep::FailCheck(reason) => Step::FailCheck(reason.clone()),
    };
    pb::StandbyCommand { volumes: volumes.iter().map(ToString::to_string).collect(), step: Some(step) }
}

pub(super) fn command(message: pb::StandbyCommand) -> Result<DataCommand, Malformed> {
    let step = match required(message.step, "step")? {
        Step::Assign(it) => StandbyStep::Assign { node: NodeId(it.node), every: duration(it.every_ms) },
        Step::Remove(_) => StandbyStep::Remove,
        Step::Connect(_) => StandbyStep::Connect,
        Step::Commit(it) => StandbyStep::Commit {
            stamp: time(it.stamp_ms),
            serial: it.serial,
            age: duration(it.age_ms),
            final_for: it.final_for.map(TransferId),
        },
        Step::Fail(reason) => StandbyStep::Fail(reason),
        Step::FailCheck(reason) => StandbyStep::FailCheck(reason),
    };
    let volumes = message.volumes.iter().map(|id| text(id, "volume")).collect::<Result<_, _>>()?;
    Ok(DataCommand::Standby(volumes, step))
}
