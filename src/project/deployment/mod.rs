//! Holds a project that was read from its files, and the request that would deploy it.
//!
//! The modules here read the files that are sent with a request, and know what a request pins and grants.

use std::collections::BTreeSet;
use std::path::PathBuf;

use mill_api::deploys::DeployRequest;
use mill_api::plan::{Plan, Warning};
use mill_api::{Api, ClientError};
use mill_compose::{Conversion, Environment, Findings, Model};
use mill_config::Diagnostics;
use mill_model::choices::{DeployChoices, ServicePort};
use mill_model::{ImageRef, ProjectSpec, VolumeId, Workload, WorkloadName};

use self::disk::Disk;
use self::pull::Pull;
use self::stored_files::ServerFiles;
use crate::error::ProjectError;

pub mod attachments;
pub mod disk;
pub mod grants;
pub mod pull;
pub mod stored_files;

/// A project that was read and checked. No request was sent yet.
#[derive(Debug)]
pub struct Deployment {
    pub request: DeployRequest,
    pub spec: ProjectSpec,
    pub warnings: Findings,
    pub compose: Option<ComposeProject>,
    /// The directory that the config's paths are relative to.
    pub directory: PathBuf,
    /// The services whose image the command line names.
    pub overridden: Vec<WorkloadName>,
    pub pull: Pull,
    /// The services that were converted to run a build, because their images can't be pulled.
    pub unpullable: BTreeSet<WorkloadName>,
    /// The override file that is about to reach a remote cluster, though the command line doesn't name it.
    pub remote_override: Option<PathBuf>,
    /// The override file that exists, and isn't read.
    pub skipped_override: Option<PathBuf>,
    /// The ports that the files publish, and `spec` doesn't.
    pub closed_ports: BTreeSet<ServicePort>,
    /// True if this is a first deploy with safe choices, which the user has yet to confirm.
    pub is_proposal: bool,
    /// True for a Compose project, unless the command line names its env files.
    pub reads_default_env_file: bool,
}

/// A Compose project, and its conversion into a config.
#[derive(Debug)]
pub struct ComposeProject {
    pub model: Model,
    pub conversion: Conversion,
    pub disk: Disk,
    pub server_files: Option<ServerFiles>,
}

impl Deployment {
    /// Fails if an external volume is missing.
    pub fn require_volumes(&self) -> Result<(), ProjectError> {
        let mut missing = self.compose.iter().flat_map(|project| &project.conversion.missing_volumes);
        let Some((name, volume)) = missing.next() else { return Ok(()) };
        Err(ProjectError::MissingExternalVolume {
            name: name.clone(),
            id: VolumeId::new(&self.spec.name, volume),
            others: missing.map(|(name, _)| name.clone()).collect(),
        })
    }

    /// Returns true for a Compose project whose cluster takes `actions` in a deploy.
    pub fn has_run_actions(&self) -> bool {
        self.compose.as_ref().is_some_and(|project| !project.model.deployed().lacks_run_actions)
    }

    pub fn is_preview(&self) -> bool {
        self.request.origin.as_ref().is_some_and(|origin| origin.preview.is_some())
    }

    pub fn environment(&self) -> Option<&Environment> {
        self.compose.as_ref()?.model.environment()
    }

    /// Asks the cluster what the request would change.
    pub async fn forecast(&self, api: &Api) -> Result<Plan, ProjectError> {
        api.plan(&self.request).await.map_err(|error| self.refused(error))
    }

    pub fn set_image(&mut self, users: &[WorkloadName], image: &ImageRef) {
        self.request.images.extend(users.iter().map(|user| (user.clone(), image.clone())));
    }

    /// Converts the failure of a request. The cluster's complaints then point into the files that the user wrote.
    pub fn refused(&self, error: ClientError) -> ProjectError {
        let ClientError::Refused(refusal) = &error else { return error.into() };
        let Some(first) = refusal.complaints.first() else { return error.into() };

        let diagnostics = Diagnostics { list: refusal.complaints.clone(), omitted: 0 };
        let findings = match &self.compose {
            Some(project) => project.locate(&diagnostics),
            None => {
                Findings { diagnostics, texts: [(first.file.clone(), self.request.source.clone())].into() }
            }
        };
        ProjectError::InvalidConfig { source: error, findings: Box::new(findings) }
    }

    /// Makes the cluster's warnings point into the files that the user wrote, and drops those that the CLI has found too.
    pub fn locate_warnings(&self, warnings: &mut Vec<Warning>) {
        let Some(project) = &self.compose else { return };
        warnings.retain_mut(|warning| {
            let Some(diagnostic) = &warning.diagnostic else { return true };
            let located = project.conversion.locate(diagnostic);
            let is_known = self.warnings.diagnostics.list.iter().any(|known| {
                known.code == located.code && known.file == located.file && known.place == located.place
            });
            *warning = located.into();
            !is_known
        });
    }

    /// Returns `None` if the cluster can't remember any for this project.
    pub fn choices(&self) -> Option<&DeployChoices> {
        self.request.origin.as_ref()?.choices.as_ref()
    }

    pub fn choose(&mut self, choices: DeployChoices) {
        let published = ServicePort::all(&self.spec).map(|(port, _)| port);
        self.closed_ports.extend(published.filter(|port| choices.closed_ports.contains(port)));
        choices.close_ports(&mut self.spec);
        if let Some(origin) = &mut self.request.origin {
            origin.choices = Some(choices);
        }
    }
}

impl ComposeProject {
    /// Moves complaints about the converted config to their places in the Compose files.
    pub fn locate(&self, complaints: &Diagnostics) -> Findings {
        let list = complaints.list.iter().map(|complaint| self.conversion.locate(complaint)).collect();
        Findings {
            diagnostics: Diagnostics { list, omitted: complaints.omitted },
            ..self.conversion.findings()
        }
    }
}

/// Lists the services and tasks, each after its dependencies.
pub fn in_start_order(spec: &ProjectSpec) -> Vec<Workload> {
    let services = spec.services.iter().map(|service| &service.name);
    let mut waiting: Vec<&WorkloadName> = services.chain(spec.tasks.iter().map(|task| &task.name)).collect();
    let mut ordered = vec![];
    // A config that was checked has no cycle.
    while let Some(next) =
        waiting.iter().position(|name| spec.depends_on(name).iter().all(|other| !waiting.contains(&other)))
    {
        ordered.push(Workload { project: spec.name.clone(), name: waiting.remove(next).clone() });
    }
    ordered
}
