//! Replaces the keys that nodes share after a node was removed (see `mill_fsm::keys`).
//!
//! The leader's node creates new keys and encrypts them for the others. Every node then finds them in the state and
//! starts to use them: [`super::authority`] handles the CA's keys, this module the cluster key.
//!
//! # Why
//! - **Gossip changes its key later than secrets do.** A follower applies the new key some milliseconds after the
//!   leader. Until then it could not read any message and would be taken for dead. So nodes keep using the old key
//!   for a while, and accept both.
//! - **The old cluster key is deleted an hour after nothing needs it any more.** Work in progress may still use a
//!   state whose secrets are encrypted with it.

use std::collections::BTreeMap;
use std::sync::Arc;

use mill_drivers::clock::Clock as _;
use mill_drivers::ingress;
use mill_drivers::mesh::MeshKeys;
use mill_drivers::net::Net as _;
use mill_drivers::node_directory::Keys;
use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_drivers::seal::{ClusterKey, DatagramSeal, Seal, SealError, open_for_node, seal_for_nodes};
use mill_fsm::certificate::ExternalKey;
use mill_fsm::{CaRotation, Cluster, Command, KeyRotation, ResealedValues, RetiringCa, SealedClusterKey};
use mill_model::{ClusterKeyId, MeshPublicKey, SecretBox, Timestamp, limits};
use tokio::time::sleep;
use tracing::{error, info, warn};

use super::certificate::RenewalError;
use super::{Msg, Node};
use crate::kit::ActorContext;
use crate::{logins, raft};

/// Label of a cluster key that is encrypted for nodes.
const LABEL: &str = "cluster";

/// Keys that are due for replacement.
#[derive(Debug, Clone, Copy)]
pub(super) struct Due {
    pub(super) ca: bool,
    pub(super) cluster_key: bool,
}

impl<O: NodeDrivers> Node<O> {
    /// Has keys replaced that a removed node knows, and then what is encrypted with them, where this node leads.
    pub(super) fn replace_keys(&mut self, ctx: &ActorContext<Self>) {
        let cluster = Arc::clone(&self.args.published.cluster.borrow());
        let is_busy = self.replacing.as_ref().is_some_and(|task| !task.is_finished());
        let Some(rooms) = self.rooms.as_ref().filter(|_| self.leads.is_some() && !is_busy) else { return };
        if !cluster.needs_new_keys() && !cluster.keys.reseals || !self.follows_keys(&cluster) {
            return;
        }
        let now = self.args.outside.drivers().clock().now();
        let until = now.after(ctx.timings().removed_ca_kept);
        let (home, seal) = (Arc::clone(&self.args.home), self.args.outside.drivers().seal().clone());
        let (raft, timings) = (rooms.raft.clone(), Arc::clone(ctx.timings()));
        let replace = async move {
            let command = match cluster.keys.reseals {
                true => reseal(&seal, &cluster).map(Command::ResealValues),
                false => home.keys().map_err(RenewalError::from).and_then(|keys| {
                    let due = Due { ca: cluster.keys.ca_due, cluster_key: cluster.keys.cluster_key_due };
                    rotation(&keys, &cluster, due, (now, until)).map(Command::RotateKeys)
                }),
            };
            match command {
                Ok(command) => {
                    let propose = |reply| raft::Msg::Propose { command, reply };
                    let written = raft.ask(timings.write_deadline, propose).await;
                    if !matches!(written, Ok(Ok(_))) {
                        // The leader at that time decides anew.
                        sleep(timings.leader_round).await;
                    }
                }
                Err(error) => {
                    let why = std::error::Error::source(&error).map(ToString::to_string);
                    warn!(%error, why, "the keys that a removed node knows are still in use; another attempt follows");
                    sleep(timings.key_rotation_rest).await;
                }
            }
        };
        self.replacing = Some(ctx.spawn_task("keys", replace, |_| Msg::Changed));
    }

    /// Returns true if this node uses all keys of the state.
    pub(super) fn follows_keys(&self, cluster: &Cluster) -> bool {
        self.ca == cluster.ca_certificate && self.cluster_key == newest(cluster)
    }

