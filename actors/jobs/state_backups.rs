//! Saves the cluster's state in the backup store, and has the store pruned, where this node leads.
//!
//! Two prunes mustn't run at once, so the work ends when the node stops leading.

use std::sync::Arc;

use mill_control::backups::state_due;
use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_drivers::store::{Label, Snapshot, StoreTask};
use mill_drivers::{error_chain, off_thread};
use mill_fsm::{Cluster, DataCommand};
use mill_model::limits::STATE_BACKUPS_KEPT;
use mill_model::{SecretBox, Timestamp};
use tokio::time::sleep;
use tracing::warn;

use super::{Log, Work, wait_until};
use crate::backups::store::{OpenStore, outcome, state_backup};
use crate::member::MemberContext;

pub(super) fn plan<O: NodeDrivers>(node: Arc<MemberContext<O>>, log: Log) -> Option<Work> {
    let cluster = node.cluster();
    let due =
        state_due(&cluster, &node.timings).filter(|_| node.is_leading() && node.follows_keys(&cluster))?;
    let begun_at = node.now();
    if due > begun_at {
        return Some(wait_until(&node, cluster, due));
    }
    Some(Box::pin(async move {
        let mut role = node.published.role.subscribe();
        let result = tokio::select! {
            result = save(&node, cluster, begun_at) => result,
            () = async { drop(role.wait_for(|role| !role.is_leading).await) } => return,
        };
        let result =
            result.inspect_err(|reason| warn!(reason, "the cluster's state isn't saved in the backup store"));
        let report =
            DataCommand::ReportBackup { volume: None, result: outcome(result, begun_at, node.now()) };
        drop(log.propose(report.into()).await);
        sleep(node.timings.leader_round).await;
    }))
}

async fn save<O: NodeDrivers>(
    node: &MemberContext<O>,
    cluster: Arc<Cluster>,
    now: Timestamp,
) -> Result<Snapshot, String> {
    let drivers = node.outside.drivers();
    let store =
        OpenStore::of(&cluster, drivers.stores(), drivers.seal()).map_err(|error| error.to_string())?;
    let period = |at: Timestamp| u128::from(at.0) / node.timings.prune_every.as_millis().max(1);
    let last = cluster.backup_store.as_ref().and_then(|store| store.state_backups.last.as_ref());
    let prunes = last.is_some_and(|last| period(last.begun_at) != period(now));
    let (keys, name, key) = (
        node.home.keys().map_err(|error| error_chain(&error))?.shared(),
        node.identity.name.clone(),
        store.access.state_key.clone(),
    );
    let write = move || {
        let (backup, key) = state_backup(&cluster, keys, name, now)
            .zip(key)
            .ok_or_else(|| std::io::Error::other("a key is missing"))?;
        key.write(SecretBox::new(serde_json::to_vec(&backup)?).expose())
    };
    let directory =
        off_thread(write).await.flatten().map_err(|error| format!("it can't be encrypted: {error}"))?;
    let label = Label { series: store.series.clone(), volume: None, size: None };
    let task = StoreTask::Save { directory: directory.path().to_owned(), label, keep: STATE_BACKUPS_KEPT };
    let saved = store.save(task).await.map_err(|error| format!("{}: {error}", node.identity.name))?;
    if prunes {
        store
            .run(StoreTask::Prune, Arc::default())
            .await
            .map_err(|error| format!("it is saved, but the store can't be pruned: {error}"))?;
    }
    Ok(saved)
}
