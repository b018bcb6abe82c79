//! Keeps a member's keys current: its certificate, its key in the mesh, the cluster's CA and the cluster key.
//!
//! - owns: the key files in the node's directory, and the steps of a change that are under way
//! - messages from: the published state and gossip, the API, its own timers and task
//! - fails when: the next key of the mesh can't be put into use
//! - restarted by: the daemon's root, without limit
//!
//! # Why
//! One actor has all keys because their changes depend on each other: new shared keys arrive encrypted for the key of
//! the mesh, a new CA brings a new certificate, and that brings a new key of the mesh.

mod ca;
mod certificate;
mod cluster_key;
mod mesh_key;
mod rotation;
mod signing;

use std::collections::BTreeMap;
use std::sync::Arc;

use mill_api::ApiError;
use mill_drivers_pki::certificates::{CertificateError, Keys, ValidityError};
use mill_drivers_pki::node_files::NodeDirectoryError;
use mill_drivers_pki::seal::{DatagramSeal, SealError};
use mill_fsm::{Command, RegistryLogin};
use mill_model::{NodeId, NodeName, RegistryHost, Timestamp, TlsKeyPin};
use mill_rpc::v1::SignResponse;
use serde_json::{Value, json};
use strum::IntoStaticStr;
use thiserror::Error;
use tracing::warn;

use crate::credentials::logins;
use crate::kit::{Actor, ActorContext, Crash, Reply, TaskHandle, TaskPanicked, TimerHandle};
use crate::member::MemberContext;
use certificate::Renewal;
pub(crate) use rotation::{Due, rotation};
pub use signing::SigningService;

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    /// The state or the condition of other nodes has changed.
    Changed,
    /// Make a CA that may become the cluster's.
    PrepareCa {
        /// End of the trust in the present CA.
        until: Timestamp,
        /// Told the command that makes it the cluster's.
        reply: Reply<Result<Command, ApiError>>,
    },
    /// It may be time for a new certificate.
    LookAtCertificate,
    /// A manager has signed a certificate for this node.
    Signed(Result<SignResponse, TaskPanicked>),
    /// All others know this node's next key of the mesh.
    UseNextKey,
    /// The nodes that are up know the newest cluster key.
    UseClusterKey,
    /// The nodes that are up use the newest cluster key.
    ForgetGossipKey,
}

/// Error of renewing the node's certificate or the cluster's keys.
#[derive(Debug, Error)]
pub enum RenewalError {
    #[error("the node's keys can't be read or written")]
    Home(#[from] NodeDirectoryError),
    #[error("failed to create a certificate from the node's keys")]
    Certificate(#[from] CertificateError),
    #[error("the node's certificate can't be read")]
    Validity(#[from] ValidityError),
    #[error("the cluster's keys can't be encrypted or decrypted")]
    Seal(#[from] SealError),
    #[error("{node} hasn't registered its key yet")]
    Unknown { node: NodeName },
}

/// Puts the keys into use before the node talks to others, with a new certificate if the old one ended meanwhile.
pub fn install(node: &MemberContext, keys: &Keys) {
    node.channels.gossip_seal.send_replace(DatagramSeal::of(&keys.cluster));
    certificate::show(node, keys);
    // The actor's first look reports a failure and tries again.
    drop(certificate::renew_if_due(node));
}

pub struct NodeKeys {
    node: Arc<MemberContext>,
    /// Time until the certificate is looked at again.
    look: Option<TimerHandle>,
    /// Request to a manager for a certificate.
    signing: Option<TaskHandle>,
    /// TLS keys of the nodes, as the connections know them.
    pins: BTreeMap<NodeId, TlsKeyPin>,
    /// Time until the next key of the mesh is used.
    next_key: Option<TimerHandle>,
    /// Time until gossip goes on with its change to the newest cluster key.
    gossip_key: Option<TimerHandle>,
    /// True if, at the last check, nothing needed the cluster key before the newest.
    old_key_unused: bool,
    /// Registry logins that the images were given.
    logins: BTreeMap<RegistryHost, RegistryLogin>,
}

impl Actor for NodeKeys {
    type Msg = Msg;
    type Args = Arc<MemberContext>;

    async fn start(ctx: &ActorContext<Self>, node: Self::Args) -> Result<Self, Crash> {
        ctx.watch(node.published.cluster.subscribe(), || Msg::Changed);
        ctx.watch(node.channels.is_unsealed.subscribe(), || Msg::Changed);
        ctx.watch(node.channels.seen.subscribe(), || Msg::Changed);
        let mut keys = Self {
            node,
            look: None,
            signing: None,
            pins: BTreeMap::new(),
            next_key: None,
            // An earlier life may have ended in the middle of a change.
            gossip_key: Some(ctx.send_after(ctx.timings().cluster_key_rest, Msg::ForgetGossipKey)),
            old_key_unused: false,
            logins: BTreeMap::new(),
        };
        keys.look_at_certificate(ctx);
        keys.changed(ctx);
        Ok(keys)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Changed => self.changed(ctx),
            Msg::PrepareCa { until, reply } => reply.send(ca::prepare_ca(&self.node, until)),
            Msg::LookAtCertificate => self.look_at_certificate(ctx),
            Msg::Signed(signed) => self.signed(ctx, signed?),
            Msg::UseNextKey => self.use_next_key()?,
            Msg::UseClusterKey => self.use_cluster_key(ctx),
            Msg::ForgetGossipKey => self.forget_gossip_key(),
        }
        Ok(())
    }

    fn observe(&self) -> Value {
        json!({ "current": self.node.follows_keys(&self.node.cluster()), "pinned_nodes": self.pins.len() })
    }
}

impl NodeKeys {
    fn changed(&mut self, ctx: &ActorContext<Self>) {
        self.follow_keys(ctx);
        self.pin_nodes();
        self.learn_logins();
        self.look_at_mesh_key(ctx);
    }

    /// Renews the certificate if that is due, and looks again later.
    fn look_at_certificate(&mut self, ctx: &ActorContext<Self>) {
        // An attempt to follow the state's CA may have failed.
        self.follow_keys(ctx);
        let renewed = certificate::renew_if_due(&self.node).and_then(|renewal| match renewal {
            Renewal::Done => Ok(()),
            Renewal::NeedsManager => self.request_certificate(ctx),
        });
        if let Err(error) = renewed {
            let why = std::error::Error::source(&error).map(ToString::to_string);
            warn!(%error, why, "certificate not renewed; retrying");
        }
        if let Err(error) = self.forget_old_cluster_key() {
            warn!(%error, "the cluster's old key isn't deleted yet; retrying");
        }
        self.look = Some(ctx.send_after(ctx.timings().certificate_look, Msg::LookAtCertificate));
    }

    /// Has other nodes known by the TLS keys that the state has.
    fn pin_nodes(&mut self) {
        let pins = certificate::pins(&self.node.cluster());
        if pins != self.pins {
            match self.node.home.keys() {
                Ok(keys) => certificate::show(&self.node, &keys),
                Err(_) => self.node.outside.net.pin(pins.clone()),
            }
            self.pins = pins;
        }
    }

    /// Gives the node's images what the cluster is known by to registries, if that is news.
    fn learn_logins(&mut self) {
        let cluster = self.node.cluster();
        let drivers = &self.node.outside.drivers;
        if !self.logins.iter().eq(cluster.registries.iter()) && !drivers.seal.is_sealed() {
            logins::teach(&*drivers.images, &*drivers.seal, &cluster);
            let known = cluster.registries.iter().map(|(host, login)| (host.clone(), login.clone()));
            self.logins = known.collect();
        }
    }
}
