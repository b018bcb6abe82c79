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
    Mirror, MirrorCommand, MirrorPhase, MirrorPlan, MirrorReport, MirrorRequest, MirrorStep, MirroredVolume,
    Pair,
};

impl Wire for Mirror {
    type Message = pb::VolumeMirror;

    fn wire(&self) -> pb::VolumeMirror {
        let mut volumes = BTreeMap::new();
        for (name, MirroredVolume { port, size }) in &self.volumes {
            volumes.insert(name.to_string(), pb::MirroredVolume { port: (*port).into(), size_bytes: size.0 });
        }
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
            unprotected_since_ms: self.unprotected_since.0,
            primary_report: Some(self.primary_report.wire()),
            secondary_report: Some(self.secondary_report.wire()),
        }
    }
}

pub(super) fn read(message: pb::VolumeMirror) -> Result<(MirrorId, Mirror), Malformed> {
    let mut volumes = BTreeMap::new();
    for (name, volume) in &message.volumes {
        let port = u16::try_from(volume.port).map_err(|_| "port of a mirror")?;
        volumes.insert(text(name, "volume")?, MirroredVolume { port, size: Bytes(volume.size_bytes) });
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
        unprotected_since: time(message.unprotected_since_ms),
        primary_report: report(message.primary_report)?,
        secondary_report: report(message.secondary_report)?,
    };
    Ok((mirror.id, mirror))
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
