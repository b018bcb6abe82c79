//! Finds the backups of another environment from which a new one starts.

use std::collections::{BTreeMap, BTreeSet};

use mill_api::Api;
use mill_api::backups::StoredBackup;
use mill_api::names::in_mill;
use mill_compose::Environments;
use mill_model::names::VolumeName;
use mill_model::{ProjectName, ProjectSpec, VolumeId};

use super::choices::{self, Proposal};
use crate::cluster;
use crate::deployment::Deployment;
use crate::error::ProjectError;
use crate::finding::{Finding, FindingKind};

/// The backups that a deploy starts from.
#[derive(Clone)]
pub struct InitialData {
    source: ProjectName,
    /// By the names of their volumes. Empty if the project is deployed, and keeps its data.
    pub backups: BTreeMap<VolumeName, StoredBackup>,
    without_backup: Vec<VolumeId>,
}

impl InitialData {
    /// Finds the latest backups of the environment `source`.
    pub(crate) async fn find(
        api: &Api,
        deployment: &Deployment,
        deployed: Option<&ProjectSpec>,
        source: &ProjectName,
    ) -> Result<Self, ProjectError> {
        let spec = &deployment.spec;
        let mut data = Self { source: source.clone(), backups: BTreeMap::new(), without_backup: vec![] };
        if deployed.is_some_and(|deployed| !deployed.services.is_empty()) {
            return Ok(data);
        }
        // This request fails for a token without access to the source. The list of backups would just be empty.
        api.project_state(source).await?;

        let mounts = spec.containers().flat_map(|container| container.persistent_volumes());
        let names: BTreeSet<&VolumeName> =
            mounts.filter(|mount| !mount.cloud).map(|mount| &mount.name).collect();
        let stored = cluster::stored_backups(api, |_| Ok::<_, ProjectError>(())).await?;
        for name in names {
            let original = VolumeId::new(source, name);
            match stored.iter().find(|backup| backup.latest && backup.volume.as_ref() == Some(&original)) {
                Some(backup) => _ = data.backups.insert(name.clone(), backup.clone()),
                None => data.without_backup.push(original),
            }
        }
        if data.is_empty() {
            return Err(ProjectError::NoBackup { original: source.clone(), project: spec.name.clone() });
        }
        Ok(data)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.backups.is_empty()
    }

    pub(crate) fn findings(&self, deployment: &Deployment) -> Vec<Finding> {
        let source = &self.source;
        let project = &deployment.spec.name;
        if self.is_empty() {
            let message =
                format!("{project} keeps its data; for a new copy, run `mill down --volumes` first");
            return vec![Finding::new(FindingKind::Note, message)];
        }

        let mut findings = vec![];
        for volume in &self.without_backup {
            let message = format!("the store has no backup of {volume}, so that volume isn't copied");
            findings.push(Finding::new(FindingKind::Warning, message));
        }
        if deployment.environment().is_none_or(|environment| environment.clean_task.is_none()) {
            let message =
                format!("the environment has no `clean-task`, and would serve the data of {source} as it is");
            findings.push(Finding::new(FindingKind::NoCleanTask, message));
        }
        let variables = local_variables(deployment);
        if !variables.is_empty() {
            let message = format!("the data of {source} would be served with {variables} from your .env");
            let hint =
                format!("give the environment its own values with `mill env import -p {project} FILE`");
            findings.push(Finding::new(FindingKind::LocalVariables, message).hint(hint));
        }
        findings
    }

    pub(crate) fn describe(&self) -> Vec<String> {
        let describe = |(name, backup): (&VolumeName, &StoredBackup)| {
            format!("restore the backup of {}/{name} from {}", self.source, backup.at)
        };
        self.backups.iter().map(describe).collect()
    }
}

/// Returns the project of the environment that `--data-from` names.
pub(crate) fn source<'a>(
    environments: &'a Environments,
    deployment: &Deployment,
    name: &str,
) -> Result<&'a ProjectName, ProjectError> {
    if deployment.compose.as_ref().is_none_or(|project| project.model.production().is_none()) {
        return Err(ProjectError::DataForProduction);
    }
    let found = if name == "production" {
        environments.application.as_ref()
    } else {
        environments.projects.get(name)
    };
    found.ok_or_else(|| ProjectError::UnknownEnvironment { name: name.to_owned() })
}

/// Refuses a service that clients could reach before the `clean-task` has run.
pub(crate) fn check_cleaning(deployment: &Deployment, proposal: &Proposal) -> Result<(), ProjectError> {
    let Some(name) = deployment.environment().and_then(|environment| environment.clean_task.as_ref()) else {
        return Ok(());
    };

    // Clients can't reach a port that is about to be closed.
    let mut spec = deployment.spec.clone();
    if let Some(choices) = &proposal.choices {
        choices.close_ports(&mut spec);
    }

    let task = spec.tasks.iter().find(|task| task.name.as_str() == in_mill(name));
    let mut public = spec.services.iter().filter(|service| service.is_public());
    let Some(early) =
        public.find(|service| task.is_none_or(|task| !spec.depends_on(&service.name).contains(&task.name)))
    else {
        return Ok(());
    };
    Err(ProjectError::ReachableBeforeCleaning { service: early.name.clone(), task: name.clone() })
}

/// Lists the variables that the deploy takes from a `.env` that the command line doesn't name.
fn local_variables(deployment: &Deployment) -> String {
    let project = deployment.compose.as_ref().filter(|_| deployment.reads_default_env_file);
    let Some(local) = project.map(|it| it.model.local_variables()).filter(|local| !local.is_skipped) else {
        return String::new();
    };
    let used = local.values.iter().filter(|(name, _)| !local.overridden.contains(*name));
    choices::list(used.map(|(name, value)| choices::variable(name, value)))
}
