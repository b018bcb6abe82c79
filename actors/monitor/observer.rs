//! Defines a node's view of its cluster, which the monitor and the API share.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use mill_control::leader::{DownNodes, with_losses};
use mill_control::rotation::Rotation;
use mill_fsm::{Alloc, Cluster};
use mill_model::{NodeName, Timestamp, Timings};
use mill_views::View;
use tokio::sync::watch;

use super::records::Records;
use crate::backend::{Backend, DaemonInfo};
use crate::channels::Member;
use crate::kit::Address;
use crate::raft::{self, LogClient};
use crate::rpc::Peers;

/// The sources of a node's knowledge: the replicated state, gossip, its own machine and the other nodes.
pub struct Observer {
    pub about: DaemonInfo,
    /// `None` while the node belongs to no cluster.
    pub member: watch::Receiver<Option<Arc<Member>>>,
    pub published: raft::PublishedState,
    /// `None` while the node has no log.
    pub raft: watch::Receiver<Option<Address<raft::Msg>>>,
    /// `None` while the node knows no others.
    pub peers: watch::Receiver<Option<Peers>>,
    pub backend: Arc<dyn Backend>,
    pub timings: Arc<Timings>,
    pub records: Records,
}

impl Observer {
    /// The state as it is now.
    pub fn cluster(&self) -> Arc<Cluster> {
        Arc::clone(&self.published.cluster.borrow())
    }

    /// The state as a leader would have it, while there is none: replicas on nodes that are down aren't healthy.
    pub fn with_losses(&self, cluster: Arc<Cluster>) -> Arc<Cluster> {
        let down = self.down();
        let outages = self.published.outages.borrow().clone();
        match self.published.role.borrow().leader.is_some() || down.is_empty() {
            true => cluster,
            false => Arc::new(with_losses(&cluster, &down, &outages, self.now(), &self.timings)),
        }
    }

    /// Data from which an answer is made.
    pub fn view<'a>(&'a self, cluster: &'a Cluster) -> View<'a> {
        let role = *self.published.role.borrow();
        let halted = self.published.halted.borrow().clone();
        let jump = self.published.stamps.jump(self.timings.jump_told_for);
        let trouble = self.published.trouble.borrow().clone();
        let (moment, down) = (self.backend.moment(), self.down());
        let elsewhere = Arc::default();
        let (silent_runtimes, timings) = (self.silent_runtimes(cluster), &*self.timings);
        let outages = self.published.outages.borrow().clone();
        View {
            cluster,
            down,
            outages,
            role,
            halted,
            voters: self.published.voters.borrow().clone(),
            revert: *self.published.revert.borrow(),
            trouble,
            jump,
            moment,
            silent_runtimes,
            elsewhere,
            timings,
            now: self.now(),
        }
    }

    /// Nodes whose container runtime doesn't answer.
    fn silent_runtimes(&self, cluster: &Cluster) -> BTreeSet<NodeName> {
        let others = Arc::clone(&self.published.silent_runtimes.borrow());
        let name = |node| cluster.nodes.get(node).map(|node| node.facts.name.clone());
        let own = self.published.is_runtime_silent.borrow().then(|| self.node_name());
        others.iter().filter_map(name).chain(own).collect()
    }

    /// Returns the nodes that are considered down, as far as this node knows.
    pub fn down(&self) -> DownNodes {
        self.published.down_nodes(&self.timings)
    }

    /// Returns the choice of healthy replicas, as far as this node knows.
    pub fn healthy_rotation(&self) -> Rotation {
        Rotation::healthy_only(self.published.outages.borrow().clone())
    }

    /// Wall time, never before the state's.
    pub fn now(&self) -> Timestamp {
        self.backend.now().max(self.published.cluster.borrow().time)
    }

    /// Returns true if an alloc belongs to another node.
    pub fn is_elsewhere(&self, cluster: &Cluster, alloc: &Alloc) -> bool {
        cluster.node_named(&self.node_name()).is_some_and(|here| here.facts.id != alloc.node)
    }

    /// Returns the name that this node has, or would get.
    pub fn node_name(&self) -> NodeName {
        let member = self.member.borrow().clone();
        member.map_or_else(|| self.about.node.clone(), |member| member.name.clone())
    }

    pub fn data_dir(&self) -> PathBuf {
        self.about.data_dir.clone()
    }

    pub(super) fn log(&self) -> Option<LogClient> {
        Some(LogClient::new(self.raft.borrow().clone()?, self.timings.write_deadline))
    }
}
