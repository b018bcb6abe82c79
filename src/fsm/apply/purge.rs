//! Purges projects, and removes previews that have expired.

use std::collections::BTreeSet;
use std::sync::Arc;

use mill_model::{AllocId, ProjectName, ProjectSpec};

use crate::invariants::ChangedState;
use crate::purge::ProjectData;
use crate::{ApplyResult, Cluster, CommandOutput, DataRefusal, DeployKind, NewDeploy, Rejected};

/// The author that history and events show for the removal of a preview.
const EXPIRY: &str = "expiry";

impl Cluster {
    pub(super) fn purge_project(
        &mut self,
        project: &ProjectName,
        data: &ProjectData,
        by: &str,
        touched: &mut ChangedState,
    ) -> ApplyResult {
        if self.has_config(project) {
            return Err(Rejected::ProjectInUse(project.clone()));
        }
        // The name's next owner would get the copy.
        if let Some(copy) = project.rehearsal_copy().filter(|copy| self.rehearsal_in(copy).is_some()) {
            return Err(DataRefusal::CopyExists(copy).into());
        }
        let allocs =
            self.allocs.values().filter(|alloc| alloc.workload.project == *project).map(|alloc| &alloc.id);
        let spawns =
            self.spawns.values().filter(|spawn| spawn.workload.project == *project).map(|spawn| &spawn.id);
        let ended: Vec<AllocId> = allocs.chain(spawns).cloned().collect();
        self.forget_allocs(&ended)?;
        if self.projects.contains_key(project) {
            self.forget_project(project)?;
        }
        for volume in &data.volumes {
            self.delete_volume(volume)?;
        }
        for secret in &data.secrets {
            self.purge_secret(secret, by.to_owned(), touched)?;
        }
        for image in &data.images {
            self.delete_image(image)?;
        }
        for host in &data.certificates {
            self.revoke_if_exposed(host);
            Arc::make_mut(&mut self.certificates).hosts.remove(host);
        }
        self.purge_settings(project);
        self.forget_pulls(project, |_| true);
        self.storage.remove(project);
        self.forget_timeline_of(project);
        self.record_purge(project);
        self.note_change_to_save();
        Ok(CommandOutput::Plain)
    }

    pub(super) fn expire_project(
        &mut self,
        project: &ProjectName,
        touched: &mut ChangedState,
    ) -> ApplyResult {
        match self.expiry(project).is_some_and(|at| at <= self.time) {
            true => self.advance_removal(project, touched),
            false => Ok(CommandOutput::Plain),
        }
    }

    /// Returns false while the removal of a preview has to wait: for its containers to stop, or for a transfer of a volume.
    pub fn can_advance_removal(&self, project: &ProjectName) -> bool {
        self.clone().advance_removal(project, &mut ChangedState::default()).is_ok()
    }

    /// Stops the project's services, then its one-off tasks, and then purges it.
    fn advance_removal(&mut self, project: &ProjectName, touched: &mut ChangedState) -> ApplyResult {
        let open: Vec<_> =
            self.deploys.values().filter(|it| it.project == *project && it.outcome.is_none()).collect();
        if let Some(undeploy) = open.iter().find(|deploy| deploy.kind == DeployKind::Undeploy) {
            return Err(Rejected::DeployUnderWay(undeploy.id));
        }
        if !open.is_empty() || self.has_config(project) {
            return self.begin_deploy(undeploy(project), BTreeSet::new());
        }
        let running = self.allocs.values().filter(|alloc| alloc.is_task && alloc.is_wanted());
        let running = running.map(|alloc| (&alloc.workload, &alloc.id));
        let tasks = running.chain(self.waiting_spawns().map(|spawn| (&spawn.workload, &spawn.id)));
        let tasks: Vec<AllocId> =
            tasks.filter(|(workload, _)| workload.project == *project).map(|(_, id)| id.clone()).collect();
        if tasks.is_empty() {
            return self.purge_project(project, &self.preview_data(project), EXPIRY, touched);
        }
        tasks.iter().try_fold(CommandOutput::Plain, |_, task| self.kill_task(task))
    }

    fn has_config(&self, project: &ProjectName) -> bool {
        self.projects.get(project).is_some_and(|it| !it.services.is_empty() || !it.tasks.is_empty())
    }
}

fn undeploy(project: &ProjectName) -> NewDeploy {
    NewDeploy {
        replace: true,
        ..NewDeploy::new(
            DeployKind::Undeploy,
            Arc::new(ProjectSpec { name: project.clone(), services: vec![], tasks: vec![] }),
            EXPIRY,
        )
    }
}
