//! Removes services or a whole project, and then deletes volumes.

use std::collections::BTreeSet;
use std::time::Duration;

use mill_api::Api;
use mill_api::deploys::{REMOVE, RemoveRequest};
use mill_api::projects::Project;
use mill_api::volumes::Volume;
use mill_model::route::ANY_HOST;
use mill_model::{ProjectName, VolumeId, WorkloadName};

use super::follow;
use super::stop_hooks::StopHooks;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::storage::volumes::recovery::DeletedData;
use crate::ui::Ui;

pub(crate) struct Down<'a> {
    pub(crate) project: &'a ProjectName,
    /// The services and tasks to remove. `None` means the whole project.
    pub(crate) services: Option<BTreeSet<WorkloadName>>,
    /// The volumes to delete. Of a directory only the record goes: as with Docker, its files stay.
    pub(crate) volumes: Vec<VolumeId>,
    pub(crate) grace: Option<Duration>,
}

impl<'a> Down<'a> {
    /// Removes the whole project, and keeps its data.
    pub(crate) const fn whole(project: &'a ProjectName, grace: Option<Duration>) -> Self {
        Self { project, services: None, volumes: vec![], grace }
    }

    /// Asks a person before routes go offline in a remote cluster. Scripts aren't asked.
    pub(crate) async fn confirm_outage(
        &self,
        ui: &mut Ui<'_>,
        invocation: &Invocation,
        yes: bool,
    ) -> Result<(), CliError> {
        if yes || ui.asks.is_none() || !invocation.connection().is_remote() {
            return Ok(());
        }
        let mut routes = invocation.api()?.routes().await?;
        routes.retain(|route| {
            route.service.project == *self.project
                && self.services.as_ref().is_none_or(|it| it.contains(&route.service.name))
        });
        let hosts: BTreeSet<&str> = routes
            .iter()
            .map(|route| if route.host == ANY_HOST { "the default site" } else { &route.host })
            .collect();
        if hosts.is_empty() {
            return Ok(());
        }
        ui.confirm(&format!("Take {} offline?", Vec::from_iter(hosts).join(", ")), false)
    }

    /// It is no error if the project isn't deployed.
    pub(crate) async fn run(&self, ui: &mut Ui<'_>, api: &Api) -> Result<(), CliError> {
        if self.volumes.is_empty() {
            return self.remove(ui, api).await;
        }
        self.remove_before_deletion(ui, api).await?;

        let mut data = DeletedData::default();
        for volume in &self.volumes {
            let deleted = api.delete_volume(volume).await?;
            if deleted.directory.is_none() {
                ui.say(&format!("deleted the volume {volume}"))?;
            }
            data.add(&deleted);
        }
        data.explain(ui)
    }

    /// Removes the services, and fails if their data must not be deleted now.
    pub(crate) async fn remove_before_deletion(&self, ui: &mut Ui<'_>, api: &Api) -> Result<(), CliError> {
        let hooks = StopHooks::find(api, self.project).await?;
        self.remove(ui, api).await.map_err(|error| error.if_interrupted("no data was deleted"))?;
        hooks.check_before_deletion().await
    }

    async fn remove(&self, ui: &mut Ui<'_>, api: &Api) -> Result<(), CliError> {
        if self.services.as_ref().is_some_and(BTreeSet::is_empty) {
            return Ok(());
        }
        let project = self.project;
        let is_deployed = |known: &Project| known.services + known.tasks > 0 || known.deploying.is_some();
        // After a first deploy that has failed, its services are still listed.
        let is_listed =
            api.services().await?.iter().any(|it| it.workload.project == *project && it.running == 0);
        if !api
            .projects()
            .await?
            .iter()
            .any(|known| known.name == *project && (is_deployed(known) || is_listed))
        {
            return ui.say(&format!("{project} isn't deployed"));
        }
        let deploy = match (&self.services, self.grace) {
            // Nodes of earlier versions have only this route.
            (None, None) => api.undeploy(project).await?,
            (services, grace) => {
                api.call(
                    REMOVE,
                    project,
                    &RemoveRequest { services: services.clone().unwrap_or_default(), grace },
                )
                .await?
            }
        };
        follow::begun(ui, api, &deploy, false).await?;
        crate::deploy::adoption::release(ui, api, project).await
    }
}

/// Returns the project's directories, and its other volumes.
pub(crate) async fn volumes_of(
    api: &Api,
    project: &ProjectName,
) -> Result<(Vec<VolumeId>, Vec<VolumeId>), CliError> {
    let mut all = api.volumes().await?;
    all.retain(|volume| volume.project == *project && !volume.deleted);
    let ids = |are_directories| {
        all.iter().filter(|it| it.directory.is_some() == are_directories).map(Volume::id).collect()
    };
    Ok((ids(true), ids(false)))
}
