//! Encodes and decodes the maintenance page of a project.

use std::sync::Arc;

use mill_model::maintenance::Maintenance;
use mill_protos::v1 as pb;

use super::Wire;
use super::read::{Malformed, text, texts};
use crate::Command;

impl Wire for Maintenance {
    type Message = pb::Maintenance;

    fn wire(&self) -> pb::Maintenance {
        let allow_networks = self.allow_networks.iter().map(ToString::to_string).collect();
        pb::Maintenance { message: self.message.clone(), page: self.page.clone(), allow_networks }
    }
}

pub(super) fn read(message: pb::Maintenance) -> Result<Arc<Maintenance>, Malformed> {
    let allow_networks = texts(&message.allow_networks, "network")?;
    Ok(Arc::new(Maintenance { message: message.message, page: message.page, allow_networks }))
}

pub(super) fn read_command(message: pb::SetMaintenance) -> Result<Command, Malformed> {
    Ok(Command::SetMaintenance(
        text(&message.project, "project name")?,
        message.maintenance.map(read).transpose()?,
    ))
}
