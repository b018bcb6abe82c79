//! Replaces the shared keys that a removed node knows, and then all that is encrypted with them (see `mill_fsm::keys`).
//!
//! The leader's node creates new keys and encrypts them for the others. Every node then finds them in the state and
//! starts to use them ([`crate::keys`]).

use std::sync::Arc;

use mill_drivers_network::ingress;
use mill_drivers_pki::seal::{Seal, SealError};
use mill_fsm::backup::BackupStore;

use mill_fsm::cloud::Provider;
use mill_fsm::notify::Receiver;
use mill_fsm::shipping::Shipping;
use mill_fsm::{Cluster, Command, ResealedValues};
use mill_model::limits;
use tracing::error;

use crate::credentials::logins;
use crate::keys::{Due, RenewalError, rotation};
use crate::kit::{Job, JobError, JobResult};
use crate::member::{JobContext, MemberContext, newest_cluster_key};

pub(super) struct KeyRotation(pub(super) JobContext);

impl Job for KeyRotation {
    type Work = Arc<Cluster>;

    async fn next(&mut self) -> Arc<Cluster> {
        let node = &self.0.node;
        node.until_some(|| Some(node.cluster()).filter(|cluster| is_due(node, cluster))).await
    }

    async fn run(&mut self, cluster: Arc<Cluster>) -> JobResult {
        let JobContext { node, log } = &self.0;
        let command = next_step(node, &cluster).map_err(|error| {
            JobError::because("the keys that a removed node knows are still in use", &error)
                .retry_after(node.timings.key_rotation_rest)
        })?;
        log.propose(command).await?;
        Ok(if cluster.keys.reseals { "encrypted values with the new key" } else { "replaced the keys" }
            .to_owned())
    }
}

fn is_due(node: &MemberContext, cluster: &Cluster) -> bool {
    let has_work =
        if cluster.keys.reseals { !node.outside.drivers.seal.is_sealed() } else { cluster.needs_new_keys() };
    has_work && node.is_leading() && node.follows_keys(cluster)
}

fn next_step(node: &MemberContext, cluster: &Cluster) -> Result<Command, RenewalError> {
    if cluster.keys.reseals {
        return reseal(&*node.outside.drivers.seal, cluster).map(Command::ResealValues);
    }
    let due = Due { ca: cluster.keys.ca_due, cluster_key: cluster.keys.cluster_key_due };
    let (now, kept) = (node.now(), node.timings.removed_ca_kept);
    rotation(&node.home.keys()?, cluster, due, (now, now.after(kept))).map(Command::RotateKeys)
}

/// As many values as one entry may have, encrypted with the newest cluster key.
fn reseal(seal: &dyn Seal, cluster: &Cluster) -> Result<ResealedValues, RenewalError> {
    let key = newest_cluster_key(cluster).ok_or(SealError::OtherKey)?;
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
                error!(%error, value = label, "no key decrypts this value: set it again");
                Ok(Some(vec![]))
            }
        }
    };
    let (mut secrets, mut logins) = (vec![], vec![]);
    for (id, number, version) in cluster.stored_versions().filter(|(.., version)| version.has_old_key) {
        let Some(sealed) = again(&id.to_string(), &version.sealed)? else { break };
        secrets.push((id.clone(), number, sealed));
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
    for (name, external) in cluster.certificates.account_keys().filter(|(_, key)| key.has_old_key) {
        let sealed = again(&ingress::label(name), &external.sealed)?;
        certificates.extend(sealed.map(|sealed| (name.to_owned(), sealed)));
    }
    let store = cluster.backup_store.as_ref().filter(|store| store.has_old_key);
    let backup_store = store.map(|store| again(BackupStore::LABEL, &store.sealed)).transpose()?.flatten();
    let provider = cluster.provider.as_ref().filter(|provider| provider.has_old_key);
    let provider = provider.map(|provider| again(Provider::LABEL, &provider.sealed)).transpose()?.flatten();
    let shipping = cluster.shipping.as_ref().filter(|shipping| shipping.has_old_key);
    let shipping = shipping.map(|shipping| again(Shipping::LABEL, &shipping.sealed)).transpose()?.flatten();
    let mut receivers = vec![];
    for (name, receiver) in cluster.receivers.iter().filter(|(_, receiver)| receiver.has_old_key) {
        receivers.extend(again(Receiver::LABEL, &receiver.sealed)?.map(|sealed| (name.clone(), sealed)));
    }
    Ok(ResealedValues { key, secrets, logins, certificates, backup_store, provider, receivers, shipping })
}
