//! Reads all that a plan needs from the checkout and the cluster. It changes neither of them, nor the request.

use std::collections::BTreeSet;

use mill_api::Api;
use mill_api::adoption::DockerProject;
use mill_api::allocs::{Alloc, AllocQuery};
use mill_api::volumes::Volume;
use mill_local::checkout::OutsideLink;
use mill_model::{ProjectSpec, RoleName, WorkloadName};

use crate::cluster::deployed_spec;
use crate::deployment::Deployment;
use crate::error::ProjectError;
use crate::images::builds::PendingBuilds;
use crate::intent::{Goal, Intent};
use crate::subjects::choices::Proposal;
use crate::subjects::commits::{self, Versions};
use crate::subjects::data::{self, InitialData};
use crate::subjects::mounts::NodePaths;
use crate::subjects::moves::DataMoves;
use crate::subjects::server_files::Comparison;
use crate::subjects::{containers, links, twin};

#[derive(Default)]
pub(crate) struct Facts {
    /// The project's present config.
    pub(crate) deployed: Option<ProjectSpec>,
    pub(crate) allocs: Vec<Alloc>,
    /// True if another deploy of the project is in progress.
    pub(crate) is_deploying: bool,
    /// The deployed services that the file doesn't define, and that stay.
    pub(crate) orphans: BTreeSet<WorkloadName>,
    /// Only read if the services are to keep their secrets.
    pub(crate) has_outdated_secrets: bool,
    pub(crate) has_auto_updates: bool,
    pub(crate) twins: Vec<DockerProject>,
    pub(crate) server_files: Comparison,
    /// The links that the user has yet to confirm.
    pub(crate) links: Vec<OutsideLink>,
    /// The links that lead to the files of secrets.
    pub(crate) secret_links: Vec<OutsideLink>,
    pub(crate) node_paths: NodePaths,
    pub(crate) versions: Versions,
    pub(crate) builds: PendingBuilds,
    pub(crate) proposal: Proposal,
    pub(crate) initial_data: Option<InitialData>,
    /// The directories that volumes replace, whether or not the command moves their data.
    pub(crate) moves: DataMoves,
    /// Only read if the project writes to directories.
    pub(crate) volumes: Vec<Volume>,
}

impl Facts {
    /// Fails if the options can't be carried out for this project.
    pub(crate) async fn read(
        api: &Api,
        intent: &Intent,
        deployment: &Deployment,
    ) -> Result<Self, ProjectError> {
        let project = &deployment.spec.name;
        let mut facts = Self::default();
        if let Some(known) = api.projects().await?.into_iter().find(|known| known.name == *project) {
            facts.is_deploying = known.deploying.is_some();
            facts.deployed = deployed_spec(api, project).await?;
            facts.allocs =
                api.allocs(&AllocQuery { project: Some(project.clone()), ..AllocQuery::default() }).await?;
        }

        facts.read_checkout(api, intent, deployment).await?;
        if intent.goal.is_update() {
            Box::pin(facts.read_for_update(api, intent, deployment)).await?;
            Box::pin(facts.read_data(api, intent, deployment)).await?;
        }
        Ok(facts)
    }

    async fn read_checkout(
        &mut self,
        api: &Api,
        intent: &Intent,
        deployment: &Deployment,
    ) -> Result<(), ProjectError> {
        self.links = links::unconfirmed(deployment, self.deployed.as_ref());
        if intent.is_on_node {
            self.node_paths = NodePaths::read(api, deployment, self.deployed.as_ref(), &self.allocs).await?;
        }

        match intent.goal {
            Goal::Adopt => {}
            Goal::Restart => {
                self.builds = PendingBuilds::of_files(api, deployment).await?;
                self.versions.undone = commits::undone_by_files(deployment).await;
            }
            Goal::Deploy { .. } | Goal::Up | Goal::Compose(_) | Goal::Run => {
                let is_deployed =
                    self.is_deploying || self.deployed.iter().any(|spec| spec.workloads().next().is_some());
                if !is_deployed {
                    self.twins = twin::with_newer_data(api, deployment).await?;
                }
                self.server_files = Comparison::of(deployment, intent.is_on_node).await?;
                self.builds =
                    Box::pin(PendingBuilds::find(api, &intent.image_stores, deployment, intent.build()))
                        .await?;
            }
        }
        Ok(())
    }

    /// Reads the facts that matter only if the files replace the project's config.
    async fn read_for_update(
        &mut self,
        api: &Api,
        intent: &Intent,
        deployment: &Deployment,
    ) -> Result<(), ProjectError> {
        if intent.goal.keeps_secrets()
            && let Some(deployed) = &self.deployed
        {
            self.has_outdated_secrets = containers::has_outdated_secrets(api, deployment, deployed).await?;
        }
        self.has_auto_updates = deployment.has_auto_updates(api).await?;
        self.secret_links = links::of_secrets(deployment);
        self.versions = Versions::read(api, deployment).await?;

        if let Goal::Compose(own) = intent.goal {
            self.orphans = own.orphans(deployment, self.deployed.as_ref());
            own.check(api, deployment, &intent.options).await?;
        }
        if intent.proposes_choices() {
            self.proposal = Proposal::make(api, deployment).await?;
        }
        Ok(())
    }

    /// Finds the data that an update could copy into new volumes.
    async fn read_data(
        &mut self,
        api: &Api,
        intent: &Intent,
        deployment: &Deployment,
    ) -> Result<(), ProjectError> {
        let writes_directories =
            |spec: &&ProjectSpec| spec.containers().any(|it| it.writable_mounts().next().is_some());
        if let Some(deployed) = self.deployed.as_ref().filter(writes_directories) {
            self.volumes = api.volumes().await?;
            self.moves = DataMoves::find(deployed, &deployment.spec, &self.volumes);
        }
        if intent.options.move_data && !self.moves.is_empty() && api.whoami().await?.role != RoleName::Admin {
            return Err(ProjectError::MoveNeedsAdmin);
        }

        data::check_cleaning(deployment, &self.proposal)?;
        if let Some(name) = &intent.options.data_from {
            let source = data::source(&intent.environments, deployment, name)?;
            self.initial_data =
                Some(InitialData::find(api, deployment, self.deployed.as_ref(), source).await?);
        }
        Ok(())
    }
}
