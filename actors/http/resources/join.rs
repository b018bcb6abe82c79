//! A machine is taken in, on the word of a join token.

use std::time::Duration;

use mill_api::join::{self, Admitted, JoinRequest};
use mill_api::secrets::Value;
use mill_api::trust::SERVER_NAME;
use mill_api::{ApiError, Code};
use mill_drivers_pki::certificates::{ClusterKeys, Subject, TlsPublicKey};
use mill_fsm::level::{MESH_KEYS, ROTATED_KEYS};
use mill_fsm::{Admission, Cluster, Command, CommandOutput};
use mill_model::container_network::RANGE_PREFIXES;
use mill_model::networks::overlap;
use mill_model::node::NodeFacts;
use mill_model::{NodeId, SecretBox, TokenId};
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep};

use crate::caller::Caller;
use crate::refusal::key_replaced;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router.serve(join::ADMIT, join);
}

async fn join(Call { server, caller, .. }: Call, request: JoinRequest) -> Answer<Admitted> {
    let cluster = server.cluster();
    check(&request, &cluster, server.now(), server.timings.clock_skew_max)?;
    let shared = server.backend.shared()?;
    // Tokens without a number of uses aren't counted: lower levels of the log don't know that.
    let is_counted = |id: &TokenId| {
        let token = cluster.tokens.values().find(|token| token.id == *id);
        token.is_none_or(|token| token.uses_left.is_some())
    };
    let tls_key = request.tls_key.as_ref().and_then(|key| key.parse::<TlsPublicKey>().ok());
    let admission = Admission {
        key: Sha256::digest(request.mesh_key.as_bytes()).into(),
        replaces: replaced(&request, &cluster, &caller),
        token: caller.token.filter(is_counted),
        labels: request.labels,
        facts: NodeFacts {
            id: NodeId::default(),
            name: request.name,
            advertise: request.advertise,
            capacity: request.capacity,
            version: request.version,
            roles: request.roles,
            mesh_keys: if cluster.level >= MESH_KEYS { vec![request.mesh_key] } else { vec![] },
            allowed: Default::default(),
            tls_key: tls_key.as_ref().filter(|_| cluster.level >= ROTATED_KEYS).map(TlsPublicKey::pin),
            offer: Default::default(),
        },
    };
    let is_there = |cluster: &Cluster, done: &CommandOutput| match done {
        CommandOutput::Node(id) => cluster.nodes.contains_key(id),
        _ => true,
    };
    let (cluster, done) = server.write(&caller, Command::AdmitNode(admission), is_there).await?;
    let node = match done {
        CommandOutput::Node(id) => cluster.nodes.get(&id),
        _ => None,
    };
    let node = node.ok_or_else(|| {
        ApiError::new(Code::Conflict, "the machine was admitted, but removed before the join completed")
            .hint("join the machine again")
    })?;
    let shared = newest_keys(&server, shared).await?;
    // A node that only runs containers needs no key that signs certificates.
    let certificate =
        match tls_key.filter(|_| cluster.level >= ROTATED_KEYS && !node.facts.roles.is_manager()) {
            Some(key) => Some(sign(&server, &shared, &key, node)?),
            None => None,
        };
    let ClusterKeys { ca_certificate, ca_key, cluster: key } = shared;
    let ca_key = ca_key.filter(|_| certificate.is_none());
    let value = |text: &str| Value::new(SecretBox::new(text.as_bytes().to_vec()));
    Ok(Admitted {
        node: node.facts.id,
        name: node.facts.name.clone(),
        cluster: cluster.id.clone(),
        mesh: node.mesh.zip(cluster.networks.mesh).map(|(own, mesh)| format!("{own}/{}", mesh.prefix_len())),
        peers: cluster.mesh_peers().filter(|peer| peer.node != node.facts.id).collect(),
        ca_certificate,
        ca_key: ca_key.map(|key| value(key.expose())),
        certificate,
        cluster_key: value(key.text()),
    })
}

fn sign(
    server: &Server,
    shared: &ClusterKeys,
    key: &TlsPublicKey,
    node: &mill_fsm::Node,
) -> Result<String, ApiError> {
    let addresses = [node.facts.advertise, node.address()];
    let subject = Subject { node: node.facts.id, name: SERVER_NAME, addresses: &addresses };
    let certificate = shared.sign(key, &subject, server.now(), server.timings.certificate_life);
    certificate.map_err(|error| {
        ApiError::new(Code::Unavailable, "this node can't sign the machine's certificate")
            .because(error.to_string())
            .hint("join through a node whose roles include `primary`: `mill nodes`")
    })
}

/// Returns the keys of the state in which the machine was admitted. Keys that were replaced before that were never
/// encrypted for the machine. Keys that are replaced later are encrypted for it too.
pub(super) async fn newest_keys(server: &Server, mut shared: ClusterKeys) -> Result<ClusterKeys, ApiError> {
    let begun = Instant::now();
    loop {
        if are_newest(&shared, &server.cluster()) {
            return Ok(shared);
        }
        if begun.elapsed() >= server.timings.ask_deadline {
            return Err(key_replaced());
        }
        sleep(server.timings.actor_delay(1)).await;
        shared = server.backend.shared()?;
    }
}

