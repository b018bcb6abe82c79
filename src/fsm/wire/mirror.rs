//! Encodes and decodes mirrors and their commands.

use std::collections::BTreeMap;

use mill_model::mirror::{MirrorEpoch, MirrorId, MirrorKey};
use mill_model::{Bytes, NodeId};
use mill_protos::v1 as pb;
use pb::advance_volume_mirror::Step;
use pb::volume_mirror::Phase;
use pb::volume_mirror_command::Command as Kind;

use super::Wire;
use super::read::{Malformed, required, text, time};
use crate::mirror::{
    Growth, GrowthPhase, Mirror, MirrorCommand, MirrorPhase, MirrorPlan, MirrorReport, MirrorRequest,
    MirrorStep, MirroredVolume, OldCopy, Pair, Renumbering,
};

impl Wire for Mirror {
    type Message = pb::VolumeMirror;

    fn wire(&self) -> pb::VolumeMirror {
        let mut volumes = BTreeMap::new();
        volumes.extend(self.volumes.iter().map(|(name, volume)| (name.to_string(), volume.wire())));
        pb::VolumeMirror {
            id: self.id.0,
            project: self.project.to_string(),
            key: self.key.0.to_be_bytes().into(),
            epoch: self.pair.epoch.0,
            primary: self.pair.primary.0,
            secondary: self.pair.secondary.map(|node| node.0),
            phase: self.pair.phase.wire().into(),
            primary_epoch: self.pair.primary_epoch.0,
            volumes,
            plan: Some(self.plan.wire()),
            copy_complete_at_ms: self.copy_complete_at.map(|at| at.0),
            former: self
                .former
                .map(|it| pb::OldMirrorCopy { node: it.node.0, complete_at_ms: it.complete_at.0 }),
            is_primary_given_up: self.is_primary_given_up,
            absent_in_recovery: self.absent_in_recovery.iter().map(|node| node.0).collect(),
            unprotected_since_ms: self.unprotected_since.0,
            primary_report: Some(self.primary_report.wire()),
            secondary_report: Some(self.secondary_report.wire()),
        }
    }
}

pub(super) fn read(message: pb::VolumeMirror) -> Result<(MirrorId, Mirror), Malformed> {
    let mut volumes = BTreeMap::new();
    for (name, volume) in message.volumes {
        volumes.insert(text(&name, "volume")?, mirrored_volume(volume)?);
    }
    let mirror = Mirror {
        id: MirrorId(message.id),
        project: text(&message.project, "project name")?,
        key: key(message.key)?,
        pair: Pair {
            epoch: MirrorEpoch(message.epoch),
            primary: NodeId(message.primary),
            secondary: message.secondary.map(NodeId),
            phase: phase(message.phase)?,
            primary_epoch: MirrorEpoch(message.primary_epoch),
        },
        volumes,
        plan: plan(message.plan)?,
        copy_complete_at: message.copy_complete_at_ms.map(time),
        former: message
            .former
            .map(|it| OldCopy { node: NodeId(it.node), complete_at: time(it.complete_at_ms) }),
        is_primary_given_up: message.is_primary_given_up,
        absent_in_recovery: message.absent_in_recovery.into_iter().map(NodeId).collect(),
        unprotected_since: time(message.unprotected_since_ms),
        primary_report: report(message.primary_report)?,
        secondary_report: report(message.secondary_report)?,
    };
    Ok((mirror.id, mirror))
}

impl Wire for MirroredVolume {
    type Message = pb::MirroredVolume;

    fn wire(&self) -> pb::MirroredVolume {
        pb::MirroredVolume {
            port: self.port.into(),
            size_bytes: self.size.0,
            growth: self.growth.as_ref().map(Wire::wire),
            renumbering: self
                .renumbering
                .map(|it| pb::MirrorRenumbering { first: it.first.0, last: it.last.0 }),
        }
    }
}

fn mirrored_volume(message: pb::MirroredVolume) -> Result<MirroredVolume, Malformed> {
    let renumbering = message
        .renumbering
        .map(|it| Renumbering { first: MirrorEpoch(it.first), last: MirrorEpoch(it.last) });
    Ok(MirroredVolume {
        port: u16::try_from(message.port).map_err(|_| "port of a mirror")?,
        size: Bytes(message.size_bytes),
        growth: message.growth.map(growth).transpose()?,
        renumbering,
    })
}

impl Wire for Growth {
    type Message = pb::MirrorGrowth;

