//! Connections that the nodes' kernels have refused because of `allow` or `isolate`. Each node counts those of its own containers.

use std::collections::{BTreeMap, BTreeSet};

use mill_api::why::RefusedCalls;
use mill_control::isolation::closed_services;
use mill_fsm::Cluster;
use mill_model::isolation::Callers;
use mill_model::{Timestamp, Workload};

use crate::caller::Caller;
use crate::server::Server;

/// The refused calls to and of a workload that would be refused still, at all nodes that answer. If another node asks, at this one.
pub(super) async fn of(server: &Server, caller: &Caller, workload: &Workload) -> Vec<RefusedCalls> {
    let cluster = server.cluster();
    let closed = closed_services(&cluster);
    if closed.is_empty() {
        return vec![];
    }
    let others = server.ask_others(&cluster, caller, |api, _| async move { api.why(workload).await });
    let (others, own) = tokio::join!(others, server.backend.refusals(workloads(&cluster)));
    let own = own.into_iter().filter(|refused| {
        let is_allowed = |all: &BTreeSet<Callers>| {
            refused.from.as_ref().is_some_and(|from| all.iter().any(|callers| callers.includes(from)))
        };
        (refused.to == *workload || refused.from.as_ref() == Some(workload))
            && refused.ago <= server.timings.refusals_shown_for
            && !closed.get(&refused.to).is_none_or(is_allowed)
    });
    let own = own.map(|refused| {
        let last =
            Timestamp(server.now().0.saturating_sub(refused.ago.as_millis().try_into().unwrap_or(u64::MAX)));
        RefusedCalls { from: refused.from, to: Some(refused.to), attempts: refused.count, last }
    });
    let seen = |named: Option<Workload>| named.filter(|workload| caller.role.sees(&workload.project));
    let mut sums = BTreeMap::<_, (u64, Timestamp)>::new();
    for calls in own.chain(others.into_iter().flat_map(|why| why.refused)) {
        let (attempts, last) = sums.entry((seen(calls.from), seen(calls.to))).or_insert((0, calls.last));
        (*attempts, *last) = (attempts.saturating_add(calls.attempts), calls.last.max(*last));
    }
    let mut all: Vec<_> = sums
        .into_iter()
        .map(|((from, to), (attempts, last))| RefusedCalls { from, to, attempts, last })
        .collect();
    all.sort_by_key(|calls| std::cmp::Reverse(calls.last));
    all
}

/// All that may have run a container lately.
fn workloads(cluster: &Cluster) -> Vec<Workload> {
    let named = cluster.projects.values().flat_map(|project| {
        let names = project.services.keys().chain(project.tasks.keys());
        names.map(|name| Workload { project: project.name.clone(), name: name.clone() })
    });
    let all: BTreeSet<Workload> =
        named.chain(cluster.allocs.values().map(|alloc| alloc.workload.clone())).collect();
    all.into_iter().collect()
}
