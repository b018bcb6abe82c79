//! The node's certificate is renewed before it ends: by itself, and without a connection that is cut.
//!
//! # Why
//! - **Looked at, not waited for.** A timer over months wouldn't notice a clock that was set. Each look asks whether two
//!   thirds of the certificate's life are over by the wall clock, at start and once an hour.
//! - **For the same key.** Then the certificate is one file that is replaced whole: no crash leaves a pair that doesn't fit.
//! - **A failure isn't the end.** The old certificate is good for another third of its life, so it is said and tried again.

use std::collections::BTreeMap;
use std::sync::Arc;

use mill_api::trust::SERVER_NAME;
use mill_drivers_network::net::Credentials;
use mill_drivers_pki::certificates::{Keys, Subject, Validity};
use mill_fsm::Cluster;
use mill_model::{NodeId, Timestamp, TlsKeyPin};
use tracing::{error, info, warn};

use super::RenewalError;
use super::mesh_key::make_next_key;
use crate::channels::Member;
use crate::kit::Crash;
use crate::member::MemberContext;

/// Outcome of an attempt to renew the certificate.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Renewal {
    Done,
    /// This node doesn't have the CA's key.
    NeedsManager,
}

pub(super) fn renew_if_due(node: &MemberContext) -> Result<Renewal, RenewalError> {
    let keys = node.home.keys()?;
    let is_due = Validity::of_pem(&keys.certificate)?.is_due(node.now());
    // One that an earlier version made names no node; and others may have reached this one elsewhere then.
    if is_due || !keys.are_of(node.identity.node, node.identity.advertise) {
        return renew(node);
    }
    // A CA that is trusted no more is shown no more.
    show(node, &keys);
    Ok(Renewal::Done)
}

/// Signs a new certificate and takes it into use.
pub(super) fn renew(node: &MemberContext) -> Result<Renewal, RenewalError> {
    let keys = node.home.keys()?;
    if keys.ca_key.is_none() {
        return Ok(Renewal::NeedsManager);
    }
    let addresses = [node.identity.advertise, node.identity.address()];
    let subject = Subject { node: node.identity.node, name: SERVER_NAME, addresses: &addresses };
    let certificate = keys.renewed(&subject, node.now(), node.timings.certificate_life)?;
    node.home.renew(&certificate)?;
    show_renewed(node, &Keys { certificate, ..keys });
    Ok(Renewal::Done)
}

/// Shows a new certificate from now on, and makes the next key of the mesh with it.
pub(super) fn show_renewed(node: &MemberContext, keys: &Keys) {
    info!("certificate renewed");
    show(node, keys);
    if node.identity.mesh.is_some()
        && let Err(error) = make_next_key(node)
    {
        let error = Crash::from(error);
        warn!(%error, "failed to rotate the mesh key; retrying at the next certificate renewal");
    }
}

/// Gives the certificate to the API and to the connections with other nodes, and says which nodes these trust.
pub(super) fn show(node: &MemberContext, keys: &Keys) {
    let cluster = node.cluster();
    let authorities = authorities(keys, &cluster, node.now());
    let certificate_chain = format!("{}{authorities}", keys.certificate);
    // Once all nodes have registered their keys, the CA matters only for new nodes, which have the present one.
    let pins = pins(&cluster);
    let are_pinned = !pins.is_empty() && pins.len() == cluster.nodes.len();
    node.outside.net.pin(pins);
    let credentials = Credentials {
        node: node.identity.node,
        certificate: certificate_chain.clone(),
        key: keys.key.clone(),
        authorities: if are_pinned { keys.ca_certificate.clone() } else { authorities },
    };
    if let Err(error) = node.outside.net.set_credentials(&credentials) {
        let why = std::error::Error::source(&error).map(ToString::to_string);
        error!(%error, why, "other nodes won't trust this node");
    }
    let name = node.identity.name.clone();
    let mut listen = node.settings.listen;
    // Only such a node opens its API to IPv6, which the firewalls of many others don't cover.
    if node.identity.advertise.is_ipv6() && listen.ip().is_unspecified() {
        listen.set_ip(std::net::Ipv6Addr::UNSPECIFIED.into());
    }
    let member = Member { name, listen, certificate_chain, private_key: keys.key.clone() };
    node.channels.member.send_replace(Some(Arc::new(member)));
}

/// Returns the TLS keys that the nodes have registered.
pub(super) fn pins(cluster: &Cluster) -> BTreeMap<NodeId, TlsKeyPin> {
    cluster.nodes.values().filter_map(|node| Some((node.facts.id, node.facts.tls_key?))).collect()
}

/// Returns the certificates that follow the node's own in its chain: the CA, and earlier CAs as long as they are
/// trusted.
fn authorities(keys: &Keys, cluster: &Cluster, now: Timestamp) -> String {
    if keys.ca_certificate != cluster.ca_certificate {
        return keys.ca_certificate.clone();
    }
    let known = cluster.retiring_cas.iter().filter(|old| now < old.until);
    let crosses = known.clone().map(|old| old.cross.as_str());
    let old = known.map(|old| old.certificate.as_str());
    crosses.chain([keys.ca_certificate.as_str()]).chain(old).collect()
}
