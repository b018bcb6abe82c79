//! Presents a project's allocs as Docker's containers.

use std::collections::BTreeMap;

use mill_api::allocs::{Alloc, AllocQuery, WorkloadKind};
use mill_api::deploys::{GET, ServiceOutcome};
use mill_api::{Api, ClientError, Code};
use mill_model::ports::Protocol;
use mill_model::route::{ANY_HOST, NodePort, PublishedPort};
use mill_model::{ContainerSpec, DeployId, Phase, ProjectName, ProjectSpec, ServiceSpec, WorkloadName};
use mill_project::cluster::deployed_spec;

use crate::error::CliError;

/// The port at which a route for any host is served.
const HTTP_PORT: std::num::NonZeroU16 = std::num::NonZeroU16::new(80).unwrap();

/// A project's allocs, divided by whether Docker would still have their containers.
#[derive(Default)]
pub(super) struct Containers {
    pub(super) spec: Option<ProjectSpec>,
    /// Those that run, and the last ones of tasks, of stopped services and of a failed deploy. They are sorted by service and number.
    pub(super) current: Vec<Alloc>,
    /// Those of `compose run` that run, or have exited without `--rm`.
    pub(super) one_offs: Vec<Alloc>,
    /// The services and tasks that have never started.
    pub(super) created: Vec<WorkloadName>,
    /// Those that were replaced or removed, and other tasks.
    pub(super) others: Vec<Alloc>,
}

impl Containers {
    pub(super) async fn of(api: &Api, project: &ProjectName) -> Result<Self, CliError> {
        let spec = deployed_spec(api, project).await?;
        let mut others = match api
            .allocs(&AllocQuery { project: Some(project.clone()), service: None, all: true })
            .await
        {
            Err(ClientError::Refused(refusal)) if refusal.code == Code::NotFound => vec![],
            all => all?,
        };
        others
            .sort_by(|a, b| (&a.workload, a.index, a.created_at).cmp(&(&b.workload, b.index, b.created_at)));
        let is_one_off = |alloc: &mut Alloc| {
            alloc.one_off.as_ref().is_some_and(|it| it.kept || !alloc.phase.is_terminal())
        };
        let one_offs = others.extract_if(.., is_one_off).collect();
        let Some(spec) = spec else { return Ok(Self { one_offs, others, ..Self::default() }) };

        let exited = exited_counts(api, &spec).await?;
        let mut newest = BTreeMap::new();
        for alloc in others.iter().filter(|alloc| alloc.one_off.is_none()) {
            newest.insert((alloc.workload.name.clone(), alloc.index), alloc.id.clone());
        }
        let is_current = |alloc: &mut Alloc| {
            let name = &alloc.workload.name;
            let is_last = newest.get(&(name.clone(), alloc.index)) == Some(&alloc.id);
            alloc.kind == WorkloadKind::Service && !alloc.phase.is_terminal()
                || is_last && exited.get(name).is_some_and(|count| alloc.index < *count)
        };
        let current: Vec<Alloc> = others.extract_if(.., is_current).collect();

        // The cluster forgets the runs of a task after a while.
        let is_created = |name: &WorkloadName| {
            current.iter().all(|it| it.workload.name != *name)
                && spec.tasks.iter().all(|task| task.name != *name)
        };
        let created = exited.into_keys().filter(is_created).collect();
        Ok(Self { spec: Some(spec), current, one_offs, created, others })
    }
}

/// Counts the containers that Docker would have for each service and task, although Mill runs none.
async fn exited_counts(api: &Api, spec: &ProjectSpec) -> Result<BTreeMap<WorkloadName, u32>, CliError> {
    let revision = api.project_state(&spec.name).await?.and_then(|state| state.revision);
    let mut counts: BTreeMap<_, _> = spec.tasks.iter().map(|task| (task.name.clone(), 1)).collect();
    for service in
        api.services().await?.into_iter().filter(|it| it.workload.project == spec.name && it.wanted == 0)
    {
        let Some(own) = spec.service(&service.workload.name) else { continue };
        // Nodes before Mill 0.3 stop a service by scaling it to 0.
        if revision.is_none() || own.per_node {
            counts.insert(own.name.clone(), u32::MAX);
        } else if own.replicas > 0 {
            counts.insert(own.name.clone(), own.replicas);
        }
    }

    // The services and tasks that a deploy has failed to add aren't part of the spec.
    if let Some(id) = revision.filter(|id| *id != DeployId(0)) {
        let last = api.call(GET, &id, &()).await?;
        let is_missing = |name: &WorkloadName| spec.workloads().all(|(own, ..)| own != name);
        let added = last
            .services
            .into_iter()
            .filter(|it| it.outcome != ServiceOutcome::Removed && is_missing(&it.name));
        counts.extend(added.map(|it| (it.name, 1)));
    }
    Ok(counts)
}

/// Returns the service that a container belongs to.
pub(super) fn service_of(alloc: &Alloc) -> &WorkloadName {
    alloc.one_off.as_ref().map_or(&alloc.workload.name, |it| &it.service)
}

/// Returns Docker's word for the state of a container.
pub(super) const fn state(alloc: &Alloc) -> &'static str {
    match alloc.phase {
        Phase::Running | Phase::Healthy | Phase::Unhealthy | Phase::Stopping => "running",
        Phase::Pending | Phase::Pulling | Phase::Starting if alloc.last_end.is_none() => "created",
        Phase::Pending | Phase::Pulling | Phase::Starting | Phase::Waiting => "restarting",
        Phase::Stopped | Phase::Failed | Phase::Completed => "exited",
        Phase::Lost => "dead",
    }
}

/// Returns the exit code of a container's last run, or 0.
pub(super) fn exit_code(alloc: &Alloc) -> u8 {
    alloc.last_end.as_ref().map_or(0, |end| end.code.unwrap_or_else(|| end.failure.is_some().into()))
}

/// Lists a service's published ports. In mapped mode, port 80 is a route.
pub(super) fn published(service: &ServiceSpec) -> Vec<PublishedPort> {
    let at = NodePort { number: HTTP_PORT, protocol: Protocol::Tcp };
    let routes = service.routes.iter().filter(|route| route.host == ANY_HOST);
    service.listen.iter().cloned().chain(routes.map(|route| PublishedPort::new(at, route.port))).collect()
}

/// Returns the first address at which a port is published.
pub(super) fn address(port: &PublishedPort) -> String {
    match port.addresses.first() {
        Some(address) if address.is_ipv6() => format!("[{address}]"),
        Some(address) => address.to_string(),
        None if port.loopback => "127.0.0.1".to_owned(),
        None => "0.0.0.0".to_owned(),
    }
}

/// Returns the definition of a container as it is deployed.
pub(super) fn definition<'a>(
    spec: Option<&'a ProjectSpec>,
    service: &WorkloadName,
) -> Option<&'a ContainerSpec> {
    spec?.workloads().find(|(name, ..)| *name == service).map(|(_, container, _)| container)
}
