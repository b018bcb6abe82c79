//! Reads the resource use of nodes and allocs from the kernel, on request.
//!
//! # Why
//! Nothing is read while no user asks. Any number of viewers costs as much as one: all requests within
//! [`mill_model::Timings::usage_shared_for`] of a reading share it, and only one reading runs at a time.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use mill_api::routes::RouteTraffic;
use mill_api::status::Alarm;
use mill_api::top::{DiskSpace, Spent, Top, TopAlloc, TopNode};
use mill_drivers_runtime::containers::Usage;
use mill_fsm::Cluster;
use mill_model::limits::{DISK_FILLING_PERCENT, DISK_FULL_PERCENT};
use mill_model::text::space;
use mill_model::{Bytes, ContainerName, NodeName, Resources};
use mill_views::View;
use mill_views::warnings::Warning;
use tokio::time::Instant;

use super::observer::Observer;
use super::records::TimedUsage;
use crate::backend::DiskUse;

/// Returns the resource use of all nodes that answer.
pub async fn of_cluster(observer: &Observer, cluster: &Cluster) -> Top {
    let others = observer.ask_other_nodes(cluster, |api, _| async move { api.top().await });
    let (others, mut top) = tokio::join!(others, of_node(observer, cluster));
    others.iter().for_each(|other| add(&mut top, other));
    top
}

/// Adds the values that another node reports about itself and its allocs.
fn add(top: &mut Top, other: &Top) {
    let told = other.nodes.iter().find(|node| node.name == other.node);
    if let Some((node, told)) = top.nodes.iter_mut().find(|node| node.name == other.node).zip(told) {
        (node.at_us, node.disk, node.volume_disk) = (told.at_us, told.disk, told.volume_disk);
        node.counts_requests = told.counts_requests;
        node.disk_shares.clone_from(&told.disk_shares);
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

/// Warns of this node's disks. The warnings name no alloc, which might be of a project that the reader doesn't see.
pub(crate) async fn own_disk_warnings(observer: &Observer) -> Vec<Warning> {
    let disk = fresh(observer).await.disk;
    disk_warnings(&observer.node_name(), [disk.space, disk.volume_space], &ranking(&disk.shares))
}

/// Lists the kinds of data on a disk, the largest first.
pub fn ranking(shares: &BTreeMap<String, Bytes>) -> String {
    let mut shares: Vec<_> = shares.iter().filter(|(_, bytes)| bytes.0 > 0).collect();
    shares.sort_by_key(|(_, bytes)| Reverse(**bytes));
    let words: Vec<String> =
        shares.iter().map(|(kind, bytes)| format!("{kind} {}", space(bytes.0))).collect();
    if words.is_empty() { String::new() } else { format!(" ({})", words.join(", ")) }
}

const fn alarm(percent: u64) -> Option<Alarm> {
    match percent {
        DISK_FULL_PERCENT.. => Some(Alarm::DiskFull),
        DISK_FILLING_PERCENT.. => Some(Alarm::DiskFilling),
        _ => None,
    }
}

/// Warns of a node's disk, and of that of its volumes if that is another one.
pub fn disk_warnings(node: &NodeName, [first, volumes]: [Option<DiskSpace>; 2], most: &str) -> Vec<Warning> {
    let warning = |disk: DiskSpace, subject: &dyn Display, of: String| {
        Some(Warning::new(
            alarm(disk.percent())?,
            subject,
            format!(": {node} has used {} % of {of}", disk.percent()),
        ))
    };
    let volumes = volumes.filter(|disk| first.is_some_and(|first| first != *disk));
    let first = first.and_then(|disk| warning(disk, node, format!("{}{most}", space(disk.size.0))));
    let volumes = volumes.and_then(|disk| {
        warning(disk, &format!("volumes of {node}"), format!("the {} for its volumes", space(disk.size.0)))
    });
    first.into_iter().chain(volumes).collect()
}

/// Returns the resource use of this node and of its own allocs.
pub async fn of_node(observer: &Observer, cluster: &Cluster) -> Top {
    own(observer, cluster, &fresh(observer).await)
}

fn own(observer: &Observer, cluster: &Cluster, look: &TimedUsage) -> Top {
    let since = look.at.duration_since(*observer.records.first_usage.get_or_init(|| look.at));
    let at_us = u64::try_from(since.as_micros()).unwrap_or(u64::MAX);
    let (view, here) = (observer.view(cluster), observer.node_name());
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
        disk_shares: if node.facts.name == here { look.disk.shares.clone() } else { BTreeMap::new() },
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
        at: observer.now(),
        at_us,
        problem,
        nodes,
        allocs: allocs.into_iter().map(|(_, alloc)| alloc).collect(),
    }
}

/// The last look, or a new one when that is too old.
async fn fresh(observer: &Observer) -> TimedUsage {
    let read = async {
        let used = observer.backend.drivers().containers.usage().await;
        let used = used.map(Arc::new).map_err(|error| mill_drivers_system::error_chain(&error));
        let disk = Arc::new(observer.backend.disk_use().await);
        let requests = match observer.cluster().routed_hosts().is_empty() {
            true => Some(Arc::default()),
            false => observer.backend.traffic().await.ok().map(|traffic| Arc::new(traffic.replicas)),
        };
        TimedUsage { at: Instant::now(), used, disk, requests }
    };
    observer.records.usage.get(observer.timings.usage_shared_for, read).await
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
