//! Reads the resource use of nodes and allocs from the kernel, on request.
//!
//! # Why
//! Nothing is read while no user asks. Any number of viewers costs as much as one: all requests within
//! [`mill_model::Timings::usage_shared_for`] of a reading share it, and only one reading runs at a time.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use mill_api::routes::RouteTraffic;
use mill_api::status::Alarm;
use mill_api::top::{self, DiskSpace, Spent, Top, TopAlloc, TopNode};
use mill_drivers::containers::{Containers as _, Usage};
use mill_fsm::Cluster;
use mill_model::limits::{DISK_FILLING_PERCENT, DISK_FULL_PERCENT};
use mill_model::text::space;
use mill_model::{Bytes, ContainerName, NodeName, Resources};
use mill_views::View;
use mill_views::warnings::Warning;
use tokio::time::Instant;

use crate::backend::{Backend, DiskUse};
use crate::http::caches::TimedUsage;
use crate::http::caller::Caller;
use crate::http::router::{Answer, Call, Router};
use crate::http::server::Server;

pub(in crate::http) fn serve<B: Backend>(router: &mut Router<B>) {
    router.serve(top::GET, look);
}

async fn look<B: Backend>(Call { server, caller, cluster, .. }: Call<B>) -> Answer<Top> {
    Ok(whole(&server, &cluster, &caller).await)
}

/// The resource use of all nodes that answer. If another node asks, of this one.
pub(in crate::http) async fn whole<B: Backend>(
    server: &Server<B>,
    cluster: &Cluster,
    caller: &Caller,
) -> Top {
    let others = server.ask_others(cluster, caller, |api, _| async move { api.top().await });
    let (others, look) = tokio::join!(others, fresh(server));
    let mut top = own(server, cluster, &look);
    others.iter().for_each(|other| add(&mut top, other));
    top
}

/// Adds the values that another node reports about itself and its allocs.
fn add(top: &mut Top, other: &Top) {
    let told = other.nodes.iter().find(|node| node.name == other.node);
    if let Some((node, told)) = top.nodes.iter_mut().find(|node| node.name == other.node).zip(told) {
        (node.at_us, node.disk, node.volume_disk) = (told.at_us, told.disk, told.volume_disk);
        node.counts_requests = told.counts_requests;
    }
    let told: BTreeMap<_, _> = other.allocs.iter().map(|alloc| (&alloc.id, alloc)).collect();
    for alloc in &mut top.allocs {
        alloc.requests.extend(told.get(&alloc.id).into_iter().flat_map(|told| told.requests.clone()));
    }
    for alloc in top.allocs.iter_mut().filter(|alloc| alloc.node == other.node) {
        let told = told.get(&alloc.id);
        alloc.spent = told.filter(|told| told.restarts == alloc.restarts).and_then(|told| told.spent);
        alloc.disk = told.and_then(|told| told.disk);
    }
}

/// A warning for each node whose disk has little room left.
pub(super) async fn disk_warnings<B: Backend>(
    server: &Server<B>,
    cluster: &Cluster,
    caller: &Caller,
) -> Vec<String> {
    let top = whole(server, cluster, caller).await;
    let of_node = |node: &TopNode| {
        let taken = |alloc: &TopAlloc| Some((alloc.disk.filter(|bytes| bytes.0 > 0)?, alloc.id.clone()));
        let most = top.allocs.iter().filter(|alloc| alloc.node == node.name).filter_map(taken).max();
        let most = most.map(|(bytes, id)| format!("; of its allocs {id} takes most, {}", human(bytes)));
        warnings(&node.name, [node.disk, node.volume_disk], &most.unwrap_or_default())
    };
    top.nodes.iter().flat_map(of_node).map(|warning| warning.to_string()).collect()
}

/// The same of this node alone. They name no alloc, which might be of a project that the reader doesn't see.
pub(super) async fn own_disk_warnings<B: Backend>(server: &Server<B>) -> Vec<Warning> {
    let disk = fresh(server).await.disk;
    warnings(&server.node_name(), [disk.space, disk.volume_space], "")
}

const fn alarm(percent: u64) -> Option<Alarm> {
    match percent {
        DISK_FULL_PERCENT.. => Some(Alarm::DiskFull),
        DISK_FILLING_PERCENT.. => Some(Alarm::DiskFilling),
        _ => None,
    }
}

/// Warns of a node's disk, and of that of its volumes if that is another one.
fn warnings(node: &NodeName, [first, volumes]: [Option<DiskSpace>; 2], most: &str) -> Vec<Warning> {
    let warning = |disk: DiskSpace, subject: &dyn Display, of: String| {
        Some(Warning::new(
            alarm(disk.percent())?,
            subject,
            format!(": {node} has used {} % of {of}", disk.percent()),
        ))
    };
    let volumes = volumes.filter(|disk| first.is_some_and(|first| first.size != disk.size));
    let first = first.and_then(|disk| warning(disk, node, format!("{}{most}", human(disk.size))));
    let volumes = volumes.and_then(|disk| {
        warning(disk, &format!("volumes of {node}"), format!("the {} for its volumes", human(disk.size)))
    });
    first.into_iter().chain(volumes).collect()
}

