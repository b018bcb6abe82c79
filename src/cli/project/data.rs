//! Fills the volumes of a new environment from the backups of another one.

use std::collections::{BTreeMap, BTreeSet};

use mill_api::Api;
use mill_api::backups::StoredBackup;
use mill_api::names::in_mill;
use mill_api::transfers::{BEGIN, TransferKind, TransferRequest};
use mill_compose::Environments;
use mill_model::names::VolumeName;
use mill_model::text::short_id;
use mill_model::{ProjectName, VolumeId};

use crate::config_file::Deployment;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;
use crate::volumes::{self, seeds};
use crate::workload::deployed_spec;

/// The backups that a deploy starts from, by the names of their volumes.
#[derive(Default)]
pub(super) struct InitialData(BTreeMap<VolumeName, StoredBackup>);

impl InitialData {
    /// Finds the latest backups of the environment `source`. A deployed project needs none.
    pub(super) async fn find(
        ui: &mut Ui<'_>,
        api: &Api,
        deployment: &Deployment,
        source: &ProjectName,
        yes: bool,
    ) -> Result<Self, CliError> {
        let spec = &deployment.spec;
        if deployed_spec(api, &spec.name).await?.is_some_and(|deployed| !deployed.services.is_empty()) {
            ui.say(&format!(
                "{} keeps its data; for a new copy, run `mill down --volumes` first",
                spec.name
            ))?;
            return Ok(Self::default());
        }
        // This request fails for a token without access to the source. The list of backups would just be empty.
        api.project_state(source).await?;

        let mounts = spec.containers().flat_map(|container| container.persistent_volumes());
        let names: BTreeSet<&VolumeName> =
            mounts.filter(|mount| !mount.cloud).map(|mount| &mount.name).collect();
        let stored = volumes::backups::stored(ui, api).await?;
        let mut found = BTreeMap::new();
        for name in names {
            let original = VolumeId::new(source, name);
            match stored.iter().find(|backup| backup.latest && backup.volume.as_ref() == Some(&original)) {
                Some(backup) => _ = found.insert(name.clone(), backup.clone()),
                None => ui.say(&format!(
                    "warning: the store has no backup of {original}, so that volume isn't copied"
                ))?,
            }
        }
        if found.is_empty() {
            return Err(CliError::new(
                Exit::Refused,
                format!("{source} has no backup of a volume that {} mounts", spec.name),
            )
            .hint(format!("run `mill backup now -p {source}`; nothing was deployed")));
        }
        if deployment.environment().is_none_or(|environment| environment.clean_task.is_none()) {
            ui.confirm(
                &format!("The environment has no `clean-task`. Serve the data of {source} as it is?"),
                yes,
            )?;
        }
        Ok(Self(found))
    }

    /// Restores into the volumes that don't exist, on the nodes that their services will get.
    pub(super) async fn restore(
        &self,
        ui: &mut Ui<'_>,
        api: &Api,
        deployment: &Deployment,
    ) -> Result<(), CliError> {
        for (name, backup) in &self.0 {
            let id = &VolumeId::new(&deployment.spec.name, name);
            if seeds::volumes_after_deletion(api, id).await?.iter().any(|volume| volume.id() == *id) {
                ui.say(&format!("the volume {id} exists, and keeps its data"))?;
                continue;
            }
            let mut users = deployment.spec.volume_users().filter_map(|user| {
                Some((user.name, user.container.persistent_volumes().find(|mount| mount.name == *name)?))
            });
            let Some((user, mount)) = users.next() else { continue };
            let plan = api.plan(&deployment.request).await.map_err(|error| deployment.refused(error))?;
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