    /// Has other nodes known by the TLS keys that the state has.
    pub(super) fn pin_nodes(&mut self) {
        let cluster = Arc::clone(&self.args.published.cluster.borrow());
        let pin = |node: &mill_fsm::Node| Some((node.facts.id, node.facts.tls_key?));
        let pins: BTreeMap<_, _> = cluster.nodes.values().filter_map(pin).collect();
        if self.identity.is_some() && pins != self.pins {
            self.args.outside.net().pin(pins.clone());
            self.pins = pins;
            if let (Some(identity), Ok(keys)) = (&self.identity, self.args.home.keys()) {
                self.show_member(identity, &keys);
            }
        }
    }

    /// The CAs that other nodes are believed by, PEM: once all have registered their keys, the present one alone. It is asked
    /// only of nodes that this one doesn't know yet.
    pub(super) fn trusted_by_nodes(&self, keys: &Keys, all: String) -> String {
        let cluster = self.args.published.cluster.borrow();
        let are_pinned =
            !cluster.nodes.is_empty() && cluster.nodes.keys().all(|node| self.pins.contains_key(node));
        if are_pinned { keys.ca_certificate.clone() } else { all }
    }

    /// Takes the state's cluster key into use, unless this node has it.
    pub(super) fn adopt_cluster_key(
        &mut self,
        ctx: &ActorContext<Self>,
        cluster: &Cluster,
    ) -> Result<(), RenewalError> {
        let Some(next) = &cluster.keys.cluster_key else { return Ok(()) };
        if self.cluster_key == Some(next.id) {
            return Ok(());
        }
        // A state from before the last keys is shown by a node that has just started.
        if !self.args.home.keys()?.cluster.includes(next.id)? {
            let text = open_for_node(&MeshKeys::of(self.args.home.path()), LABEL, &next.sealed)?;
            let text = String::from_utf8_lossy(text.expose()).into_owned();
            let key = ClusterKey::of_text(SecretBox::new(text));
            self.args.home.replace_cluster_key(&key)?;
            self.args.outside.drivers().seal().reload();
            info!(key = %next.id, "the cluster has a new key");
            let mut seal = DatagramSeal::of(&key);
            seal.seal_with_oldest(true);
            self.gossip_seal.send_replace(seal);
            self.gossip_key = Some(ctx.send_after(ctx.timings().cluster_key_rest, Msg::UseClusterKey));
            // Passwords that couldn't be decrypted before.
            self.logins.clear();
        }
        self.cluster_key = Some(next.id);
        Ok(())
    }

    /// All nodes that are up know the newest cluster key by now: gossip uses it, and a while later nothing else.
    pub(super) fn use_cluster_key(&mut self, ctx: &ActorContext<Self>) {
        self.gossip_seal.send_modify(|seal| seal.seal_with_oldest(false));
        self.gossip_key = Some(ctx.send_after(ctx.timings().cluster_key_rest, Msg::ForgetGossipKey));
    }

    /// Gossip that is encrypted with the old cluster key is ignored from now on.
    pub(super) fn forget_gossip_key(&mut self) {
        self.gossip_key = None;
        self.gossip_seal.send_modify(DatagramSeal::forget_old_keys);
    }

    /// Deletes the cluster key before the newest, if nothing has needed it since the last look.
    pub(super) fn forget_old_cluster_key(&mut self) -> Result<(), RenewalError> {
        let cluster = Arc::clone(&self.args.published.cluster.borrow());
        let key = self.args.home.keys()?.cluster;
        let is_unused = newest(&cluster) == Some(key.id()?) && !cluster.keys.reseals && key != key.newest();
        if is_unused && self.old_key_unused {
            self.args.home.replace_cluster_key(&key.newest())?;
            self.args.outside.drivers().seal().reload();
            info!("the cluster's old key is deleted");
        }
        self.old_key_unused = is_unused && !self.old_key_unused;
        Ok(())
    }
}

fn newest(cluster: &Cluster) -> Option<ClusterKeyId> {
    cluster.keys.cluster_key.as_ref().map(|key| key.id)
}

/// New keys, encrypted for the nodes that there are. The CA before is trusted until the second time.
pub(super) fn rotation(
    keys: &Keys,
    cluster: &Cluster,
    due: Due,
    (now, until): (Timestamp, Timestamp),
) -> Result<KeyRotation, RenewalError> {
    let ca = match due.ca {
        true => Some(new_ca(keys, cluster, (now, until))?),
        false => None,
    };
    let cluster_key = match due.cluster_key {
        true => {
            let key = keys.cluster.successor();
            let text = SecretBox::new(key.text().as_bytes().to_vec());
            let sealed = seal_for_nodes(&mesh_keys(cluster, false)?, LABEL, &text)?.into();
            Some(SealedClusterKey { id: key.id()?, sealed })
        }
        false => None,
    };
    Ok(KeyRotation { basis: cluster.keys_basis(), ca, cluster_key })
}

