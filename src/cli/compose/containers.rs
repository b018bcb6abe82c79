//! Presents a project's allocs as Docker's containers.

use std::collections::BTreeMap;

use mill_api::allocs::{Alloc, AllocQuery, WorkloadKind};
use mill_api::inspect::Inspected;
use mill_api::{Api, ClientError, Code};
use mill_model::ports::Protocol;
use mill_model::route::{ANY_HOST, NodePort, PublishedPort};
use mill_model::{Phase, ProjectName, ProjectSpec, ServiceSpec};

use crate::error::CliError;

/// The port at which a route for any host is served.
const HTTP_PORT: std::num::NonZeroU16 = std::num::NonZeroU16::new(80).unwrap();

/// A project's allocs, divided by whether Docker would still have their containers.
#[derive(Default)]
pub(super) struct Containers {
    pub(super) spec: Option<ProjectSpec>,
    /// Those that run, and the last ones of tasks and stopped services. They are sorted by service and number.
    pub(super) current: Vec<Alloc>,
    /// Those that were replaced or removed, and one-off tasks.
    pub(super) others: Vec<Alloc>,
}

impl Containers {
    pub(super) async fn of(api: &Api, project: &ProjectName) -> Result<Self, CliError> {
        let spec = deployed_spec(api, project).await?;
        if spec.is_none() {
            return Ok(Self::default());
        }
        let all =
            api.allocs(&AllocQuery { project: Some(project.clone()), service: None, all: true }).await?;
        let mut stopped = api.services().await?;
        stopped.retain(|service| service.workload.project == *project && service.wanted == 0);
        let mut newest = BTreeMap::new();
        for alloc in &all {
            let known = newest.entry(alloc.workload.name.clone()).or_insert((alloc.created_at, alloc.deploy));
            *known = (alloc.created_at, alloc.deploy).max(*known);
        }
        let is_current = |alloc: &Alloc| {
            let name = &alloc.workload.name;
            let is_stopped = |spec: &ProjectSpec| match alloc.kind {
                WorkloadKind::Service => {
                    spec.service(name).is_some() && stopped.iter().any(|it| it.workload.name == *name)
                }
                WorkloadKind::Task => spec.tasks.iter().any(|task| task.name == *name),
            };
            let is_last = newest.get(name).is_some_and(|(at, deploy)| match alloc.kind {
                WorkloadKind::Service => *deploy == alloc.deploy,
                WorkloadKind::Task => *at == alloc.created_at,
            });
            alloc.kind == WorkloadKind::Service && !alloc.phase.is_terminal()
                || is_last && spec.as_ref().is_some_and(is_stopped)
        };
        let (mut current, others): (Vec<_>, Vec<_>) = all.into_iter().partition(is_current);
        current
            .sort_by(|a, b| (&a.workload, a.index, a.created_at).cmp(&(&b.workload, b.index, b.created_at)));
        Ok(Self { spec, current, others })
    }
}

/// Returns the project's config in the cluster. `None` if it isn't deployed.
pub(crate) async fn deployed_spec(api: &Api, project: &ProjectName) -> Result<Option<ProjectSpec>, CliError> {
    match api.inspect(&format!("project:{project}")).await {
        // The cluster also accepts the beginning of another project's name.
        Ok(Inspected::Project { spec, .. }) => Ok(Some(*spec).filter(|spec| spec.name == *project)),
        Err(ClientError::Refused(refusal)) if matches!(refusal.code, Code::NotFound | Code::Ambiguous) => {
            Ok(None)
        }
        Ok(_) => Ok(None),
        Err(error) => Err(error.into()),
    }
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
