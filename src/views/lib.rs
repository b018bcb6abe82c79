//! Shows the replicated state in the shapes of the API: pure functions, one file per shape.

mod adoptions;
pub mod allocs;
pub mod availability;
pub mod backups;
mod client_paths;
mod crashes;
pub mod data_risks;
pub mod deploys;
pub mod diff;
pub mod disks;
pub mod events;
pub mod exposure;
pub mod failures;
pub mod fields;
mod gap;
mod image_updates;
pub mod images;
pub mod inspect;
mod local_status;
pub mod mirrors;
pub mod missing_data;
pub mod nodes;
mod placement;
pub mod plan;
pub mod problems;
pub mod production_paths;
pub mod progress;
pub mod project_state;
pub mod projects;
mod readiness;
pub mod redaction;
pub mod rehearsals;
pub mod risks;
pub mod services;
pub mod standbys;
pub mod status;
mod stuck_jobs;
pub mod tasks;
mod timeline;
pub mod transfers;
pub mod warnings;
pub mod why;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mill_api::allocs::Alloc;
use mill_api::names::NameIndex;
use mill_api::nodes::Usage;
use mill_api::plan::NodeRefusal;
use mill_api::pulling::Pulling;
use mill_control::leader::{DownNodes, ahead};
use mill_control::prefetch::{PrefetchReport, PrefetchState, PrefetchStatus};
use mill_control::replica::Revert;
use mill_fsm::{Cluster, Deploy, EventKind, Halt};
use mill_model::outage::Outages;
use mill_model::{
    AllocId, ClockJump, ContainerName, Leadership, NodeId, NodeName, Phase, Timestamp, Timings, Workload,
    WorkloadName,
};
use mill_scheduler::Unplaceable;

pub use local_status::LocalStatus;

/// Allocs of other nodes, as those nodes report them.
pub type RemoteAllocs = BTreeMap<AllocId, Alloc>;

/// Data from which an answer is made.
pub struct View<'a> {
    pub cluster: &'a Cluster,
    /// Nodes that were given up.
    pub down: DownNodes,
    /// Status of the machines whose daemon is silent.
    pub outages: Outages,
    /// Role of this node in Raft.
    pub role: Leadership,
    /// Reason why this node no longer applies the log. `None` if it does.
    pub halted: Option<Halt>,
    pub revert: Option<Revert>,
    pub voters: BTreeSet<NodeId>,
    /// Reason why the log can't be read or written.
    pub trouble: Option<String>,
    /// The last time that its wall clock was set.
    pub jump: Option<ClockJump>,
    /// Current local facts of this node.
    pub moment: LocalStatus,
    /// Nodes whose container runtime doesn't answer.
    pub silent_runtimes: BTreeSet<NodeName>,
    /// Reports of other nodes about their allocs, if the nodes were asked.
    pub elsewhere: Arc<RemoteAllocs>,
    pub timings: &'a Timings,
    /// This node's wall clock.
    pub now: Timestamp,
}

/// An image on its way to a node before allocs need it.
pub struct PrefetchView {
    /// For which service or task.
    pub name: WorkloadName,
    /// To which node.
    pub node: NodeName,
    /// Stage of the prefetch, as a word.
    pub state: PrefetchState,
    /// Progress of the pull in numbers, while the image is being fetched.
    pub pulling: Option<Pulling>,
}

