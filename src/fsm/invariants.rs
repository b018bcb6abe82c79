//! Invariants. Tests check all of them after every apply; production checks what a command touched.

use std::collections::{BTreeMap, BTreeSet};

use mill_model::{AllocId, NodeId, Pin, ProjectName, Resources, TokenId};
use thiserror::Error;

use crate::cluster::Cluster;

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum InvariantViolation {
    /// Two live allocs of a node have one mapped port.
    #[error("mapped port {port} on node {node} belongs to `{first}` and `{second}`")]
    PortTwice {
        node: NodeId,
        port: u16,
        /// One of them.
        first: AllocId,
        second: AllocId,
    },
    /// A node's sum of reservations isn't the sum of its live allocs'.
    #[error("the reservations of node {node} don't add up")]
    Reserved { node: NodeId },
    /// An alloc's text doesn't exist, or it lives on a node that doesn't.
    #[error("alloc `{alloc}` has no node or no spec")]
    Dangling { alloc: AllocId },
    /// A manually started task differs from its alloc, or has nothing to run.
    #[error("the task `{task}` doesn't match its request")]
    Spawn { task: AllocId },
    /// Two nodes have one name or one address, or one has an id that was never given.
    #[error("node {node} has a duplicate name, address or id")]
    NodeTwice {
        /// One of them.
        node: NodeId,
    },
    /// Two deploys of one project are under way.
    #[error("two deploys of project `{project}` are under way")]
    TwoDeploys { project: ProjectName },
    /// Something that runs, or is to run, names a version of a secret that isn't kept.
    #[error("the secret `{pin}` is in use but not stored")]
    SecretGone { pin: Pin },
    /// Two tokens have one number or one name, or one that was never given.
    #[error("token {token} has a duplicate number or name")]
    TokenTwice {
        /// One of them.
        token: TokenId,
    },
    /// The derived indexes differ from the allocs.
    #[error("an index of allocs is wrong")]
    Index,
}

#[derive(Debug, Default)]
pub(crate) struct ChangedState {
    pub(crate) nodes: BTreeSet<NodeId>,
    pub(crate) secrets: bool,
}

impl Cluster {
    /// Checks everything.
    ///
    /// # Errors
    /// The first broken invariant.
    pub fn check(&self) -> Result<(), InvariantViolation> {
        for node in self.nodes.keys() {
            self.check_node(*node)?;
        }
        for alloc in self.allocs.values() {
            let runnable = self.runnables.contains_key(&alloc.version.hash);
            if alloc.is_live() && !self.nodes.contains_key(&alloc.node) || !runnable {
                return Err(InvariantViolation::Dangling { alloc: alloc.id.clone() });
            }
        }
        if let Some(spawn) = self.spawns.values().find(|spawn| !self.is_sound(spawn)) {
            return Err(InvariantViolation::Spawn { task: spawn.id.clone() });
        }
        let mut active = BTreeSet::new();
        for deploy in self.deploys.values().filter(|deploy| deploy.is_active()) {
            if !active.insert(&deploy.project) {
                return Err(InvariantViolation::TwoDeploys { project: deploy.project.clone() });
            }
        }
        self.check_addresses()?;
        self.check_secrets()?;
        let (mut numbers, mut names) = (BTreeSet::new(), BTreeSet::new());
        for token in self.tokens.values() {
            let is_new = numbers.insert(token.id) & names.insert(&token.name);
            if !is_new || token.id >= self.next_token {
                return Err(InvariantViolation::TokenTwice { token: token.id });
            }
        }
        match self.has_right_indexes() {
            true => Ok(()),
            false => Err(InvariantViolation::Index),
        }
    }

    pub(crate) fn check_touched(&self, touched: &ChangedState) -> Result<(), InvariantViolation> {
        if touched.secrets {
            self.check_secrets()?;
        }
        let doubtful = |id: &&NodeId| {
            self.nodes.get(*id).is_some_and(|node| !self.adds_up(node.facts.id, node.reserved))
        };
        touched.nodes.iter().filter(doubtful).try_for_each(|node| self.check_node(*node))
    }

    /// Checks that all used secrets are kept: no workload may lack a secret when it is started again.
    fn check_secrets(&self) -> Result<(), InvariantViolation> {
        match self.used_pins().find(|(pin, _)| self.sealed(pin).is_none()) {
            None => Ok(()),
            Some((pin, _)) => Err(InvariantViolation::SecretGone { pin: pin.clone() }),
        }
    }

    /// Of two nodes with one name or address each would get the other's messages.
    fn check_addresses(&self) -> Result<(), InvariantViolation> {
        let (mut names, mut addresses) = (BTreeSet::new(), BTreeSet::new());
        for (id, node) in &self.nodes {
            let is_new = names.insert(&node.facts.name) & addresses.insert(node.address());
            if !is_new || *id != node.facts.id || *id >= self.next_node {
                return Err(InvariantViolation::NodeTwice { node: *id });
            }
        }
        Ok(())
    }

    fn check_node(&self, id: NodeId) -> Result<(), InvariantViolation> {
        let Some(node) = self.nodes.get(&id) else { return Ok(()) };
        let mut sum = Resources::default();
        let mut ports: BTreeMap<u16, &AllocId> = BTreeMap::new();
        for alloc in self.allocs_on(id).filter(|alloc| alloc.is_live()) {
            sum = sum.plus(alloc.resources);
            for port in alloc.status.ports.iter().map(|port| port.mapped.get()) {
                if let Some(first) = ports.insert(port, &alloc.id).filter(|first| **first != alloc.id) {
                    let (first, second) = (first.clone(), alloc.id.clone());
                    return Err(InvariantViolation::PortTwice { node: id, port, first, second });
                }
            }
        }
        match sum == node.reserved {
            true => Ok(()),
            false => Err(InvariantViolation::Reserved { node: id }),
        }
    }
}
