//! Reports the `pre_stop` hooks that a command has skipped, or that have failed.

use std::time::Duration;

use mill_api::allocs::{Alloc, AllocQuery};
use mill_api::{Api, ClientError, Code};
use mill_model::{AllocId, Failure, Phase, ProjectName};
use mill_project::cluster::deployed_spec;

use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;

/// The containers that have a `pre_stop` hook, and run before a command stops them.
pub(crate) struct StopHooks<'a> {
    api: &'a Api,
    project: &'a ProjectName,
    running: Vec<AllocId>,
}

impl<'a> StopHooks<'a> {
    pub(crate) async fn find(api: &'a Api, project: &'a ProjectName) -> Result<Self, CliError> {
        let spec = deployed_spec(api, project).await?;
        let with_hook: Vec<_> = spec
            .iter()
            .flat_map(|spec| spec.workloads())
            .filter(|(_, container, _)| !container.options.pre_stop.is_empty())
            .map(|(name, ..)| name)
            .collect();

        let mut running = vec![];
        if !with_hook.is_empty() {
            let mut all = allocs(api, project).await?;
            all.retain(|alloc| with_hook.contains(&&alloc.workload.name) && !alloc.phase.is_terminal());
            running.extend(all.into_iter().map(|alloc| alloc.id));
        }
        Ok(Self { api, project, running })
    }

    /// Fails if a hook has failed, and warns of those that a timeout of 0 has skipped.
    pub(crate) async fn check(&self, ui: &mut Ui<'_>, grace: Option<Duration>) -> Result<(), CliError> {
        let stopped = self.stopped().await?;
        if let Some(error) = stopped.iter().find_map(hook_failure) {
            return Err(error.hint("the containers were stopped anyway"));
        }
        if grace == Some(Duration::ZERO) {
            for Alloc { workload, .. } in &stopped {
                ui.say(&format!(
                    "warning: with a timeout of 0, {workload} was killed without its `pre_stop` hook"
                ))?;
            }
        }
        Ok(())
    }

    /// Fails if a hook has failed. It may have been the one that saves the data, so Docker doesn't delete volumes then either.
    pub(crate) async fn check_before_deletion(&self) -> Result<(), CliError> {
        match self.stopped().await?.iter().find_map(hook_failure) {
            Some(error) => Err(error.hint(
                "the containers were removed, but no data was deleted; to delete it anyway, run the command again",
            )),
            None => Ok(()),
        }
    }

    async fn stopped(&self) -> Result<Vec<Alloc>, CliError> {
        if self.running.is_empty() {
            return Ok(vec![]);
        }
        let mut all = allocs(self.api, self.project).await?;
        all.retain(|alloc| alloc.phase == Phase::Stopped && self.running.contains(&alloc.id));
        Ok(all)
    }
}

fn hook_failure(alloc: &Alloc) -> Option<CliError> {
    let Some(Failure::Runtime { detail }) = &alloc.ailment else { return None };
    Some(
        CliError::new(Exit::Failed, format!("{} didn't stop cleanly", alloc.workload))
            .because(detail.clone()),
    )
}

async fn allocs(api: &Api, project: &ProjectName) -> Result<Vec<Alloc>, CliError> {
    match api.allocs(&AllocQuery { project: Some(project.clone()), service: None, all: true }).await {
        Err(ClientError::Refused(refusal)) if refusal.code == Code::NotFound => Ok(vec![]),
        all => Ok(all?),
    }
}
