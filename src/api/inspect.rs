//! `GET /v1/inspect/{anything}`: all that is known about one thing.

use mill_model::{ProjectSpec, ServiceSpec, TaskSpec};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::actors::Actor;
use crate::allocs::Alloc;
use crate::client::{Api, ClientError};
use crate::deploys::Deploy;
use crate::endpoint::Endpoint;
use crate::error::Code;
use crate::nodes::Node;
use crate::progress::Progress;
use crate::projects::{HistoryEntry, Project};
use crate::registries::RegistryInfo;
use crate::secrets::SecretHistory;
use crate::services::Service;
use crate::tasks::Task;
use crate::tokens::TokenInfo;

pub const GET: Endpoint<String, (), Inspected> =
    Endpoint::get("/v1/inspect/{anything}", "Inspect an object, by name or as `KIND:NAME`")
        .refusals(&[Code::Ambiguous]);

impl Api {
    pub async fn inspect(&self, name: &str) -> Result<Inspected, ClientError> {
        self.call(GET, &name.to_owned(), &()).await
    }
}

/// All that is known about one thing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Inspected {
    /// A machine of the cluster.
    Node {
        /// Details of the node.
        node: Box<Node>,
        /// Allocs on the node.
        allocs: Vec<Alloc>,
    },
    /// A placed instance.
    Alloc {
        /// Details of the alloc.
        alloc: Box<Alloc>,
        /// Spec that the alloc runs.
        spec: Box<WorkloadSpec>,
    },
    /// A service or task.
    Service {
        /// Details of the service.
        service: Box<Service>,
        /// Spec that the service should run.
        spec: Box<WorkloadSpec>,
        /// Allocs of the service.
        allocs: Vec<Alloc>,
    },
    /// A project of the cluster.
    Project {
        /// Details of the project.
        project: Box<Project>,
        /// Its config with every default filled in.
        spec: Box<ProjectSpec>,
        /// Its deploys, newest first.
        history: Vec<HistoryEntry>,
    },
    /// A deploy of a project.
    Deploy {
        /// Details of the deploy.
        deploy: Box<Deploy>,
        /// Steps of the deploy so far.
        progress: Vec<Progress>,
    },
    /// A task that was asked for, waiting, running or ended.
    Task {
        /// Details of the task.
        task: Box<Task>,
        /// Spec that the task runs.
        spec: Box<WorkloadSpec>,
        /// Its instance; `None`: it has no place.
        #[serde(default)]
        alloc: Option<Box<Alloc>>,
    },
    /// A secret, without its value.
    Secret(Box<SecretHistory>),
    /// A token, without what proves it.
    Token {
        /// Details of the token.
        token: Box<TokenInfo>,
    },
    /// A registry that the cluster has credentials for, without the password.
    Registry {
        /// Details of the login.
        registry: Box<RegistryInfo>,
    },
    /// An actor, with those below it.
    Actor {
        /// Details of the actor.
        actor: Box<Actor>,
    },
}

/// The spec of a service or task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WorkloadSpec {
    /// Of a service.
    Service(Box<ServiceSpec>),
    /// Of a task.
    Task(Box<TaskSpec>),
}
