//! Warns about containers that can't be beside each other, because they bind the same abstract Unix socket.
//!
//! # Why
//! These sockets belong to the network namespace, which containers share with their node. The kernel lets BPF programs
//! rename them where a program connects, and not where it binds (`cgroup/connect_unix` has no counterpart). An image
//! doesn't say what it binds, so only containers that run on this node are known.

use mill_api::plan::{Warning, WarningCode};
use mill_fsm::Cluster;
use mill_model::spec::UpdateOrder;
use mill_model::{AllocId, ProjectSpec, ServiceSpec, Workload};
use mill_views::plan::Notes;

use crate::server::Server;

/// Returns warnings about services whose change would start a container beside one with such a socket.
pub(crate) async fn conflicts(server: &Server, cluster: &Cluster, target: &ProjectSpec) -> Notes {
    let changed = target.services.iter().filter(|service| {
        let deployed =
            cluster.projects.get(&target.name).and_then(|project| project.services.get(&service.name));
        deployed.is_some_and(|deployed| *deployed.spec != **service) && may_be_beside_itself(service)
    });
    let changed: Vec<&ServiceSpec> = changed.collect();
    if changed.is_empty() {
        return Notes::new();
    }
    let listeners = match server.backend.drivers().sockets.abstract_listeners().await {
        Ok(listeners) => listeners,
        Err(error) => {
            tracing::debug!(%error, "abstract sockets can't be listed");
            return Notes::new();
        }
    };
    let conflict = |service: &ServiceSpec| {
        let workload = Workload { project: target.name.clone(), name: service.name.clone() };
        let is_of =
            |alloc: &AllocId| cluster.allocs.get(alloc).is_some_and(|alloc| alloc.workload == workload);
        listeners.iter().find_map(|listener| {
            let alloc = &listener.process.as_ref()?.container.as_ref()?.alloc;
            is_of(alloc).then(|| warning(alloc, &listener.name))
        })
    };
    changed.into_iter().filter_map(|service| Some((service.name.clone(), vec![conflict(service)?]))).collect()
}

fn may_be_beside_itself(service: &ServiceSpec) -> bool {
    let shares_sockets = !service.container.options.network.mode.has_own_namespace();
    shares_sockets && (service.replicas > 1 || service.update.order == UpdateOrder::StartFirst)
}

fn warning(alloc: &AllocId, socket: &str) -> Warning {
    Warning {
        code: WarningCode::AbstractSocket,
        diagnostic: None,
        message: format!(
            "{alloc} binds the abstract Unix socket `{socket}`, so a second replica on its node can't"
        ),
        hint: Some("`replicas 1` and `update order=\"stop-first\"` avoid the conflict".to_owned()),
    }
}
