//! Encodes and decodes the records of purges.

use mill_model::{ProjectName, TokenId};
use mill_protos::v1 as pb;

use super::read::{Malformed, text, time};
use super::{adoption, origin};
use crate::purge::{Purge, PurgedProject};

pub(super) fn to_message((project, purges): (&ProjectName, &Vec<Purge>)) -> pb::ProjectPurges {
    let message = |it: &Purge| pb::Purge { at_ms: it.at.0, first_later_token: it.first_later_token.0 };
    pb::ProjectPurges { project: project.to_string(), purges: purges.iter().map(message).collect() }
}

pub(super) fn read(message: &pb::ProjectPurges) -> Result<(ProjectName, Vec<Purge>), Malformed> {
    let purge =
        |it: &pb::Purge| Purge { at: time(it.at_ms), first_later_token: TokenId(it.first_later_token) };
    Ok((text(&message.project, "project name")?, message.purges.iter().map(purge).collect()))
}

pub(super) fn project_to_message((project, purged): (&ProjectName, &PurgedProject)) -> pb::PurgedProject {
    pb::PurgedProject {
        project: project.to_string(),
        at_ms: purged.at.0,
        origin: purged.origin.as_ref().map(|it| origin::to_message((project, it))),
        adoption: purged.adoption.as_ref().map(|it| adoption::to_message(project, Some(it))),
    }
}

pub(super) fn read_project(message: pb::PurgedProject) -> Result<(ProjectName, PurgedProject), Malformed> {
    let purged = PurgedProject {
        at: time(message.at_ms),
        origin: message.origin.map(origin::read).transpose()?.map(|(_, origin)| origin),
        adoption: message.adoption.map(adoption::read).transpose()?.map(|(_, adoption)| adoption),
    };
    Ok((text(&message.project, "project name")?, purged))
}
