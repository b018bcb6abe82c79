//! Takes a new cluster key into use, and deletes the old one.
//!
//! # Why
//! - **Gossip changes its key later than secrets do.** A follower applies the new key some milliseconds after the
//!   leader. Until then it could not read any message and would be taken for dead. So nodes keep using the old key
//!   for a while, and accept both.
//! - **The old cluster key is deleted an hour after nothing needs it any more.** Work in progress may still use a
//!   state whose secrets are encrypted with it.

use mill_drivers_pki::mesh_keys::MeshKeys;
use mill_drivers_pki::seal::{ClusterKey, DatagramSeal, open_for_node};
use mill_fsm::Cluster;
use mill_model::SecretBox;
use tracing::info;

use super::rotation::LABEL;
use super::{Msg, NodeKeys, RenewalError};
use crate::kit::ActorContext;
use crate::member::newest_cluster_key;

impl NodeKeys {
    /// Takes the state's cluster key into use, unless this node has it.
    pub(super) fn adopt_cluster_key(
        &mut self,
        ctx: &ActorContext<Self>,
        cluster: &Cluster,
    ) -> Result<(), RenewalError> {
        let Some(next) = &cluster.keys.cluster_key else { return Ok(()) };
        if self.node.channels.keys_in_use.borrow().cluster_key == Some(next.id) {
            return Ok(());
        }
        // A state from before the last keys is shown by a node that has just started.
        if !self.node.home.keys()?.cluster.includes(next.id)? {
            let text = open_for_node(&MeshKeys::of(self.node.home.path()), LABEL, &next.sealed)?;
            let text = String::from_utf8_lossy(text.expose()).into_owned();
            let key = ClusterKey::of_text(SecretBox::new(text));
            self.node.home.replace_cluster_key(&key)?;
            self.node.outside.drivers.seal.reload();
            info!(key = %next.id, "the cluster has a new key");
            let mut seal = DatagramSeal::of(&key);
            seal.seal_with_oldest(true);
            self.node.channels.gossip_seal.send_replace(seal);
            self.gossip_key = Some(ctx.send_after(ctx.timings().cluster_key_rest, Msg::UseClusterKey));
            // Passwords that couldn't be decrypted before.
            self.logins.clear();
        }
        self.node.channels.keys_in_use.send_modify(|used| used.cluster_key = Some(next.id));
        Ok(())
    }

    /// All nodes that are up know the newest cluster key by now: gossip uses it, and a while later nothing else.
    pub(super) fn use_cluster_key(&mut self, ctx: &ActorContext<Self>) {
        self.node.channels.gossip_seal.send_modify(|seal| seal.seal_with_oldest(false));
        self.gossip_key = Some(ctx.send_after(ctx.timings().cluster_key_rest, Msg::ForgetGossipKey));
    }

    /// Gossip that is encrypted with the old cluster key is ignored from now on.
    pub(super) fn forget_gossip_key(&mut self) {
        self.gossip_key = None;
        self.node.channels.gossip_seal.send_modify(DatagramSeal::forget_old_keys);
    }

    /// Deletes the cluster key before the newest, if nothing has needed it since the last look.
    pub(super) fn forget_old_cluster_key(&mut self) -> Result<(), RenewalError> {
        let cluster = self.node.cluster();
        let key = self.node.home.keys()?.cluster;
        let is_unused =
            newest_cluster_key(&cluster) == Some(key.id()?) && !cluster.keys.reseals && key != key.newest();
        if is_unused && self.old_key_unused {
            self.node.home.replace_cluster_key(&key.newest())?;
            self.node.outside.drivers.seal.reload();
            info!("the cluster's old key is deleted");
        }
        self.old_key_unused = is_unused && !self.old_key_unused;
        Ok(())
    }
}
