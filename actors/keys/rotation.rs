//! Creates new shared keys, encrypted for the nodes of the cluster.

use mill_drivers_pki::certificates::Keys;
use mill_drivers_pki::seal::seal_for_nodes;
use mill_fsm::{CaRotation, Cluster, KeyRotation, RetiringCa, SealedClusterKey};
use mill_model::{MeshPublicKey, SecretBox, Timestamp, limits};

use super::RenewalError;

/// Label of a cluster key that is encrypted for nodes.
pub(super) const LABEL: &str = "cluster";

/// Keys that are due for replacement.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Due {
    pub ca: bool,
    pub cluster_key: bool,
}

/// New keys, encrypted for the nodes that there are. The CA before is trusted until the second time.
pub(crate) fn rotation(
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

/// Returns the public keys of the nodes that can decrypt: all nodes, or only the managers.
fn mesh_keys(cluster: &Cluster, managers_only: bool) -> Result<Vec<MeshPublicKey>, RenewalError> {
    let nodes = cluster.nodes.values().filter(|node| !managers_only || node.facts.roles.is_manager());
    let mut keys = vec![];
    for node in nodes {
        if node.facts.mesh_keys.is_empty() {
            return Err(RenewalError::Unknown { node: node.facts.name.clone() });
        }
        keys.extend(&node.facts.mesh_keys);
    }
    Ok(keys)
}
