//! Checks that a project can be adopted, and shows what will happen.

use std::collections::BTreeSet;
use std::path::Path;

use mill_api::Api;
use mill_api::adoption::FIND;
use mill_compose::DockerSocket;
use mill_local::docker::{self, Container};
use mill_model::{ImageRef, NodeName, ProjectName, Workload};

use super::differences;
use super::docker_project::RunningProject;
use super::journal::Journal;
use super::storage::StoragePlan;
use crate::config_file::Deployment;
use crate::error::CliError;
use crate::exit::Exit;
use crate::invocation::Invocation;
use crate::project::UpOptions;
use crate::project::down::volumes_of;
use crate::project::facts::Facts;
use crate::project::finding::{Finding, FindingKind};
use crate::project::intent::{Goal, Intent};
use crate::project::plan::{Plan, Step};
use crate::project::policy::Audience;
use crate::project::twin::{self, find};

/// Directories whose files no program expects to keep.
const DISPOSABLE: [&str; 7] = ["/dev", "/run", "/tmp", "/var/cache", "/var/log", "/var/run", "/var/tmp"];

/// Paths that a warning names for each container.
const PATHS_SHOWN: usize = 3;

pub(super) struct AdoptionPlan {
    pub(super) docker: RunningProject,
    pub(super) deployment: Deployment,
    pub(super) storage: StoragePlan,
    pub(super) node: NodeName,
    pub(super) steps: Vec<Step>,
    pub(super) findings: Vec<Finding>,
}

/// Refuses a project of which Mill has containers or data. Docker's data may be older.
pub(super) async fn check_new(api: &Api, project: &ProjectName) -> Result<(), CliError> {
    let hint = format!(
        "nothing was changed. To use Docker's data instead of Mill's, first run `mill down -p {project} -v`"
    );
    if twin::is_deployed(api, project).await? {
        return Err(CliError::new(Exit::Refused, format!("Mill already runs {project}")).hint(hint));
    }
    let (directories, volumes) = volumes_of(api, project).await?;
    match volumes.first().or(directories.first()) {
        Some(volume) => Err(CliError::new(Exit::Refused, format!("Mill already has data of {project}"))
            .because(format!("the volume {volume} may be newer than Docker's"))
            .hint(hint)),
        None => Ok(()),
    }
}

impl AdoptionPlan {
    pub(super) async fn make(
        invocation: &Invocation,
        api: &Api,
        docker: RunningProject,
        node: NodeName,
        socket: Option<DockerSocket>,
    ) -> Result<Self, CliError> {
        let mut deployment = docker.files.read(invocation, socket).await?;
        let name = deployment.spec.name.clone();
        let refused =
            || CliError::new(Exit::Refused, format!("{name} can't be adopted in its current state"));
        let project = deployment.compose.as_mut().ok_or_else(refused)?;
        let storage = StoragePlan::make(&docker, project, &deployment.spec);

        let mut obstacles = differences::find(&docker, &project.model, &deployment.spec);
        obstacles.extend(storage.obstacles.iter().cloned());
        if !obstacles.is_empty() {
            let hint = format!(
                "nothing was changed. The files in {} must describe the containers: add variables that came from a shell to `.env`, and undo or apply later edits",
                docker.files.directory.display()
            );
            return Err(obstacles.into_iter().fold(refused(), CliError::because).hint(hint));
        }
        project.conversion.missing_volumes.retain(|_, volume| !storage.copies.contains_key(volume));
        deployment.require_state()?;

        // The images come from Docker, so the plan asks no registry.
        let placeholder = |service: &mill_model::WorkloadName| {
            ImageRef::pushed(&Workload { project: name.clone(), name: service.clone() })
        };
        deployment.request.images = deployment
            .spec
            .workloads()
            .map(|(service, ..)| (service.clone(), placeholder(service)))
            .collect();
        let options = UpOptions::default();
        // Only a deploy from a terminal is planned differently.
        let intent = Intent { invocation, goal: Goal::Adopt, audience: Audience::Script, options: &options };
        let Plan { deployment, steps, mut findings, forecast, rejection, .. } =
            Plan::new(Box::pin(Facts::gather(&intent, api, deployment)).await?, &intent)?;
        rejection.map_or(Ok(()), Err)?;
        if forecast.is_some_and(|forecast| forecast.is_refused()) {
            return Err(refused()
                .because("some replicas can't be scheduled")
                .hint("`mill plan` in the project's directory shows why; nothing was changed"));
        }

        let mut warnings = vec![];
        for container in docker.containers.iter().filter(|it| it.state.running) {
            warnings.extend(losses(container).await?);
        }
        for found in api.call(FIND, &name, &()).await?.into_iter().filter(|found| found.node == node) {
            warnings.extend(found.missing_rules.iter().map(|command| {
                format!("Mill's ports don't bypass the firewall as Docker's do; first run `{command}`")
            }));
        }
        findings.extend(warnings.into_iter().map(|warning| Finding::new(FindingKind::Warning, warning)));
        findings.push(outage(&name));

        let mut plan = Self { docker, deployment, storage, node, steps, findings };
        plan.findings.push(plan.summary());
        Ok(plan)
    }

