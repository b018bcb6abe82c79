//! Fills the volumes of a new environment from the backups of another one.

use std::collections::{BTreeMap, BTreeSet};

use mill_api::Api;
use mill_api::backups::StoredBackup;
use mill_api::names::in_mill;
use mill_api::transfers::{BEGIN, TransferKind, TransferRequest};
use mill_compose::Environments;
use mill_model::names::VolumeName;
use mill_model::text::short_id;
use mill_model::{ProjectName, ProjectSpec, VolumeId};

use super::choices;
use super::finding::{Finding, FindingKind};
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::Deployment;
use crate::storage::volumes::{self, backups, seeds};
use crate::ui::Ui;

/// The backups that a deploy starts from.
#[derive(Clone)]
pub(crate) struct InitialData {
    source: ProjectName,
    /// By the names of their volumes. Empty if the project is deployed, and keeps its data.
    backups: BTreeMap<VolumeName, StoredBackup>,
    without_backup: Vec<VolumeId>,
}

impl InitialData {
    /// Finds the latest backups of the environment `source`.
    pub(super) async fn find(
        api: &Api,
        deployment: &Deployment,
        deployed: Option<&ProjectSpec>,
        source: &ProjectName,
    ) -> Result<Self, CliError> {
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
        let stored = backups::list_stored(api, |_| Ok(())).await?;
        for name in names {
            let original = VolumeId::new(source, name);
            match stored.iter().find(|backup| backup.latest && backup.volume.as_ref() == Some(&original)) {
                Some(backup) => _ = data.backups.insert(name.clone(), backup.clone()),
                None => data.without_backup.push(original),
            }
        }
        if data.is_empty() {
            let message = format!("{source} has no backup of a volume that {} mounts", spec.name);
            return Err(CliError::new(Exit::Refused, message)
                .hint(format!("run `mill backup now -p {source}`; nothing was deployed")));
        }
        Ok(data)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.backups.is_empty()
    }

    pub(super) fn findings(&self, deployment: &Deployment) -> Vec<Finding> {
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

    pub(super) fn describe(&self) -> Vec<String> {
        let describe = |(name, backup): (&VolumeName, &StoredBackup)| {
            format!("restore the backup of {}/{name} from {}", self.source, backup.at)
        };
        self.backups.iter().map(describe).collect()
    }

    /// Restores into the volumes that don't exist, on the nodes that their services will get.
    pub(super) async fn restore(
        &self,
        ui: &mut Ui<'_>,
        api: &Api,
        deployment: &Deployment,
    ) -> Result<(), CliError> {
        for (name, backup) in &self.backups {
            let id = &VolumeId::new(&deployment.spec.name, name);
            if seeds::volumes_after_deletion(api, id).await?.iter().any(|volume| volume.id() == *id) {
                ui.say(&format!("the volume {id} exists, and keeps its data"))?;
                continue;
            }
            let mut users = deployment.spec.volume_users().filter_map(|user| {
                Some((user.name, user.container.persistent_volumes().find(|mount| mount.name == *name)?))
            });
            let Some((user, mount)) = users.next() else { continue };
            let plan = deployment.forecast(api).await?;
            let mut places = plan
                .services
                .iter()
                .filter(|service| service.name == *user)
                .flat_map(|service| &service.placements);

            let request = TransferRequest {
                node: places.next().map(|place| place.node.clone()),
                size: mount.size(),
                backup: Some(backup.id.clone()),
                only_new: true,
                clean_task: deployment
                    .environment()
                    .and_then(|it| in_mill(it.clean_task.as_ref()?).parse().ok()),
                ..volumes::transfer::request(TransferKind::Restore)
            };
            let begun = api.call(BEGIN, id, &request).await?;
            ui.say(&format!("restoring the backup {} from {} into {id}", short_id(&backup.id), backup.at))?;
            volumes::transfer::follow(ui, api, id, begun)
                .await
                .map_err(|error| error.if_interrupted("nothing was deployed"))?;
        }
        Ok(())
    }
}

/// Returns the project of the environment that `--data-from` names.
pub(super) fn source<'a>(
    environments: &'a Environments,
    deployment: &Deployment,
    name: &str,
) -> Result<&'a ProjectName, CliError> {
    if deployment.compose.as_ref().is_none_or(|project| project.model.production().is_none()) {
        return Err(CliError::usage("`--data-from` is for staging and previews")
            .hint("add `--env NAME`; `mill volume restore` restores production"));
    }
    let found = if name == "production" {
        environments.application.as_ref()
    } else {
        environments.projects.get(name)
    };
    found.ok_or_else(|| {
        CliError::usage(format!("the file defines no environment `{name}`"))
            .hint("`mill env list` shows them")
    })
}

/// Refuses a service that clients could reach before the `clean-task` has run.
pub(super) fn check_cleaning(deployment: &Deployment) -> Result<(), CliError> {
    let Some(name) = deployment.environment().and_then(|environment| environment.clean_task.as_ref()) else {
        return Ok(());
    };
    let spec = &deployment.spec;
    let task = spec.tasks.iter().find(|task| task.name.as_str() == in_mill(name));
    let mut public = spec.services.iter().filter(|service| service.is_public());
    let Some(early) =
        public.find(|service| task.is_none_or(|task| !spec.depends_on(&service.name).contains(&task.name)))
    else {
        return Ok(());
    };
    Err(CliError::usage(format!("{} would be reachable before `{name}` has cleaned the data", early.name))
        .hint(format!(
            "close its ports, or remove it from the `depends_on` of `{name}`; don't use `--no-deps`"
        )))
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
