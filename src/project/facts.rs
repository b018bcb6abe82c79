//! Reads all that a plan needs from the checkout and the cluster, and completes the request. It changes nothing.

use std::collections::BTreeSet;

use mill_api::Api;
use mill_api::adoption::DockerProject;
use mill_api::allocs::{Alloc, AllocQuery};
use mill_api::plan::Plan as Forecast;
use mill_api::volumes::Volume;
use mill_local::checkout::OutsideLink;
use mill_model::{ProjectSpec, RoleName, WorkloadName};

use crate::Deployment;
use crate::cluster::deployed_spec;
use crate::deployment::grants::OfferedGrant;
use crate::error::ProjectError;
use crate::images::builds::PendingBuilds;
use crate::intent::{ComposeOptions, Goal, Intent};
use crate::policy::Audience;
use crate::subjects::choices::Proposal;
use crate::subjects::commits::{self, UndoneCommit};
use crate::subjects::data::{self, InitialData};
use crate::subjects::mounts::NodePaths;
use crate::subjects::moves::DataMoves;
use crate::subjects::server_files::Comparison;
use crate::subjects::{containers, links, twin};

pub struct Facts {
    pub(crate) deployment: Deployment,
    /// The project's present config.
    pub(crate) deployed: Option<ProjectSpec>,
    pub(crate) allocs: Vec<Alloc>,
    /// True if another deploy of the project is in progress.
    pub(crate) is_deploying: bool,
    /// The deployed services that the file doesn't define, and that stay.
    pub(crate) orphans: BTreeSet<WorkloadName>,
    pub(crate) twins: Vec<DockerProject>,
    pub(crate) server_files: Comparison,
    pub(crate) links: Vec<OutsideLink>,
    pub(crate) node_paths: NodePaths,
    pub(crate) undone_commit: Option<UndoneCommit>,
    pub(crate) builds: PendingBuilds,
    /// The services that run a build, because their images can't be pulled.
    pub unpullable: BTreeSet<WorkloadName>,
    pub(crate) grants: Vec<OfferedGrant>,
    pub(crate) proposal: Proposal,
    pub(crate) initial_data: Option<InitialData>,
    /// The directories that volumes replace, whether or not the command moves their data.
    pub(crate) moves: DataMoves,
    /// Only read if the project writes to directories.
    pub(crate) volumes: Vec<Volume>,
    /// The cluster's dry run of the request. A run and a restart have none.
    pub(crate) forecast: Option<Result<Forecast, ProjectError>>,
}

impl Facts {
    pub async fn gather(intent: &Intent, api: &Api, deployment: Deployment) -> Result<Self, ProjectError> {
        let project = deployment.spec.name.clone();
        let mut facts = Self {
            deployment,
            deployed: None,
            allocs: vec![],
            is_deploying: false,
            orphans: BTreeSet::new(),
            twins: vec![],
            server_files: Comparison::default(),
            links: vec![],
            node_paths: NodePaths::default(),
            undone_commit: None,
            builds: PendingBuilds::default(),
            unpullable: BTreeSet::new(),
            grants: vec![],
            proposal: Proposal::default(),
            initial_data: None,
            moves: DataMoves::default(),
            volumes: vec![],
            forecast: None,
        };
        if let Some(known) = api.projects().await?.into_iter().find(|known| known.name == project) {
            facts.is_deploying = known.deploying.is_some();
            facts.deployed = deployed_spec(api, &project).await?;
            facts.allocs =
                api.allocs(&AllocQuery { project: Some(project), ..AllocQuery::default() }).await?;
        }

        facts.read_checkout(intent, api).await?;
        if intent.goal.is_update() {
            Box::pin(facts.complete_update(intent, api)).await?;
        }
        if intent.goal.is_update() || intent.goal == Goal::Adopt {
            facts.forecast = Some(facts.deployment.forecast(api).await);
        }
        Ok(facts)
    }

    async fn read_checkout(&mut self, intent: &Intent, api: &Api) -> Result<(), ProjectError> {
        let deployment = &mut self.deployment;
        self.links = links::unconfirmed(deployment, self.deployed.as_ref());
        if intent.is_on_node {
            self.node_paths = NodePaths::read(api, deployment, self.deployed.as_ref(), &self.allocs).await?;
        }

        match intent.goal {
            Goal::Adopt => {}
            Goal::Restart => {
                self.builds = PendingBuilds::of_files(api, deployment).await?;
                self.undone_commit = commits::undone_by_files(deployment).await;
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

    /// Adds the parts of a request that depend on the deployed project.
    async fn complete_update(&mut self, intent: &Intent, api: &Api) -> Result<(), ProjectError> {
        let deployment = &mut self.deployment;
        if let Goal::Compose(own) = intent.goal {
            self.orphans = own.orphans(deployment, self.deployed.as_ref());
            deployment.request.keep.extend(self.orphans.iter().cloned());
        }
        if let (Goal::Compose(ComposeOptions { keeps_secrets: true, .. }), Some(deployed)) =
            (intent.goal, &self.deployed)
        {
            containers::keep_secrets(api, deployment, deployed).await?;
        }
        deployment.respect_auto_updates(api).await?;
        links::record(deployment);
        self.undone_commit = commits::add_to_request(api, deployment).await?;

        if intent.audience == Audience::Terminal {
            self.grants = deployment.add_missing_grants(api, intent.is_on_node).await?;
        }
        if let Goal::Compose(own) = intent.goal {
            own.apply(api, deployment, &intent.options).await?;
        }
        if intent.proposes_choices() {
            self.proposal = Proposal::make(api, deployment).await?;
        }

        let writes_directories =
            |spec: &&ProjectSpec| spec.containers().any(|it| it.writable_mounts().next().is_some());
        if let Some(deployed) = self.deployed.as_ref().filter(writes_directories) {
            self.volumes = api.volumes().await?;
            self.moves = DataMoves::find(deployed, &deployment.spec, &self.volumes);
        }
        if intent.options.move_data {
            if !self.moves.is_empty() && api.whoami().await?.role != RoleName::Admin {
                return Err(ProjectError::MoveNeedsAdmin);
            }
            deployment.request.copied_directories = self.moves.sources();
        }

        data::check_cleaning(deployment)?;
        if let Some(name) = &intent.options.data_from {
            let source = data::source(&intent.environments, deployment, name)?;
            self.initial_data =
                Some(InitialData::find(api, deployment, self.deployed.as_ref(), source).await?);
        }
        Ok(())
    }
}
