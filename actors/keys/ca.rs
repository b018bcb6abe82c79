//! Takes a new CA of the cluster into use. The node keeps its own key, and shows a chain that holders of the old CA and
//! of the new one both trust.
//!
//! A key is on disk before the state is told of its certificate, and in the state for all other nodes; once the state has it,
//! each node takes it into use, also after a crash in between. The certificate that it shows then is under the new CA.

use mill_api::{ApiError, Code};
use mill_drivers_pki::mesh_keys::MeshKeys;
use mill_drivers_pki::node_directory::NextCa;
use mill_fsm::level::{ROTATED_KEYS, SEALED_CA_KEY};
use mill_fsm::{Cluster, Command};
use mill_model::Timestamp;
use tracing::{info, warn};

use super::certificate::{Renewal, renew, show};
use super::{Due, Msg, NodeKeys, RenewalError, rotation};
use crate::kit::ActorContext;
use crate::member::MemberContext;

impl NodeKeys {
    /// Takes the state's keys into use, as far as they are news.
    pub(super) fn follow_keys(&mut self, ctx: &ActorContext<Self>) {
        let cluster = self.node.cluster();
        if cluster.ca_certificate.is_empty() || self.node.follows_keys(&cluster) {
            return;
        }
        match self.adopt_cluster_key(ctx, &cluster).and_then(|()| self.adopt_ca(ctx, &cluster)) {
            Ok(true) => {
                self.node
                    .channels
                    .keys_in_use
                    .send_modify(|used| used.ca.clone_from(&cluster.ca_certificate));
            }
            // A manager is asked for a certificate.
            Ok(false) => {}
            Err(error) => {
                let why = std::error::Error::source(&error).map(ToString::to_string);
                warn!(%error, why, "the cluster's new keys are not in use yet; retrying");
                self.look = Some(ctx.send_after(ctx.timings().certificate_look, Msg::LookAtCertificate));
            }
        }
    }

    /// Returns true if this node now uses the state's CA.
    fn adopt_ca(&mut self, ctx: &ActorContext<Self>, cluster: &Cluster) -> Result<bool, RenewalError> {
        let before = self.node.home.keys()?;
        if before.ca_certificate == cluster.ca_certificate {
            show(&self.node, &before);
            return Ok(true);
        }
        let is_manager =
            cluster.nodes.get(&self.node.identity.node).is_none_or(|node| node.facts.roles.is_manager());
        if !is_manager && cluster.keys.ca_key.is_some() {
            self.request_certificate(ctx)?;
            return Ok(false);
        }
        let next = match (&cluster.keys.ca_key, &cluster.ca_key) {
            (Some(sealed), _) => {
                let keys = MeshKeys::of(self.node.home.path());
                Some(NextCa::open_for_node(&cluster.ca_certificate, sealed, &keys)?)
            }
            (None, Some(sealed)) => {
                Some(NextCa::open(&cluster.ca_certificate, sealed, &*self.node.outside.drivers.seal)?)
            }
            (None, None) => None,
        };
        if let Some(next) = next {
            self.node.home.keep_next_ca(&next)?;
        }
        if self.node.home.adopt_ca(&cluster.ca_certificate)? {
            info!("the cluster's CA has changed");
            if renew(&self.node)? == Renewal::NeedsManager {
                self.request_certificate(ctx)?;
            }
        }
        Ok(true)
    }
}

/// Makes a CA that may become the cluster's; what makes it that. The present one is trusted for a while then.
pub(super) fn prepare_ca(node: &MemberContext, until: Timestamp) -> Result<Command, ApiError> {
    new_ca(node, until).map_err(|error| {
        let why = std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
        ApiError::new(Code::Unavailable, "failed to create a new CA")
            .because(why)
            .hint("the node needs the CA's key; also check that its disk isn't full")
    })
}

fn new_ca(node: &MemberContext, until: Timestamp) -> Result<Command, RenewalError> {
    let drivers = &node.outside.drivers;
    let (keys, now) = (node.home.keys()?, drivers.clock.now());
    let cluster = node.cluster();
    // A machine that keeps to itself, as `mill dev` does, has no key that anything could be encrypted for.
    let is_alone = cluster.nodes.values().all(|node| node.facts.mesh_keys.is_empty());
    if cluster.level >= ROTATED_KEYS && !is_alone {
        let due = Due { ca: true, cluster_key: false };
        let mut new = rotation(&keys, &cluster, due, (now, until))?;
        // A limit on the trust in the present CA also applies to the CAs before it.
        let retiring = new.ca.iter_mut().flat_map(|ca| &mut ca.retiring);
        retiring.for_each(|old| old.until = old.until.min(until));
        return Ok(Command::RotateKeys(new));
    }
    let next = keys.next_ca(now, &[])?;
    node.home.keep_next_ca(&next)?;
    let sealed_key = match cluster.level >= SEALED_CA_KEY {
        true => Some(next.seal_key(&*drivers.seal)?),
        false => None,
    };
    let NextCa { certificate, cross, .. } = next;
    Ok(Command::RotateCa { certificate, cross, until, sealed_key })
}
