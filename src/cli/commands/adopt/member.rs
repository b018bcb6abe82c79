//! Plans the adoption of one project, and describes it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use mill_api::Api;
use mill_compose::MountKind;
use mill_local::docker::{self, Container};
use mill_model::{ImageRef, NodeName, ProjectName, Workload, WorkloadName};
use mill_project::{Audience, Deployment, Finding, FindingKind, Goal, Plan, Step};

use super::differences;
use super::docker_project::RunningProject;
use super::inputs::{self, Inputs};
use super::storage::StoragePlan;
use crate::connection::invocation::Invocation;
use crate::deploy::UpOptions;
use crate::deploy::planner::DeployCommand;
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::Draft;

/// Directories whose files no program expects to keep, and the program that Docker adds for `init: true`.
const DISPOSABLE: [&str; 9] = [
    "/dev",
    "/run",
    "/sbin/docker-init",
    "/tmp",
    "/usr/sbin/docker-init",
    "/var/cache",
    "/var/log",
    "/var/run",
    "/var/tmp",
];

/// Paths that a warning names for each container.
const PATHS_SHOWN: usize = 3;

/// One of the projects of a switch.
pub(super) struct Member {
    pub(super) project: ProjectName,
    pub(super) docker: RunningProject,
    /// `None` if all its services are dropped, as in a project that has only Traefik.
    pub(super) deployment: Option<Deployment>,
    pub(super) storage: StoragePlan,
    pub(super) inputs: Inputs,
    pub(super) steps: Vec<Step>,
    pub(super) findings: Vec<Finding>,
}

impl Member {
    /// `shared` has the directories for the volumes that several projects use.
    pub(super) async fn plan(
        invocation: &Invocation,
        api: &Api,
        project: ProjectName,
        docker: RunningProject,
        shared: &BTreeMap<String, String>,
    ) -> Result<Self, CliError> {
        let mut draft = Box::pin(inputs::read(invocation, &docker.source, shared)).await?;
        let lookup_error = draft.as_mut().and_then(|draft| draft.lookup_error.take());
        let mut member = Self {
            deployment: draft.map(|draft| draft.deployment),
            project,
            docker,
            storage: StoragePlan::default(),
            inputs: Inputs::default(),
            steps: vec![],
            findings: vec![],
        };
        member.compare(shared)?;
        for container in member.docker.containers.iter().filter(|it| it.state.running) {
            let warnings = losses(container).await?.into_iter();
            member.findings.extend(warnings.map(|warning| Finding::new(FindingKind::Warning, warning)));
        }
        let Some(deployment) = member.deployment.take() else { return Ok(member) };
        // This comes after the comparison, which finds the external volumes that the adoption copies.
        let mut deployment = Draft { deployment, lookup_error }.require_state()?;
        if let Some(files) = &deployment.compose {
            member.inputs = Inputs::of(invocation, files, &member.docker.source).await?;
        }

        // The images come from Docker, so the plan asks no registry.
        let placeholder = |name: &WorkloadName| {
            ImageRef::pushed(&Workload { project: member.project.clone(), name: name.clone() })
        };
        deployment.request.images =
            deployment.spec.workloads().map(|(name, ..)| (name.clone(), placeholder(name))).collect();
        let options = UpOptions::default();
        // Only a deploy from a terminal is planned differently.
        let intent =
            DeployCommand { invocation, goal: Goal::Adopt, audience: Audience::Script, options: &options }
                .intent();
        let Plan { deployment, steps, findings, forecast, rejection, .. } =
            mill_project::plan(api, &intent, deployment).await?;
        rejection.map_or(Ok(()), Err)?;
        if forecast.is_some_and(|forecast| forecast.is_refused()) {
            return Err(member
                .refusal()
                .because("some replicas can't be scheduled")
                .hint("`mill plan` in the project's directory shows why; nothing was changed"));
        }
        member.findings.extend(findings);
        Ok(Self { deployment: Some(deployment), steps, ..member })
    }

    /// Returns true if Docker publishes one of its ports to other machines, as that of a proxy.
    pub(super) fn is_public(&self) -> bool {
        let running = self.docker.containers.iter().filter(|it| it.state.running);
        running.flat_map(Container::bindings).any(|(_, binding)| !binding.is_loopback())
    }

    /// Lists the running services that Mill leaves out.
    pub(super) fn dropped(&self) -> Vec<&String> {
        let files = self.deployment.as_ref().and_then(|deployment| deployment.compose.as_ref());
        let defined = files.map(|it| it.model.summaries()).unwrap_or_default();
        self.docker.source.services.iter().filter(|key| defined.iter().all(|it| it.key != **key)).collect()
    }

