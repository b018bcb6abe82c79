//! Saves the cluster's state and its pushed images in the backup store, where this node leads.

use std::collections::BTreeSet;
use std::sync::Arc;

use mill_control::backups::{History, prune_grace, state_due};
use mill_drivers_storage::store::{SaveSource, StoreAnswer, StoreError, summarize};
use mill_drivers_system::error_chain;
use mill_drivers_system::files::off_thread;
use mill_fsm::backup::{BackupFailure, SavedBackup, StateSaved};
use mill_fsm::level::BACKUP_SETS;
use mill_fsm::{Cluster, DataCommand};
use mill_model::backup::{Snapshot, Subject};
use mill_model::limits::{SECRETS_MAX, VOLUME_REASON_CHARS_MAX};
use mill_model::text::{cut, short_id};
use mill_model::{ImageId, Pin, SecretBox, Timestamp};
use tracing::warn;

use crate::backups::images;
use crate::backups::store::{OpenStore, lacks_epoch, location, record_duration, state_backup};
use crate::kit::{Job, JobError, JobResult};
use crate::member::{JobContext, MemberContext};

pub(super) struct StateBackups(pub(super) JobContext);

struct SavedState {
    snapshot: Snapshot,
    findings: StateSaved,
    unneeded_secrets: Vec<Pin>,
}

impl Job for StateBackups {
    type Work = ();

    async fn next(&mut self) {
        let node = &self.0.node;
        node.until_due(|| {
            let cluster = node.cluster();
            let is_able = node.is_leading() && node.follows_keys(&cluster) && !lacks_epoch(node, &cluster);
            is_able.then(|| state_due(&cluster, node.now(), &node.timings))?
        })
        .await;
    }

    async fn run(&mut self, (): ()) -> JobResult {
        let JobContext { node, log } = &self.0;
        let cluster = node.cluster();
        let begun_at = node.now();
        let Some(result) = while_responsible(node, &cluster, save(node, &cluster, begun_at)).await else {
            return Ok("cancelled".to_owned());
        };
        record_duration(result.is_ok(), node.now().since(begun_at));
        let report = |result| DataCommand::ReportBackup { volume: None, result }.into();
        match result {
            Ok(SavedState { snapshot: Snapshot { id, bytes, .. }, findings, unneeded_secrets }) => {
                if !unneeded_secrets.is_empty() {
                    log.propose(DataCommand::EraseSecrets(unneeded_secrets).into()).await?;
                }
                if cluster.level >= BACKUP_SETS {
                    log.propose(DataCommand::StateSaved(findings).into()).await?;
                }
                let summary = format!("saved the state as {}", short_id(&id));
                log.propose(report(Ok(SavedBackup {
                    id,
                    begun_at,
                    bytes,
                    pause: None,
                    interval_days: None,
                })))
                .await?;
                Ok(summary)
            }
            Err(error) => {
                let reason =
                    cut(format!("{}: {}", node.identity.name, error_chain(&error)), VOLUME_REASON_CHARS_MAX);
                log.propose(report(Err(BackupFailure { begun_at, ended_at: node.now(), reason }))).await?;
                Err(JobError::because("the cluster's state isn't saved in the backup store", &error))
            }
        }
    }
}

/// `None` if the node stops leading first, or the cluster gets another store.
pub(super) async fn while_responsible<T>(
    node: &MemberContext,
    cluster: &Cluster,
    work: impl Future<Output = T>,
) -> Option<T> {
    let before = location(cluster);
    tokio::select! {
        done = work => Some(done),
        () = node.until_deposed() => None,
        () = node.until(|cluster| location(cluster) != before) => None,
    }
}

