//! Records and forgets the origins of Compose projects.

use mill_model::choices::DeployChoices;
use mill_model::compose::ProjectOrigin;
use mill_model::{ProjectName, VolumeId};

use crate::level::RUN_ACTIONS;
use crate::{ApplyResult, Cluster, CommandOutput, Rejected};

impl Cluster {
    pub fn choices(&self, project: &ProjectName) -> DeployChoices {
        self.origins.get(project).and_then(|origin| origin.choices.clone()).unwrap_or_default()
    }

    pub(super) fn set_origin(&mut self, project: ProjectName, mut origin: ProjectOrigin) -> ApplyResult {
        if !self.projects.contains_key(&project) {
            return Err(Rejected::NoSuchProject(project));
        }
        // A volume that has left the file keeps its name, because it may come back.
        for (name, volume) in self.origins.get(&project).into_iter().flat_map(|old| &old.volumes) {
            if self.volumes.contains_key(&VolumeId::new(&project, volume))
                && !origin.volumes.values().any(|new| new == volume)
            {
                origin.volumes.entry(name.clone()).or_insert_with(|| volume.clone());
            }
        }
        if let Some(task) = &origin.clean_task {
            self.require_cleaning(&project, task);
        }
        self.forget_pulls(&project, |name| origin.images.contains_key(name));
        self.origins.insert(project, origin);
        Ok(CommandOutput::Plain)
    }

    pub(super) fn forget_unused_origin(&mut self, project: &ProjectName) {
        // The secrets and images of a preview that was stopped are still to expire.
        if self.expiry(project).is_some() {
            return;
        }
        if !self.projects.contains_key(project) && !self.volumes.keys().any(|id| id.project == *project) {
            // After `down --volumes`, a script must not publish the ports that a user has closed, or lose the domain.
            let has_domain = self.level >= RUN_ACTIONS
                && self.origins.get(project).is_some_and(|origin| !origin.domains.is_empty());
            if self.choices(project).is_empty() && !has_domain {
                self.origins.remove(project);
            }
            self.storage.remove(project);
        }
    }
}