fn new_ca(
    keys: &Keys,
    cluster: &Cluster,
    (now, until): (Timestamp, Timestamp),
) -> Result<CaRotation, RenewalError> {
    let trusted: Vec<&RetiringCa> = cluster
        .retiring_cas
        .iter()
        .filter(|old| old.until > now)
        .take(limits::RETIRING_CAS_MAX - 1)
        .collect();
    let older: Vec<String> = trusted.iter().map(|old| old.certificate.clone()).collect();
    let next = keys.next_ca(now, &older)?;
    let sealed_key = next.seal_key_for(&mesh_keys(cluster, true)?)?;
    let previous = RetiringCa { certificate: cluster.ca_certificate.clone(), cross: next.cross, until };
    let older = next.older.into_iter().filter_map(|(certificate, cross)| {
        let before = trusted.iter().find(|old| old.certificate == certificate)?;
        Some(RetiringCa { certificate, cross, until: before.until })
    });
    let retiring = [previous].into_iter().chain(older).filter(|old| old.until > now).collect();
    Ok(CaRotation { certificate: next.certificate, sealed_key, retiring })
}

/// Returns the public keys of the nodes that can decrypt: all nodes, or only the primaries.
fn mesh_keys(cluster: &Cluster, primaries_only: bool) -> Result<Vec<MeshPublicKey>, RenewalError> {
    let nodes = cluster.nodes.values().filter(|node| !primaries_only || node.facts.roles.is_primary());
    let mut keys = vec![];
    for node in nodes {
        if node.facts.mesh_keys.is_empty() {
            return Err(RenewalError::Unknown { node: node.facts.name.clone() });
        }
        keys.extend(&node.facts.mesh_keys);
    }
    Ok(keys)
}

/// As many values as one entry may have, encrypted with the newest cluster key.
fn reseal(seal: &impl Seal, cluster: &Cluster) -> Result<ResealedValues, RenewalError> {
    let key = newest(cluster).ok_or(SealError::OtherKey)?;
    let mut room = limits::RESEALED_BYTES_PER_ENTRY;
    let mut again = |label: &str, sealed: &[u8]| -> Result<Option<Vec<u8>>, RenewalError> {
        if room == 0 {
            return Ok(None);
        }
        room = room.saturating_sub(sealed.len());
        match seal.open(label, sealed) {
            Ok(value) => Ok(Some(seal.seal(label, &value)?)),
            Err(error) if error.is_about_key() => Err(error.into()),
            Err(error) => {
                error!(%error, value = label, "no key decrypts this value: set it anew");
                Ok(Some(vec![]))
            }
        }
    };
    let (mut secrets, mut logins) = (vec![], vec![]);
    for (id, secret) in cluster.secrets() {
        for (number, version) in secret.versions.iter().filter(|(_, version)| version.has_old_key) {
            let Some(sealed) = again(&id.to_string(), &version.sealed)? else { break };
            secrets.push((id.clone(), *number, sealed));
        }
    }
    for (host, login) in cluster.registries.iter().filter(|(_, login)| login.has_old_key) {
        let Some(sealed) = again(&logins::label(host), &login.sealed)? else { break };
        logins.push((host.clone(), sealed));
    }
    let mut certificates = vec![];
    let issued = cluster.certificates.hosts.iter().filter_map(|(host, it)| Some((host, it.issued.as_ref()?)));
    for (host, issued) in issued.filter(|(_, issued)| issued.has_old_key) {
        let Some(sealed) = again(&ingress::label(host), &issued.sealed_key)? else { break };
        certificates.push((host.clone(), sealed));
    }
    if let Some(external) = cluster.certificates.external_key.as_ref().filter(|key| key.has_old_key) {
        let sealed = again(&ingress::label(ExternalKey::NAME), &external.sealed)?;
        certificates.extend(sealed.map(|sealed| (ExternalKey::NAME.to_owned(), sealed)));
    }
    Ok(ResealedValues { key, secrets, logins, certificates })
}