/// Saves the images first, so that a saved state never names one that is still on its way.
async fn save(node: &MemberContext, cluster: &Arc<Cluster>, at: Timestamp) -> Result<SavedState, StoreError> {
    let (store, listed) = OpenStore::for_writing(node).await?;
    let status = cluster.backup_store.as_ref().map(|store| store.status.clone()).unwrap_or_default();
    let history = History::new(cluster, &listed.snapshots);
    let is_saved = |id: &ImageId| history.image(id).is_some_and(|snapshot| history.is_own(snapshot));
    let mut image_failure = save_images(node, cluster, &store, &history, is_saved).await;
    // It must sort after the last one, also if the clock was set back.
    let last = history.latest_state().filter(|last| history.is_own(last));
    let at = last.map_or(at, |last| at.max(Timestamp(last.at.0 + 1)));
    let mut saved = save_state(node, cluster, &store, at).await?;
    let snapshot =
        saved.snapshots.pop().ok_or_else(|| StoreError::failed("the store returned no snapshot"))?;
    let files: BTreeSet<_> = listed.damage.iter().chain(&saved.damage).collect();
    let damage = summarize(files.iter().map(ToString::to_string).chain(history.lost_backups()));
    if damage.is_some() && damage != status.saved.damage {
        // An image is saved once, so nothing else would send its lost data again.
        image_failure = save_images(node, cluster, &store, &history, |_| false).await;
    }
    let mut all = listed.snapshots.clone();
    all.push(snapshot.clone());
    store.forget(History::new(cluster, &all).expired_states()).await;
    // The state is saved nevertheless, because an admin may still know the earlier passphrase.
    if saved.has_other_passphrase {
        return Err(StoreError::failed(format_args!(
            "the store's passphrase has changed, and only the earlier one opens the saved state. Run \
             `mill backup store set {}` with the new passphrase",
            store.access.location
        )));
    }

    // A damaged file may be a backup that needs a secret.
    let grace = prune_grace(cluster, &node.published.down_nodes(&node.timings), at, &node.timings);
    let mut unneeded_secrets = if damage.is_none() {
        history.unneeded_secrets(at, grace, store.access.other_store_until)
    } else {
        vec![]
    };
    unneeded_secrets.truncate(SECRETS_MAX);
    let findings = StateSaved { changes: status.changes, damage, image_failure };
    Ok(SavedState { snapshot, findings, unneeded_secrets })
}

/// Returns the reason for the first image that the store lacks afterwards.
async fn save_images(
    node: &MemberContext,
    cluster: &Cluster,
    store: &OpenStore,
    history: &History<'_>,
    is_saved: impl Fn(&ImageId) -> bool,
) -> Option<String> {
    let down = node.published.down_nodes(&node.timings);
    let mut failure = None;
    for (id, image) in cluster.images.iter().filter(|(id, _)| !is_saved(id)) {
        // No node has the images of a restored cluster at first.
        let is_unavailable = cluster.live_holders(image, &down).next().is_none();
        if is_unavailable && (history.image(id).is_some() || cluster.image_users(id).is_empty()) {
            continue;
        }
        if let Err(error) = images::save(node, store, id).await {
            warn!(image = %id, %error, "an image isn't saved in the backup store");
            failure.get_or_insert_with(|| {
                cut(format!("the image {}: {error}", id.repository), VOLUME_REASON_CHARS_MAX)
            });
        }
    }
    failure
}

async fn save_state(
    node: &MemberContext,
    cluster: &Arc<Cluster>,
    store: &OpenStore,
    at: Timestamp,
) -> Result<StoreAnswer, StoreError> {
    let keys = node.home.keys().map_err(|error| StoreError::failed(error_chain(&error)))?.shared();
    let name = node.identity.name.clone();
    let key = store.access.state_key.clone();
    let state = Arc::clone(cluster);
    let write = move || {
        let (backup, key) = state_backup(&state, keys, name, at)
            .zip(key)
            .ok_or_else(|| std::io::Error::other("a key is missing"))?;
        key.write(SecretBox::new(serde_json::to_vec(&backup)?).expose())
    };
    let directory = off_thread(write).await.flatten();
    let directory =
        directory.map_err(|error| StoreError::failed(format_args!("it can't be encrypted: {error}")))?;
    let source = SaveSource {
        directory: directory.path().to_owned(),
        subject: Subject::State { images: cluster.image_uses().map(|(id, _)| id.digest).collect() },
        parent: None,
        change_times: None,
        left_out: None,
        device: None,
    };
    store.save(at, vec![source], Arc::default()).await
}
