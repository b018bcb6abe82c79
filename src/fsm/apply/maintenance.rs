//! Turns the maintenance page of a project on and off.

use std::sync::Arc;

use mill_model::ProjectName;
use mill_model::maintenance::Maintenance;

use crate::{ApplyResult, Cluster, CommandOutput, Rejected};

impl Cluster {
    pub(super) fn set_maintenance(
        &mut self,
        name: ProjectName,
        maintenance: Option<Arc<Maintenance>>,
    ) -> ApplyResult {
        let Some(project) = self.projects.get_mut(&name) else { return Err(Rejected::NoSuchProject(name)) };
        project.maintenance = maintenance;
        self.note_change_to_save();
        Ok(CommandOutput::Plain)
    }
}
