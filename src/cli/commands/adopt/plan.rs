//! Checks that some projects can be adopted in one switch, and says what will happen.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use mill_api::Api;
use mill_local::docker::networks::Networks;
use mill_local::docker::{self, Container};
use mill_model::adoption::{AdoptedContainer, AdoptedVolume, Adoption, AdoptionStage, ComposeSource};
use mill_model::{NodeName, ProjectName};
use mill_project::subjects::twin;
use mill_project::{Deployment, Finding, FindingKind};

use super::docker_project::RunningProject;
use super::jobs::{self, Job};
use super::member::Member;
use super::records::Records;
use super::{directories, neighbours};
use crate::connection::invocation::Invocation;
use crate::deploy::down::volumes_of;
use crate::error::CliError;
use crate::exit::Exit;

/// The distance between the start orders of two projects. No project has a longer chain of dependencies.
const ORDERS_PER_PROJECT: u32 = 1000;

pub(super) struct AdoptionPlan {
    pub(super) node: NodeName,
    /// In the order in which they start. Public ones are last, because a proxy looks up its backends when it starts.
    pub(super) members: Vec<Member>,
    /// The volumes that several projects use, by name.
    pub(super) shared_volumes: BTreeMap<String, SharedVolume>,
    /// The networks that Mill can block.
    blockable: BTreeSet<String>,
    pub(super) jobs: BTreeSet<Job>,
    pub(super) findings: Vec<Finding>,
}

pub(super) struct SharedVolume {
    /// The directory in which Docker has the volume.
    pub(super) source: PathBuf,
    /// The directory that Mill's containers mount instead.
    pub(super) target: String,
}

/// Refuses a project of which Mill has containers or data. Docker's data may be older.
pub(super) async fn check_new(api: &Api, project: &ProjectName) -> Result<(), CliError> {
    let hint = format!(
        "nothing was changed. To use Docker's data instead of Mill's, first run `mill down -p {project} -v`"
    );
    if crate::deploy::adoption::is_deployed(api, project).await? {
        let refused = CliError::new(Exit::Refused, format!("Mill already runs {project}"));
        return Err(match api.project_state(project).await?.and_then(|state| state.adoption) {
            Some(adoption) => refused.because("it has been adopted, and Mill has its newest data").hint(
                format!("nothing was changed. To return to Docker, run `{}`", adoption.undo_command(project)),
            ),
            None => refused.hint(hint),
        });
    }
    let (directories, volumes) = volumes_of(api, project).await?;
    match volumes.first().or(directories.first()) {
        Some(volume) => Err(CliError::new(Exit::Refused, format!("Mill already has data of {project}"))
            .because(format!("the volume {volume} would be replaced"))
            .hint(hint)),
        None => Ok(()),
    }
}

impl AdoptionPlan {
    /// `socket` is the value of `--docker-socket`.
    pub(super) async fn make(
        invocation: &Invocation,
        api: &Api,
        projects: &BTreeSet<ProjectName>,
        socket: Option<&str>,
    ) -> Result<Self, CliError> {
        let all = docker::containers().await?;
        let mut found = vec![];
        for project in projects {
            check_new(api, project).await?;
            let mut running = RunningProject::find(project, &all).await?;
            running.source.docker_socket = socket.map(str::to_owned);
            found.push((project.clone(), running));
        }
        neighbours::check(projects, &all)?;

        let networks = Networks::list("").await?;
        let daemon = api.daemon().await?;
        let mut plan = Self {
            node: daemon.node,
            members: vec![],
            shared_volumes: shared_volumes(projects, &all, &daemon.data_dir).await?,
            blockable: all
                .iter()
                .flat_map(Container::networks)
                .filter(|name| networks.can_block(name))
                .cloned()
                .collect(),
            jobs: BTreeSet::new(),
            findings: vec![],
        };
        let shared = plan.shared_directories();
        for (project, running) in found {
            plan.members.push(Box::pin(Member::plan(invocation, api, project, running, &shared)).await?);
        }
        plan.members.sort_by_key(Member::is_public);
        plan.check_sites()?;
        plan.add_findings(api).await?;
        Ok(plan)
    }

    pub(super) fn deployments(&self) -> impl Iterator<Item = (&Member, &Deployment)> {
        self.members.iter().filter_map(|member| Some((member, member.deployment.as_ref()?)))
    }

    pub(super) fn records(&self) -> Records {
        let all = self
            .members
            .iter()
            .zip(0..)
            .map(|(member, number)| (member.project.clone(), self.record(member, number)));
        Records { all: all.collect(), ..Records::default() }
    }

