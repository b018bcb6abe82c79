//! Encodes and decodes the records of storage.

use std::collections::BTreeSet;
use std::sync::Arc;

use mill_model::ProjectName;
use mill_protos::v1 as pb;

use super::read::{Malformed, required, text, texts};
use super::{Wire, spec};
use crate::storage::ProjectStorage;

impl Wire for ProjectStorage {
    type Message = pb::ProjectStorage;

    fn wire(&self) -> pb::ProjectStorage {
        pb::ProjectStorage {
            users: Some(self.users.wire()),
            used_volumes: self.used_volumes.iter().map(ToString::to_string).collect(),
        }
    }
}

pub(super) fn read(message: pb::ProjectStorage) -> Result<(ProjectName, Arc<ProjectStorage>), Malformed> {
    let users = spec::project(required(message.users, "users of storage")?)?;
    let used_volumes = BTreeSet::from_iter(texts(&message.used_volumes, "volume name")?);
    Ok((users.name.clone(), Arc::new(ProjectStorage { users, used_volumes })))
}

pub(super) fn path_to_message((project, path): &(ProjectName, String)) -> pb::NamedValue {
    pb::NamedValue { name: project.to_string(), value: path.clone() }
}

pub(super) fn read_path(message: pb::NamedValue) -> Result<(ProjectName, String), Malformed> {
    Ok((text(&message.name, "project name")?, message.value))
}