/// Returns true if these are the keys of this state.
pub(super) fn are_newest(shared: &ClusterKeys, cluster: &Cluster) -> bool {
    let has_key =
        cluster.keys.cluster_key.as_ref().is_none_or(|key| shared.cluster.id().ok() == Some(key.id));
    has_key && (cluster.keys.ca_key.is_none() || shared.ca_certificate == cluster.ca_certificate)
}

/// Checks the conditions for admitting a machine.
fn check(
    request: &JoinRequest,
    cluster: &Cluster,
    now: mill_model::Timestamp,
    skew_max: Duration,
) -> Result<(), ApiError> {
    if request.level < cluster.level {
        return Err(ApiError::new(
            Code::Conflict,
            "this machine's version of mill is too old for the cluster",
        )
        .because(format!(
            "it runs Mill {}, and the cluster has been upgraded to a later version",
            request.version
        ))
        .hint("install the version that the other nodes run: `mill nodes` shows it"));
    }
    let (behind, ahead) = (now.since(request.clock), request.clock.since(now));
    if behind.max(ahead) > skew_max {
        let by = humantime::format_duration(Duration::from_secs(behind.max(ahead).as_secs()));
        let whither = if behind > ahead { "behind" } else { "ahead of" };
        return Err(ApiError::new(Code::Conflict, "this machine's clock differs from the cluster's")
            .because(format!("it is {by} {whither} the cluster's; certificates would be rejected"))
            .hint("set the clock, and enable time synchronisation: `timedatectl set-ntp true`"));
    }
    if let Some(clash) = cluster.networks.clash(&request.networks) {
        return Err(ApiError::new(Code::Conflict, "a network of this machine overlaps with the cluster's")
            .because(clash.to_string())
            .hint("take the machine off that network; the cluster's networks are set by `mill init`"));
    }
    if let Some(range) = cluster.settings.container_network
        && let Some(used) = request
            .networks
            .iter()
            .find(|used| overlap(&range, used) && used.prefix_len() >= *RANGE_PREFIXES.start())
    {
        return Err(ApiError::new(Code::Conflict, "a network of this machine overlaps with the cluster's")
            .because(format!("the container network, {range}, overlaps with {used}"))
            .hint("take the machine off that network, or change the range with `mill settings container-network=…`"));
    }
    if let Some(why) = request.no_mesh.as_ref().filter(|_| cluster.networks.mesh.is_some()) {
        return Err(ApiError::new(Code::Conflict, "this machine can't join the cluster's mesh")
            .because(why.clone())
            .hint("try `modprobe tun`; the mesh is required unless the cluster was created with `mill init --mesh none`"));
    }
    Ok(())
}

/// The node that this machine was before it lost its data. That one can't be alive: its address is this machine's, which
/// asks from there.
fn replaced(request: &JoinRequest, cluster: &Cluster, caller: &Caller) -> Option<NodeId> {
    let before = cluster.nodes.values().find(|node| node.facts.advertise == request.advertise)?;
    (caller.address() == Some(request.advertise)).then_some(before.facts.id)
}

#[cfg(test)]
mod tests {
    use mill_model::{Labels, MeshPublicKey, Networks, Resources, Roles, Timestamp, Timings};

    use super::*;
    use crate::examples;

    const NOW: Timestamp = Timestamp(1_700_000_000_000);

    #[test]
    fn who_does_not_fit_is_refused_with_what_differs() {
        let networks = Networks { mesh: Some("10.99.0.0/16".parse().unwrap()), ..Networks::default() };
        let cluster = examples::cluster(1, networks);
        let fits = JoinRequest {
            name: "node-2".parse().unwrap(),
            advertise: [10, 0, 0, 2].into(),
            capacity: Resources::default(),
            version: "0.0.9".to_owned(),
            level: cluster.level,
            roles: Roles::Both,
            labels: Labels::new(),
            mesh_key: MeshPublicKey::new([2; 32]),
            clock: NOW,
            networks: vec!["10.0.0.0/24".parse().unwrap()],
            tls_key: None,
            no_mesh: None,
        };
        let skew = Timings::default().clock_skew_max;
        let later = JoinRequest { level: cluster.level + 1, clock: NOW.after(skew), ..fits.clone() };
        for request in [&fits, &later] {
            assert_eq!(check(request, &cluster, NOW, skew), Ok(()), "{request:?}");
        }
        let hour = Duration::from_hours(1);
        let refused = [
            (JoinRequest { level: cluster.level - 1, ..fits.clone() }, "it runs Mill 0.0.9"),
            (JoinRequest { clock: NOW.after(hour), ..fits.clone() }, "1h ahead of the cluster's"),
            (JoinRequest { clock: Timestamp(NOW.0 - 3_600_000), ..fits.clone() }, "1h behind the cluster's"),
            (JoinRequest { networks: vec!["10.99.7.0/24".parse().unwrap()], ..fits.clone() }, "10.99.7.0/24"),
            (JoinRequest { no_mesh: Some("no TUN".to_owned()), ..fits }, "no TUN"),
        ];
        for (request, because) in refused {
            let error = check(&request, &cluster, NOW, skew).unwrap_err();
            let reason = error.reason.clone().unwrap_or_default();
            assert!(reason.contains(because) && error.hint.is_some(), "{because}: {error:?}");
        }
    }
}
