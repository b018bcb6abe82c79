//! Keeps the node's Docker from running a project that Mill runs.
//!
//! It blocks the networks of adopted projects. A container that starts nevertheless, as on the host's network, is killed if it can
//! write to Mill's data. Any other twin is only reported: its project may be meant to run beside Mill's.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mill_api::names::in_mill;
use mill_api::status::Alarm;
use mill_fsm::{Cluster, Runnable};
use mill_local::docker::networks::Networks;
use mill_local::docker::{self, Container, DockerError, Events};
use mill_model::adoption::AdoptionStage;
use mill_model::spec::paths_overlap;
use mill_model::{NodeName, ProjectName};
use mill_views::warnings::Warning;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::observer::Observer;
use crate::kit::{Job, JobError, JobResult};

/// Longest pause. Docker may start after Mill, and its events are followed only while it has something adopted.
const INTERVAL: Duration = Duration::from_secs(30);

/// The same while an adopted project's engine is down. Its start brings back the containers with a restart policy.
const ENGINE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// An engine that hangs must not keep an old result on show.
const RUN_TIMEOUT: Duration = Duration::from_secs(60);

/// A killed container stays a problem for this long, so that an alert is sent and someone checks the data.
const KILL_SHOWN_FOR: Duration = Duration::from_secs(3600);

pub(super) struct DockerCheck {
    observer: Arc<Observer>,
    /// The duties of the last run. `None` before the first.
    checked: Option<Duties>,
    /// True once Docker's networks are as those duties ask.
    is_in_step: bool,
    events: Option<Events>,
    kills: BTreeMap<ProjectName, (Instant, Warning)>,
    /// The containers that have got their restart policy back. A later change is the user's.
    restored: BTreeSet<String>,
}

/// The part of the cluster's state that changes what this job does.
#[derive(Debug, PartialEq, Eq)]
struct Duties {
    /// The projects that Mill runs, and has taken from this node's Docker.
    adopted: BTreeSet<ProjectName>,
    blocked_networks: BTreeMap<String, ProjectName>,
    /// The restart policies that Docker's containers had, by their IDs, for the adopted projects that Mill no longer runs.
    restart_policies: BTreeMap<String, String>,
}

impl DockerCheck {
    pub(super) const fn new(observer: Arc<Observer>) -> Self {
        Self {
            observer,
            checked: None,
            is_in_step: false,
            events: None,
            kills: BTreeMap::new(),
            restored: BTreeSet::new(),
        }
    }
}

impl Duties {
    fn of(cluster: &Cluster, node: &NodeName) -> Self {
        let own = cluster.adoptions.iter().filter(|(_, adoption)| adoption.node == *node);
        let (running, removed): (Vec<_>, Vec<_>) = own.partition(|(project, _)| cluster.runs(project));
        let removed = removed.into_iter().filter(|(_, adoption)| adoption.stage == AdoptionStage::Adopted);
        let containers =
            removed.flat_map(|(_, adoption)| &adoption.containers).filter(|it| it.restart != "no");
        Self {
            adopted: running.into_iter().map(|(project, _)| project.clone()).collect(),
            blocked_networks: cluster.blocked_networks(node),
            restart_policies: containers.map(|it| (it.id.clone(), it.restart.clone())).collect(),
        }
    }

    fn follows_events(&self) -> bool {
        !self.adopted.is_empty() || !self.restart_policies.is_empty()
    }
}

impl Job for DockerCheck {
    type Work = ();

    async fn next(&mut self) {
        let Some(checked) = &self.checked else { return };
        let node = self.observer.node_name();
        let mut state = self.observer.published.cluster.subscribe();
        let changed = async { drop(state.wait_for(|cluster| Duties::of(cluster, &node) != *checked).await) };
        let pause =
            if !checked.follows_events() || self.events.is_some() { INTERVAL } else { ENGINE_POLL_INTERVAL };
        let event = async {
            match &mut self.events {
                Some(events) => events.next().await,
                None => std::future::pending().await,
            }
        };
        let has_ended = tokio::select! {
            () = changed => false,
            is_open = event => !is_open,
            () = sleep(pause) => false,
        };
        if has_ended {
            self.events = None;
            sleep(ENGINE_POLL_INTERVAL).await;
        }
    }

    async fn run(&mut self, (): ()) -> JobResult {
        let cluster = self.observer.cluster();
        let duties = Duties::of(&cluster, &self.observer.node_name());
        self.is_in_step &= self.checked.as_ref() == Some(&duties);
        let mut containers = cluster.runnables.values().map(Runnable::container);
        let is_idle = self.is_in_step
            && !duties.follows_events()
            && containers.all(|it| it.writable_mounts().next().is_none());
        // A rehearsal has the ID and the records of the cluster that it was restored from.
        if is_idle || cluster.id.is_empty() || cluster.is_rehearsal || !docker::is_running() {
            self.events = None;
            self.checked = Some(duties);
            self.observer.records.docker.send_replace(vec![]);
            return Ok("nothing to check".to_owned());
        }

        self.checked = None;
        let checked = timeout(RUN_TIMEOUT, self.check(&cluster, &duties)).await;
        let checked = checked.map_err(|late| JobError::because("Docker doesn't answer", &late))?;
        checked.map_err(|error| {
            JobError::because("failed to check Docker's containers", &error).retry_after(ENGINE_POLL_INTERVAL)
        })?;
        let summary = format!("blocked networks: {}", duties.blocked_networks.len());
        self.checked = Some(duties);
        self.is_in_step = true;
        Ok(summary)
    }
}