    fn wire(&self) -> pb::MirrorGrowth {
        use pb::mirror_growth::Phase;

        let (phase, reason) = match &self.phase {
            GrowthPhase::Reserved => (Phase::Reserved, ""),
            GrowthPhase::Refused(reason) => (Phase::Refused, reason.as_str()),
            GrowthPhase::Resized => (Phase::Resized, ""),
            GrowthPhase::Done => (Phase::Done, ""),
            GrowthPhase::Alone => (Phase::Alone, ""),
        };
        pb::MirrorGrowth { size_bytes: self.size.0, phase: phase.into(), reason: reason.to_owned() }
    }
}

fn growth(message: pb::MirrorGrowth) -> Result<Growth, Malformed> {
    use pb::mirror_growth::Phase;

    let phase = match Phase::try_from(message.phase).map_err(|_| "phase of a volume's growth")? {
        Phase::Reserved => GrowthPhase::Reserved,
        Phase::Refused => GrowthPhase::Refused(message.reason),
        Phase::Resized => GrowthPhase::Resized,
        Phase::Done => GrowthPhase::Done,
        Phase::Alone => GrowthPhase::Alone,
    };
    Ok(Growth { size: Bytes(message.size_bytes), phase })
}

impl Wire for MirrorCommand {
    type Message = pb::VolumeMirrorCommand;

    fn wire(&self) -> pb::VolumeMirrorCommand {
        let command = match self {
            Self::Create { project, primary, key, plan } => Kind::Create(pb::CreateVolumeMirror {
                project: project.to_string(),
                primary: primary.0,
                key: key.0.to_be_bytes().into(),
                plan: Some(plan.wire()),
            }),
            Self::Plan(id, plan) => Kind::Plan(pb::PlanVolumeMirror { id: id.0, plan: Some(plan.wire()) }),
            Self::Advance(request) => Kind::Advance(request.wire()),
            Self::Report { id, node, report } => {
                Kind::Report(pb::ReportVolumeMirror { id: id.0, node: node.0, report: Some(report.wire()) })
            }
            Self::Grow(volume, size) => {
                Kind::Grow(pb::GrowMirroredVolume { volume: volume.to_string(), size_bytes: size.0 })
            }
            Self::AdvanceGrowth { volume, node, growth } => Kind::AdvanceGrowth(pb::AdvanceMirrorGrowth {
                volume: volume.to_string(),
                node: node.0,
                growth: Some(growth.wire()),
            }),
            Self::Merge { into, from } => Kind::Merge(pb::MergeVolumeMirrors { into: into.0, from: from.0 }),
            Self::Shrink { id, epoch } => Kind::Shrink(pb::ShrinkVolumeMirror { id: id.0, epoch: epoch.0 }),
            Self::GiveUp { id, epoch } => Kind::GiveUp(pb::GiveUpMirrorPrimary { id: id.0, epoch: epoch.0 }),
            Self::EndWait(volume) => Kind::EndWait(volume.to_string()),
            Self::ReportRoom(node, room) => {
                Kind::ReportRoom(pb::ReportVolumeRoom { node: node.0, bytes: room.map(|room| room.0) })
            }
        };
        pb::VolumeMirrorCommand { command: Some(command) }
    }
}

pub(super) fn command(message: pb::VolumeMirrorCommand) -> Result<MirrorCommand, Malformed> {
    Ok(match required(message.command, "command")? {
        Kind::Create(it) => MirrorCommand::Create {
            project: text(&it.project, "project name")?,
            primary: NodeId(it.primary),
            key: key(it.key)?,
            plan: plan(it.plan)?,
        },
        Kind::Plan(it) => MirrorCommand::Plan(MirrorId(it.id), plan(it.plan)?),
        Kind::Advance(it) => MirrorCommand::Advance(request(&it)?),
        Kind::Report(it) => {
            MirrorCommand::Report { id: MirrorId(it.id), node: NodeId(it.node), report: report(it.report)? }
        }
        Kind::Grow(it) => MirrorCommand::Grow(text(&it.volume, "volume")?, Bytes(it.size_bytes)),
        Kind::AdvanceGrowth(it) => MirrorCommand::AdvanceGrowth {
            volume: text(&it.volume, "volume")?,
            node: NodeId(it.node),
            growth: growth(required(it.growth, "growth")?)?,
        },
        Kind::Merge(it) => MirrorCommand::Merge { into: MirrorId(it.into), from: MirrorId(it.from) },
        Kind::Shrink(it) => MirrorCommand::Shrink { id: MirrorId(it.id), epoch: MirrorEpoch(it.epoch) },
        Kind::GiveUp(it) => MirrorCommand::GiveUp { id: MirrorId(it.id), epoch: MirrorEpoch(it.epoch) },
        Kind::EndWait(volume) => MirrorCommand::EndWait(text(&volume, "volume")?),
        Kind::ReportRoom(it) => MirrorCommand::ReportRoom(NodeId(it.node), it.bytes.map(Bytes)),
    })
}

