//! Replaces the node's mesh key with each new certificate, without cutting a connection.
//!
//! The node creates the next key and publishes it with its other details. Once all other nodes report that they know
//! the key, the node uses it and deletes the previous one. The others detect the change by the key with which they
//! are contacted ([`mill_drivers_network::mesh`]). If the daemon is killed at any point, the next one continues: one file
//! holds all keys by which the node is known, the key in use first.
//!
//! # Why
//! - **All other nodes must know the new key**, also a node that is down. Messages to the others are sent with this
//!   very key, so a node that had missed it could never be informed.
//! - **One node after the other**, by their numbers: two nodes that change at once would look for each other by keys
//!   that neither uses any more.

use mill_drivers_pki::mesh_keys::{MeshKeyError, MeshKeys};
use mill_gossip::Liveness;
use mill_model::NodeId;
use tracing::info;

use super::{Msg, NodeKeys};
use crate::kit::ActorContext;
use crate::member::MemberContext;

impl NodeKeys {
    /// Uses the next key soon, if all others know it.
    pub(super) fn look_at_mesh_key(&mut self, ctx: &ActorContext<Self>) {
        if !self.may_use_next_key() {
            self.next_key = None;
        } else if self.next_key.is_none() {
            self.next_key = Some(ctx.send_after(ctx.timings().mesh_key_rest, Msg::UseNextKey));
        }
    }

    fn may_use_next_key(&self) -> bool {
        let identity = &self.node.identity;
        let (cluster, seen) = (self.node.cluster(), self.node.channels.seen.borrow().clone());
        let next = cluster.nodes.values().find(|node| node.facts.mesh_keys.len() > 1);
        let is_next = next.is_some_and(|next| {
            next.facts.id == identity.node && next.facts.mesh_keys == *self.node.channels.mesh_keys.borrow()
        });
        let digest = cluster.mesh_digest();
        let knows = |node: &NodeId| {
            let peer = seen.get(node).filter(|peer| peer.standing == Liveness::Alive);
            peer.and_then(|peer| peer.told.as_ref()).is_some_and(|told| told.mesh == digest)
        };
        // New keys of the cluster may be encrypted for the key that would be forgotten.
        is_next
            && self.node.follows_keys(&cluster)
            && cluster.nodes.keys().all(|node| *node == identity.node || knows(node))
    }

    pub(super) fn use_next_key(&mut self) -> Result<(), MeshKeyError> {
        self.next_key = None;
        let next = self.node.channels.mesh_keys.borrow().get(1).copied();
        if let Some(next) = next.filter(|_| self.may_use_next_key()) {
            MeshKeys::of(self.node.home.path()).keep_only(&next)?;
            self.node.channels.mesh_keys.send_replace(vec![next]);
            info!(key = %next, "the node's mesh key was rotated");
        }
        Ok(())
    }
}

/// Makes the next key, unless one is on its way.
pub(super) fn make_next_key(node: &MemberContext) -> Result<(), MeshKeyError> {
    if node.channels.mesh_keys.borrow().len() == 1 {
        let next = MeshKeys::of(node.home.path()).make(&*node.outside.random)?;
        node.channels.mesh_keys.send_modify(|keys| keys.push(next));
    }
    Ok(())
}