impl DockerCheck {
    async fn check(&mut self, cluster: &Cluster, duties: &Duties) -> Result<(), DockerError> {
        if !duties.follows_events() {
            self.events = None;
        } else if self.events.is_none() {
            self.events = Some(Events::follow()?);
        }

        self.restored.retain(|id| duties.restart_policies.contains_key(id));
        let containers = docker::containers().await?;
        let mut warnings = BTreeMap::new();
        for container in containers.iter().filter(|container| container.state.running) {
            warnings.extend(self.judge(cluster, duties, container).await?);
            self.restore_restart_policy(duties, container).await?;
        }
        self.kills.retain(|_, (at, _)| at.elapsed() < KILL_SHOWN_FOR);
        for (project, (_, warning)) in &self.kills {
            warnings.insert(project.clone(), warning.clone());
        }
        self.observer.records.docker.send_replace(warnings.into_values().collect());

        let networks = Networks::list(&cluster.id).await?;
        for name in networks.touched().iter().filter(|name| !duties.blocked_networks.contains_key(*name)) {
            networks.unblock(name).await?;
            info!(network = name, "unblocked a network of Docker");
        }
        for (name, project) in &duties.blocked_networks {
            // Docker doesn't remove a network in use. The end of that container is an event.
            let is_used =
                containers.iter().any(|it| it.state.running && it.networks().any(|own| own == name));
            if !is_used {
                networks
                    .block(
                        name,
                        &format!(
                            "blocked while Mill runs {project}: use `mill compose`, or `mill adopt --undo`"
                        ),
                    )
                    .await?;
            }
        }
        Ok(())
    }

    /// After `mill down`, `docker compose up` starts the containers whose policies the adoption has turned off.
    async fn restore_restart_policy(
        &mut self,
        duties: &Duties,
        container: &Container,
    ) -> Result<(), DockerError> {
        let Some(policy) = duties.restart_policies.get(&container.id) else { return Ok(()) };
        if container.host_config.restart_policy.value() == "no" && !self.restored.contains(&container.id) {
            docker::run(&["update", &format!("--restart={policy}"), "--", &container.id]).await?;
            self.restored.insert(container.id.clone());
        }
        Ok(())
    }

    /// Returns the warning for a running container if it is a twin that may keep running.
    async fn judge(
        &mut self,
        cluster: &Cluster,
        duties: &Duties,
        container: &Container,
    ) -> Result<Option<(ProjectName, Warning)>, DockerError> {
        let Some(project) = container.project().and_then(|name| in_mill(name).parse::<ProjectName>().ok())
        else {
            return Ok(None);
        };
        let node = self.observer.node_name();
        let name = container.name();
        let warning = |detail| {
            Warning::new(Alarm::DockerTwin, &format!("{project} {node}"), detail).in_project(&project)
        };

        let used = cluster.paths_in_use(&project);
        // A path that has the sockets or the whole machine isn't the project's data.
        let is_data = |path: &&String| {
            !["/", "/run", "/var/run"].contains(&path.as_str()) && !path.ends_with("/docker.sock")
        };
        let shared = container
            .written_paths()
            .filter(is_data)
            .find(|path| used.iter().filter(is_data).any(|own| paths_overlap(own, path)));
        let detail = match (shared, duties.adopted.contains(&project)) {
            (Some(path), true) => {
                docker::run(&["update", "--restart=no", &container.id]).await?;
                docker::run(&["kill", &container.id]).await?;
                warn!(
                    container = name,
                    path, "killed a container of Docker that could write to an adopted project's data"
                );
                let warning =
                    warning(format!(": {name} was started on {node} with {path}, and Mill has killed it"));
                self.kills.insert(project, (Instant::now(), warning));
                return Ok(None);
            }
            (None, true) => format!(": {name} runs on {node}, although Mill has adopted {project}"),
            (Some(path), false) if self.runs_here(cluster, &project) => {
                format!(": {name} and {project} both write to {path} on {node}")
            }
            (_, false) => return Ok(None),
        };
        Ok(Some((project.clone(), warning(detail))))
    }

    fn runs_here(&self, cluster: &Cluster, project: &ProjectName) -> bool {
        let mut allocs =
            cluster.allocs.values().filter(|alloc| alloc.workload.project == *project && alloc.is_live());
        allocs.any(|alloc| !self.observer.is_elsewhere(cluster, alloc))
    }
}