pub(super) fn human(bytes: Bytes) -> String {
    space(bytes.0)
}

/// Returns the resource use of this node and of its own allocs.
pub(super) async fn here<B: Backend>(server: &Server<B>, cluster: &Cluster) -> Top {
    own(server, cluster, &fresh(server).await)
}

fn own<B: Backend>(server: &Server<B>, cluster: &Cluster, look: &TimedUsage) -> Top {
    let since = look.at.duration_since(*server.caches.first_usage.get_or_init(|| look.at));
    let at_us = u64::try_from(since.as_micros()).unwrap_or(u64::MAX);
    let (view, here) = (server.view(cluster), server.node_name());
    let (problem, used) = match &look.used {
        Ok(used) => (None, Arc::clone(used)),
        Err(problem) => (Some(problem.clone()), Arc::default()),
    };
    let nodes = cluster.nodes.values().map(|node| TopNode {
        name: node.facts.name.clone(),
        state: mill_views::nodes::node(&view, node).state,
        capacity: node.facts.capacity,
        at_us: (node.facts.name == here && problem.is_none()).then_some(at_us),
        disk: look.disk.space.filter(|_| node.facts.name == here),
        volume_disk: look.disk.volume_space.filter(|_| node.facts.name == here),
        counts_requests: node.facts.name == here && look.requests.is_some(),
    });
    let mut nodes: Vec<TopNode> = nodes.collect();
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    let mut allocs: Vec<(u32, TopAlloc)> = cluster
        .allocs
        .values()
        .filter(|alloc| alloc.is_live())
        .map(|known| {
            let requests = requests(cluster, known, look).map(|requests| (here.clone(), requests));
            (
                known.index,
                TopAlloc {
                    requests: requests.into_iter().collect(),
                    ..alloc(&view, known, &used, &look.disk)
                },
            )
        })
        .collect();
    allocs.sort_by(|(a_index, a), (b_index, b)| {
        (&a.workload, a_index, &a.id).cmp(&(&b.workload, b_index, &b.id))
    });
    Top {
        node: here,
        at: server.now(),
        at_us,
        problem,
        nodes,
        allocs: allocs.into_iter().map(|(_, alloc)| alloc).collect(),
    }
}

/// The last look, or a new one when that is too old.
async fn fresh<B: Backend>(server: &Server<B>) -> TimedUsage {
    let read = async {
        let used = server.backend.containers().usage().await;
        let used = used.map(Arc::new).map_err(|error| mill_drivers::error_chain(&error));
        let disk = Arc::new(server.backend.disk_use().await);
        let requests = match server.cluster().routed_hosts().is_empty() {
            true => Some(Arc::default()),
            false => server.backend.traffic().await.ok().map(|traffic| Arc::new(traffic.replicas)),
        };
        TimedUsage { at: Instant::now(), used, disk, requests }
    };
    server.caches.usage.get(server.timings.usage_shared_for, read).await
}

/// The requests that this node's ingress has passed to an alloc. `None`: there were none.
fn requests(cluster: &Cluster, alloc: &mill_fsm::Alloc, look: &TimedUsage) -> Option<RouteTraffic> {
    let counted = look.requests.as_ref().filter(|counted| !counted.is_empty())?;
    let addresses = mill_control::ingress::addresses(cluster, alloc)?;
    let mut all = RouteTraffic::default();
    addresses.iter().filter_map(|address| counted.get(address)).for_each(|traffic| all.add(&traffic.into()));
    (all.requests > 0).then_some(all)
}

fn alloc(
    view: &View<'_>,
    alloc: &mill_fsm::Alloc,
    used: &BTreeMap<ContainerName, Usage>,
    disk: &DiskUse,
) -> TopAlloc {
    let status = &alloc.status;
    let container = ContainerName { alloc: alloc.id.clone(), incarnation: status.incarnation };
    let runnable = view.cluster.runnables.get(&alloc.version.hash);
    let own = runnable.map(|runnable| runnable.container().ceilings()).unwrap_or_default();
    let node = view.cluster.nodes.get(&alloc.node).map(|node| node.facts.capacity).unwrap_or_default();
    TopAlloc {
        id: alloc.id.clone(),
        workload: alloc.workload.clone(),
        node: view.node_name(alloc.node),
        phase: status.phase,
        restarts: status.incarnation.0.saturating_sub(1),
        limit: Resources { cpu: own.cpu.unwrap_or(node.cpu), memory: own.memory.unwrap_or(node.memory) },
        spent: used.get(&container).map(|usage| Spent {
            cpu_us: u64::try_from(usage.cpu_time.as_micros()).unwrap_or(u64::MAX),
            memory: usage.memory.0,
            oom_kills: usage.oom.map_or(0, |kills| kills.count),
        }),
        disk: disk.allocs.get(&alloc.id).copied(),
        requests: BTreeMap::new(),
    }
}