    fn record(&self, member: &Member, number: u32) -> Adoption {
        let Member { project, docker, storage, inputs, .. } = member;
        let mut depths = BTreeMap::<String, u32>::new();
        for service in
            member.deployment.iter().flat_map(|it| &it.compose).flat_map(|files| files.model.summaries())
        {
            let below = service.dependencies.iter().filter_map(|needed| depths.get(&needed.key)).max();
            depths.insert(service.key, below.map_or(0, |depth| depth + 1));
        }
        let container = |container: &Container| {
            let service = container.label("service").unwrap_or_default();
            let mut ports =
                if container.state.running { container.listening_ports() } else { BTreeSet::new() };
            ports.retain(|port| container.config.exposed_ports.contains_key(&format!("{port}/tcp")));
            AdoptedContainer {
                id: container.id.clone(),
                name: container.name().to_owned(),
                service: service.to_owned(),
                restart: container.host_config.restart_policy.value(),
                was_running: container.state.running,
                started_at: container.state.started_at.clone(),
                last_start: None,
                start_order: number * ORDERS_PER_PROJECT
                    + depths.get(service).copied().unwrap_or(ORDERS_PER_PROJECT - 1),
                ports,
            }
        };
        let volumes = storage.copies.iter().map(|(name, copy)| {
            (
                name.clone(),
                AdoptedVolume { docker_name: copy.docker_name.clone(), replica: copy.owner.clone() },
            )
        });
        Adoption {
            node: self.node.clone(),
            stage: AdoptionStage::Copying,
            neighbours: self
                .members
                .iter()
                .map(|it| it.project.clone())
                .filter(|name| name != project)
                .collect(),
            source: ComposeSource {
                variables: inputs.from_shell.clone(),
                digests: inputs.digests.clone(),
                ..docker.source.clone()
            },
            images: member.deployment.as_ref().map(|it| it.request.images.clone()).unwrap_or_default(),
            volumes: volumes.collect(),
            shared_volumes: self.shared_directories(),
            paths: storage.in_place.clone(),
            networks: docker
                .containers
                .iter()
                .flat_map(Container::networks)
                .filter(|it| self.blockable.contains(*it))
                .cloned()
                .collect(),
            containers: docker.containers.iter().map(container).collect(),
            deploy: None,
        }
    }

    fn shared_directories(&self) -> BTreeMap<String, String> {
        self.shared_volumes.iter().map(|(name, volume)| (name.clone(), volume.target.clone())).collect()
    }

    /// Refuses to drop a proxy if no site would be served afterwards.
    fn check_sites(&self) -> Result<(), CliError> {
        let has_web_port = |container: &Container| {
            container.state.running
                && container
                    .bindings()
                    .any(|(_, it)| !it.is_loopback() && ["80", "443"].contains(&it.host_port.as_str()))
        };
        let mut dropped = self
            .members
            .iter()
            .flat_map(|member| member.dropped().into_iter().flat_map(|key| member.docker.containers_of(key)));
        let mut services = self.deployments().flat_map(|(_, deployment)| &deployment.spec.services);
        let is_served = services
            .any(|service| !service.routes.is_empty() || service.listen.iter().any(|port| port.at.is_web()));
        match dropped.find(|container| has_web_port(container)) {
            Some(proxy) if !is_served => Err(CliError::new(Exit::Refused, format!("without {}, no site would be served", proxy.name()))
                .because("Mill converts a proxy's labels only if it knows that they protect nothing")
                .hint("give the services `x-mill: {route: HOST}`, or check the proxy's settings and add `x-mill: {proxy-labels: convert}` at the top of their files; nothing was changed")),
            _ if self.deployments().next().is_none() => Err(CliError::new(Exit::Refused, "all services would be dropped")
                .hint("stop them with `docker compose down` instead; nothing was changed")),
            _ => Ok(()),
        }
    }

    async fn add_findings(&mut self, api: &Api) -> Result<(), CliError> {
        let records = self.records();
        let mut warnings = vec![];
        for member in &self.members {
            let project = &member.project;
            self.findings.push(member.summary(&self.node));
            self.findings.extend(member.findings.iter().cloned());
            for found in twin::find(api, project).await?.into_iter().filter(|found| found.node == self.node) {
                let missing = found.missing_rules.iter();
                warnings.extend(missing.map(|command| {
                    format!("Mill's ports don't bypass the firewall as Docker's do; first run `{command}`")
                }));
            }
            for container in member.docker.containers.iter().filter(|it| it.written_paths().next().is_some())
            {
                if !container.networks().any(|name| self.blockable.contains(name))
                    && !container.host_config.network_mode.starts_with("container:")
                {
                    warnings.push(format!(
                        "{} is on no network that Mill can block; if Docker starts it again, it runs beside Mill's copy until Mill kills it",
                        container.name()
                    ));
                }
            }
            let jobs = records
                .all
                .get(project)
                .map(|record| jobs::find(Path::new("/"), &jobs::program(), project, record))
                .unwrap_or_default();
            self.findings.extend(jobs::finding(project, &jobs));
            self.jobs.extend(jobs);
        }
        for (name, directory) in self.shared_directories() {
            let message = format!(
                "several projects use the volume {name}; it is copied to {directory} while they are offline, and isn't backed up"
            );
            self.findings.push(Finding::new(FindingKind::Note, message));
        }
        self.findings.extend(warnings.into_iter().map(|warning| Finding::new(FindingKind::Warning, warning)));
        let verb = if self.members.len() == 1 { "is" } else { "are" };
        let message = format!(
            "{} {verb} offline from the stop of Docker's containers until Mill's are healthy",
            records.listed()
        );
        self.findings.push(Finding::new(FindingKind::Adoption, message));
        Ok(())
    }
}

/// Lists the volumes that several of the projects use.
async fn shared_volumes(
    projects: &BTreeSet<ProjectName>,
    all: &[Container],
    data_directory: &Path,
) -> Result<BTreeMap<String, SharedVolume>, CliError> {
    let names = neighbours::shared_volumes(projects, all);
    let mut shared = BTreeMap::new();
    for volume in docker::volumes().await?.into_iter().filter(|it| names.contains(&it.name) && it.is_plain())
    {
        let directory = directories::shared_path(data_directory, &volume.name);
        if Path::new(&directory).exists() {
            return Err(CliError::new(
                Exit::Refused,
                format!("Mill already has a copy of the volume {}", volume.name),
            )
            .hint(format!(
                "nothing was changed. To use Docker's data instead of Mill's, first move {directory} away"
            )));
        }
        shared.insert(volume.name, SharedVolume { source: volume.mountpoint, target: directory });
    }
    Ok(shared)
}
