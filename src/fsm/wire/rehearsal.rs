//! Encodes and decodes rehearsals and their commands.

use std::sync::Arc;

use mill_model::{Bytes, DeployId, NodeId, Pin, ProjectName, Timestamp};
use mill_protos::v1 as pb;
use pb::rehearsal_command::Step;

use super::read::{Malformed, each, required, text, time};
use super::{Wire, data_origin, spec};
use crate::Command;
use crate::rehearsal::{Cause, Rehearsal, RehearsalEnd, RehearsalStep, RehearsedVolume};

pub(super) fn to_message((project, rehearsal): (&ProjectName, &Rehearsal)) -> pb::Rehearsal {
    let volume = |it: &RehearsedVolume| pb::RehearsedVolume {
        name: it.name.to_string(),
        backup: it.backup.clone(),
        saved_at_ms: it.saved_at.0,
        bytes: it.bytes.0,
        size: it.size.map(|size| size.0),
        node: it.node.0,
        origin: Some(it.origin.wire()),
    };
    pb::Rehearsal {
        project: project.to_string(),
        cause: Some(match &rehearsal.cause {
            Cause::Request => pb::rehearsal::Cause::Request(true),
            Cause::Verification => pb::rehearsal::Cause::Verification(true),
            Cause::Update(image) => pb::rehearsal::Cause::Update(image.to_string()),
        }),
        begun_at_ms: rehearsal.begun_at.0,
        volumes: rehearsal.volumes.iter().map(volume).collect(),
        target: rehearsal.target.as_ref().map(|target| target.wire()),
        deploy: rehearsal.deploy.map(|id| id.0),
        restored_at_ms: rehearsal.restored_at.map(|at| at.0),
        end: rehearsal.end.as_ref().map(end_to_message),
    }
}

pub(super) fn read(message: pb::Rehearsal) -> Result<(ProjectName, Rehearsal), Malformed> {
    let volume = |it: pb::RehearsedVolume| {
        Ok(RehearsedVolume {
            name: text(&it.name, "volume name")?,
            backup: it.backup,
            saved_at: time(it.saved_at_ms),
            bytes: Bytes(it.bytes),
            size: it.size.map(Bytes),
            node: NodeId(it.node),
            origin: data_origin::read(required(it.origin, "origin of data")?)?,
        })
    };
    let rehearsal = Rehearsal {
        cause: match required(message.cause, "cause of a rehearsal")? {
            pb::rehearsal::Cause::Request(_) => Cause::Request,
            pb::rehearsal::Cause::Verification(_) => Cause::Verification,
            pb::rehearsal::Cause::Update(image) => Cause::Update(text(&image, "image")?),
        },
        begun_at: time(message.begun_at_ms),
        volumes: each(message.volumes, volume)?,
        target: message.target.map(spec::project).transpose()?.map(Arc::new),
        deploy: message.deploy.map(DeployId),
        restored_at: message.restored_at_ms.map(time),
        end: message.end.map(read_end),
    };
    Ok((text(&message.project, "project name")?, rehearsal))
}

pub(super) fn start_to_message((project, end): (&ProjectName, &RehearsalEnd)) -> pb::VerifiedStart {
    pb::VerifiedStart { project: project.to_string(), end: Some(end_to_message(end)) }
}

pub(super) fn read_start(message: pb::VerifiedStart) -> Result<(ProjectName, RehearsalEnd), Malformed> {
    Ok((text(&message.project, "project name")?, read_end(required(message.end, "end of a rehearsal")?)))
}

pub(super) fn step_to_message(project: &ProjectName, step: &RehearsalStep) -> pb::RehearsalCommand {
    let secret =
        |(pin, sealed): &(Pin, Vec<u8>)| pb::CopiedSecret { pin: Some(pin.wire()), sealed: sealed.clone() };
    let (begun_at, step) = match step {
        RehearsalStep::Begin(new, secrets) => {
            let rehearsal = Some(to_message((project, new)));
            let secrets = secrets.iter().map(secret).collect();
            (Timestamp(0), Step::Begin(pb::BeginRehearsal { rehearsal, secrets }))
        }
        RehearsalStep::Deploy(at) => (*at, Step::Deploy(true)),
        RehearsalStep::End(at, failure) => {
            (*at, Step::End(pb::RehearsalEnd { at_ms: 0, failure: failure.clone() }))
        }
        RehearsalStep::DeleteCopy(at) => (*at, Step::DeleteCopy(true)),
        RehearsalStep::Refuse(reason) => (Timestamp(0), Step::Refuse(reason.clone())),
    };
    pb::RehearsalCommand { project: project.to_string(), begun_at_ms: begun_at.0, step: Some(step) }
}

pub(super) fn read_step(message: pb::RehearsalCommand) -> Result<Command, Malformed> {
    let secret = |it: pb::CopiedSecret| Ok((spec::pin(&required(it.pin, "secret")?)?, it.sealed));
    let begun_at = time(message.begun_at_ms);
    let step = match required(message.step, "step of a rehearsal")? {
        Step::Begin(begin) => {
            let (_, new) = read(required(begin.rehearsal, "rehearsal")?)?;
            RehearsalStep::Begin(Box::new(new), each(begin.secrets, secret)?)
        }
        Step::Deploy(_) => RehearsalStep::Deploy(begun_at),
        Step::End(end) => RehearsalStep::End(begun_at, end.failure),
        Step::DeleteCopy(_) => RehearsalStep::DeleteCopy(begun_at),
        Step::Refuse(reason) => RehearsalStep::Refuse(reason),
    };
    Ok(Command::Rehearse(text(&message.project, "project name")?, step))
}

fn end_to_message(end: &RehearsalEnd) -> pb::RehearsalEnd {
    pb::RehearsalEnd { at_ms: end.at.0, failure: end.failure.clone() }
}

fn read_end(message: pb::RehearsalEnd) -> RehearsalEnd {
    RehearsalEnd { at: time(message.at_ms), failure: message.failure }
}