impl Wire for MirrorRequest {
    type Message = pb::AdvanceVolumeMirror;

    fn wire(&self) -> pb::AdvanceVolumeMirror {
        let step = match self.step {
            MirrorStep::ContinueAlone => Step::ContinueAlone,
            MirrorStep::Ready => Step::Ready,
            MirrorStep::Start => Step::Start,
            MirrorStep::InSync => Step::InSync,
            MirrorStep::Promote => Step::Promote,
            MirrorStep::Leave => Step::Leave,
            MirrorStep::Ahead => Step::Ahead,
        };
        let mut sizes = BTreeMap::new();
        sizes.extend(self.sizes.iter().map(|(name, size)| (name.to_string(), size.0)));
        pb::AdvanceVolumeMirror {
            id: self.id.0,
            node: self.node.0,
            epoch: self.epoch.0,
            phase: self.phase.wire().into(),
            step: step.into(),
            sizes,
        }
    }
}

fn request(message: &pb::AdvanceVolumeMirror) -> Result<MirrorRequest, Malformed> {
    let step = match Step::try_from(message.step).map_err(|_| "step of a mirror")? {
        Step::ContinueAlone => MirrorStep::ContinueAlone,
        Step::Ready => MirrorStep::Ready,
        Step::Start => MirrorStep::Start,
        Step::InSync => MirrorStep::InSync,
        Step::Promote => MirrorStep::Promote,
        Step::Leave => MirrorStep::Leave,
        Step::Ahead => MirrorStep::Ahead,
    };
    let mut sizes = BTreeMap::new();
    for (name, size) in &message.sizes {
        sizes.insert(text(name, "volume")?, Bytes(*size));
    }
    Ok(MirrorRequest {
        id: MirrorId(message.id),
        node: NodeId(message.node),
        epoch: MirrorEpoch(message.epoch),
        phase: phase(message.phase)?,
        step,
        sizes,
    })
}

impl Wire for MirrorPhase {
    type Message = Phase;

    fn wire(&self) -> Phase {
        match self {
            Self::Left => Phase::Left,
            Self::Alone => Phase::Alone,
            Self::Ready => Phase::Ready,
            Self::Copying => Phase::Copying,
            Self::InSync => Phase::InSync,
            Self::Ahead => Phase::Ahead,
        }
    }
}

fn phase(number: i32) -> Result<MirrorPhase, Malformed> {
    Ok(match Phase::try_from(number).map_err(|_| "phase of a mirror")? {
        Phase::Left => MirrorPhase::Left,
        Phase::Alone => MirrorPhase::Alone,
        Phase::Ready => MirrorPhase::Ready,
        Phase::Copying => MirrorPhase::Copying,
        Phase::InSync => MirrorPhase::InSync,
        Phase::Ahead => MirrorPhase::Ahead,
    })
}

impl Wire for MirrorPlan {
    type Message = pb::VolumeMirrorPlan;

    fn wire(&self) -> pb::VolumeMirrorPlan {
        pb::VolumeMirrorPlan {
            volumes: self.volumes.iter().map(ToString::to_string).collect(),
            secondary: self.secondary.map(|node| node.0),
        }
    }
}

fn plan(message: Option<pb::VolumeMirrorPlan>) -> Result<MirrorPlan, Malformed> {
    let message = required(message, "plan of a mirror")?;
    let mut plan = MirrorPlan { secondary: message.secondary.map(NodeId), ..MirrorPlan::default() };
    for name in &message.volumes {
        plan.volumes.insert(text(name, "volume")?);
    }
    Ok(plan)
}

impl Wire for MirrorReport {
    type Message = pb::VolumeMirrorReport;

    fn wire(&self) -> pb::VolumeMirrorReport {
        pb::VolumeMirrorReport {
            trouble: self.trouble.clone(),
            copied_percent: self.copied_percent.map(u32::from),
        }
    }
}

fn report(message: Option<pb::VolumeMirrorReport>) -> Result<MirrorReport, Malformed> {
    let message = required(message, "report of a mirror")?;
    let copied_percent = message.copied_percent.map(u8::try_from).transpose();
    Ok(MirrorReport {
        trouble: message.trouble,
        copied_percent: copied_percent.map_err(|_| "progress of a mirror")?,
    })
}

fn key(bytes: Vec<u8>) -> Result<MirrorKey, Malformed> {
    Ok(MirrorKey(u128::from_be_bytes(bytes.try_into().map_err(|_| "key of a mirror")?)))
}