impl View<'_> {
    /// Returns the name of a node. A node that the state doesn't know is shown by its number, but this never happens.
    pub fn node_name(&self, id: NodeId) -> NodeName {
        node_name(self.cluster, id)
    }

    /// Pairs of living nodes that don't reach each other.
    pub fn pairs_apart(&self) -> Vec<[NodeName; 2]> {
        let known = |(one, other): &&(NodeId, NodeId)| {
            self.cluster.nodes.contains_key(one) && self.cluster.nodes.contains_key(other)
        };
        let pairs = self.moment.apart.iter().filter(known);
        pairs.map(|(one, other)| [self.node_name(*one), self.node_name(*other)]).collect()
    }

    /// Returns the resource use of an alloc. `None` if it uses nothing, or if the use isn't known.
    pub fn used(&self, alloc: &mill_fsm::Alloc) -> Option<Usage> {
        if let Some(told) = self.elsewhere.get(&alloc.id) {
            return told.used;
        }
        let (id, incarnation) = (alloc.id.clone(), alloc.status.incarnation);
        let name = ContainerName { alloc: id, incarnation };
        self.moment.used.get(&name).filter(|_| alloc.status.phase.may_run()).copied()
    }

    /// Returns the pull progress of an alloc's image, while the alloc waits for it.
    pub fn pulling(&self, alloc: &mill_fsm::Alloc) -> Option<Pulling> {
        if let Some(told) = self.elsewhere.get(&alloc.id) {
            return told.pulling.clone();
        }
        let waits = alloc.status.phase == Phase::Pulling;
        let runnable = self.cluster.runnables.get(&alloc.version.hash).filter(|_| waits)?;
        self.moment.pulling(&runnable.container().image)
    }

    /// Returns the state, on each node, of the images that a deploy is going to start: service or task, node, image.
    pub fn ahead(&self, deploy: &Deploy) -> Vec<PrefetchView> {
        let wanted = ahead(self.cluster, deploy).flat_map(|(name, image)| {
            let fetched = |(node, fetched): (&NodeName, &PrefetchReport)| {
                Some((node.clone(), fetched.get(image)?.clone()))
            };
            let pulling = self.moment.pulling(image);
            let nodes: Vec<(NodeName, PrefetchStatus)> =
                self.moment.ahead.iter().filter_map(fetched).collect();
            let of_node = move |(node, fetch): (NodeName, PrefetchStatus)| {
                let pulling = if fetch.state == PrefetchState::Here { None } else { pulling.clone() };
                PrefetchView { name: name.clone(), node, state: fetch.state, pulling }
            };
            nodes.into_iter().map(of_node)
        });
        wanted.collect()
    }

    /// Everything that has a name.
    pub fn known(&self) -> NameIndex {
        let cluster = self.cluster;
        NameIndex {
            workloads: workloads(cluster),
            allocs: cluster.allocs.keys().cloned().collect(),
            projects: cluster.projects.keys().cloned().collect(),
            nodes: cluster.nodes.values().map(|node| node.facts.name.clone()).collect(),
            deploys: cluster.deploys.keys().copied().collect(),
        }
    }
}

/// A removed node has the name in the event of its removal, which outlives all earlier events.
pub fn node_name(cluster: &Cluster, id: NodeId) -> NodeName {
    let known = cluster.nodes.get(&id).map(|node| node.facts.name.clone());
    let removed = || {
        cluster.events.iter().rev().find_map(|event| match &event.kind {
            EventKind::NodeRemoved { node, name } if *node == id => Some(name.clone()),
            _ => None,
        })
    };
    // `node-N` could be the name of another node.
    let numbered = || NodeName::new(format!("unknown-node-{id}")).ok();
    known.or_else(removed).or_else(numbered).unwrap_or_else(unnamed)
}

/// `unknown-node-N` is a name for every number, so this is never called; the compiler can't know.
#[expect(clippy::expect_used, reason = "`node` is a name")]
fn unnamed() -> NodeName {
    NodeName::new("node").expect("it is a DNS label")
}

/// Every service and task that runs, shall run, can be run, or is on its way, by project and name.
pub fn workloads(cluster: &Cluster) -> Vec<Workload> {
    let mut all: Vec<Workload> = cluster.workloads_with_allocs().cloned().collect();
    for project in cluster.projects.values() {
        let steps = cluster.active_deploy(&project.name).map(|deploy| deploy.steps.keys().cloned());
        let names = project.services.keys().chain(project.tasks.keys()).cloned();
        for name in names.chain(steps.into_iter().flatten()) {
            all.push(Workload { project: project.name.clone(), name });
        }
    }
    all.extend(cluster.waiting_spawns().map(|spawn| spawn.workload.clone()));
    all.sort();
    all.dedup();
    all
}

/// Lists, for each node, the reason why it can't take a workload.
pub fn node_refusals(unplaceable: &Unplaceable) -> Vec<NodeRefusal> {
    let refusal = |(node, misfit): (&NodeName, &mill_scheduler::NodeMismatch)| NodeRefusal {
        node: node.clone(),
        reason: misfit.to_string(),
    };
    unplaceable.misfits.iter().map(refusal).collect()
}

/// Adds up the resource use of some containers. `None` if it is known for none of them.
pub fn total(used: impl Iterator<Item = Option<Usage>>) -> Option<Usage> {
    used.flatten().reduce(|sum, one| sum.plus(&one))
}

/// A number of things.
pub fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

/// Milliseconds between two moments.
pub fn millis(from: Timestamp, to: Timestamp) -> u64 {
    to.0.saturating_sub(from.0)
}