    fn summary(&self) -> Finding {
        let Self { docker, deployment, storage, node, .. } = self;
        let spec = &deployment.spec;
        let message =
            format!("{} runs under Docker on {node}, from {}", spec.name, docker.files.directory.display());
        let mut summary = Finding::new(FindingKind::Note, message);
        let Some(project) = &deployment.compose else { return summary };
        let mut row = |subject: &str, items: Vec<String>, note: &str| {
            if !items.is_empty() {
                summary.details.push(format!("{subject:<11}{} ({note})", items.join(", ")));
            }
        };

        row("files", strings(project.model.file_names()), "read on the node");
        row(
            "services",
            strings(spec.workloads().map(|(name, ..)| name)),
            "with the images that they run now",
        );
        row("left out", strings(&project.conversion.kept), "not running");
        let defined = project.model.summaries();
        row(
            "dropped",
            strings(docker.files.services.iter().filter(|key| defined.iter().all(|it| it.key != **key))),
            "stopped, and not run by Mill",
        );
        for (name, copy) in &storage.copies {
            let source = copy.owner.as_ref().map_or_else(
                || copy.docker_name.clone(),
                |owner| format!("{} of {}", owner.path, owner.service),
            );
            row("volume", vec![source], &format!("copied to {}/{name}", spec.name));
        }
        row("unused", storage.unused.clone(), "not copied");
        row("paths", strings(&storage.in_place), "used in place");
        row("variables", strings(project.model.local_variables().values.keys()), "stored in the cluster");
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
}

/// Returns the finding for which each adoption needs consent.
fn outage(project: &ProjectName) -> Finding {
    Finding::new(
        FindingKind::Adoption,
        format!("{project} is offline from the stop of Docker's containers until Mill's are healthy"),
    )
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

/// Returns the node on which a project is to be adopted.
pub(crate) async fn only_node(api: &Api, project: &ProjectName) -> Result<NodeName, CliError> {
    if let Some(journal) = Journal::load(api, project).await? {
        return Ok(journal.node);
    }
    check_new(api, project).await?;
    let running: Vec<_> = find(api, project).await?.into_iter().filter(|found| found.running > 0).collect();
    match running.as_slice() {
        [only] => Ok(only.node.clone()),
        [] => Err(CliError::new(Exit::Refused, format!("no node's Docker runs a project {project}"))
            .hint("`docker compose ls` on the server lists them; `mill node add USER@HOST` makes it a node")),
        _ => Err(CliError::new(Exit::Refused, format!("Docker runs {project} on several nodes"))
            .hint("run the command on the node that has the right data")),
    }
}