    pub(super) fn summary(&self, node: &NodeName) -> Finding {
        let Self { project, docker, storage, inputs, .. } = self;
        let mut summary = Finding::new(
            FindingKind::Note,
            format!("{project} runs under Docker on {node}, from {}", docker.source.directory),
        );
        let mut row = |subject: &str, items: Vec<String>, note: &str| {
            if !items.is_empty() {
                summary.details.push(format!("{subject:<11}{} ({note})", items.join(", ")));
            }
        };
        row("dropped", strings(self.dropped()), "stopped, and not run by Mill");
        let Some(Deployment { spec, compose: Some(files), .. }) = &self.deployment else { return summary };

        row("files", strings(files.model.file_names()), "read on the node");
        row(
            "services",
            strings(spec.workloads().map(|(name, ..)| name)),
            "with the images that they run now",
        );
        row("left out", strings(&files.conversion.kept), "not running");
        for (name, copy) in &storage.copies {
            let source = copy.owner.as_ref().map_or_else(
                || copy.docker_name.clone(),
                |owner| format!("{} of {}", owner.path, owner.service),
            );
            row("volume", vec![source], &format!("copied to {project}/{name}"));
        }
        row("unused", storage.unused.clone(), "not copied");
        row("paths", strings(&storage.in_place), "used in place");
        let uploads = files.conversion.local_mounts.iter().filter(|mount| mount.kind == MountKind::Content);
        row("uploaded", strings(uploads.map(|mount| &mount.source)), "an edit needs a deploy");
        row("variables", strings(inputs.variables.keys()), "stored in the cluster");
        let (stored, compared): (Vec<_>, Vec<_>) =
            inputs.files.files.iter().partition(|(_, file)| file.content.is_some());
        row(
            "only here",
            strings(stored.iter().map(|(name, _)| name)),
            "stored in the cluster for other checkouts",
        );
        row(
            "only here",
            strings(compared.iter().map(|(name, _)| name)),
            "commit or copy them before you deploy from elsewhere",
        );
        let ports = spec.services.iter().flat_map(|service| &service.listen).filter(|port| !port.loopback);
        row(
            "ports",
            strings(ports.map(|port| port.label())),
            "open on every node; DOCKER-USER rules don't apply",
        );
        row(
            "routes",
            strings(spec.services.iter().flat_map(|service| &service.routes).map(|route| &route.host)),
            "served by every node",
        );
        summary
    }

    /// Plans the storage, and fails unless the files describe the containers.
    fn compare(&mut self, shared: &BTreeMap<String, String>) -> Result<(), CliError> {
        let mut obstacles = vec![];
        if let Some(Deployment { spec, compose: Some(files), .. }) = &mut self.deployment {
            self.storage = StoragePlan::make(&self.docker, files, spec, shared);
            files.conversion.missing_volumes.retain(|_, volume| !self.storage.copies.contains_key(volume));
            obstacles.extend(differences::find(&self.docker, &files.model, spec));
            obstacles.extend(self.storage.obstacles.iter().cloned());
        } else {
            obstacles.extend(differences::unfit_containers(&self.docker, &[]));
        }
        if obstacles.is_empty() {
            return Ok(());
        }
        let hint = format!(
            "nothing was changed. The files in {} must describe the containers: undo or apply later edits. If a variable came from a shell, add it to `.env`, or run `sudo NAME=VALUE mill adopt` on the node",
            self.docker.source.directory
        );
        Err(obstacles.into_iter().fold(self.refusal(), CliError::because).hint(hint))
    }

    fn refusal(&self) -> CliError {
        CliError::new(Exit::Refused, format!("{} can't be adopted in its current state", self.project))
    }
}

/// Describes the files and ports that a container has, and its replacement won't.
async fn losses(container: &Container) -> Result<Vec<String>, CliError> {
    let name = container.name();
    let random = container.bindings().filter(|(_, binding)| ["", "0"].contains(&binding.host_port.as_str()));
    let mut warnings: Vec<String> = random
        .map(|(port, _)| format!("port {port} of {name} has no fixed host port, and won't be published"))
        .collect();

    let changes = docker::run(&["diff", &container.id]).await?;
    let all: BTreeSet<&Path> =
        changes.lines().filter_map(|line| Some(Path::new(line.split_once(' ')?.1))).collect();
    let parents: BTreeSet<&Path> = all.iter().filter_map(|path| path.parent()).collect();
    let is_kept = |path: &&&Path| {
        let mut ignored =
            DISPOSABLE.into_iter().chain(container.mounts.iter().map(|mount| mount.destination.as_str()));
        !ignored.any(|directory| path.starts_with(directory))
            && !path.iter().any(|part| part == "__pycache__")
    };
    let files =
        strings(all.difference(&parents).filter(is_kept).take(PATHS_SHOWN).map(|path| path.display()));
    if !files.is_empty() {
        warnings.push(format!(
            "{name} has changed files outside of its volumes, which stay in Docker's container, such as {}",
            files.join(", ")
        ));
    }
    Ok(warnings)
}

fn strings(items: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}
