//! Encodes and decodes the records of purges.

use mill_model::{ProjectName, TokenId};
use mill_protos::v1 as pb;

use super::read::{Malformed, text, time};
use crate::purge::Purge;

pub(super) fn to_message((project, purges): (&ProjectName, &Vec<Purge>)) -> pb::ProjectPurges {
    let message = |it: &Purge| pb::Purge { at_ms: it.at.0, first_later_token: it.first_later_token.0 };
    pb::ProjectPurges { project: project.to_string(), purges: purges.iter().map(message).collect() }
}

pub(super) fn read(message: &pb::ProjectPurges) -> Result<(ProjectName, Vec<Purge>), Malformed> {
    let purge =
        |it: &pb::Purge| Purge { at: time(it.at_ms), first_later_token: TokenId(it.first_later_token) };
    Ok((text(&message.project, "project name")?, message.purges.iter().map(purge).collect()))
}
