//! The cluster's backup store, as this node reaches it.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use std::{fs, io};

use mill_api::recovery::Backup;
use mill_api::secrets::Value;
use mill_control::backups::{History, foreign_directory, foreign_writer};
use mill_drivers_pki::certificates::ClusterKeys;
use mill_drivers_pki::seal::Seal;
use mill_drivers_storage::store::{
    JOB_RETRY_TIME, Location, SaveSource, StoreAccess, StoreAnswer, StoreError, StoreRequest, StoreTask,
    Stores,
};
use mill_drivers_storage::tree::sync::check_replacement;
use mill_drivers_system::error_chain;
use mill_drivers_system::files::off_thread;
use mill_fsm::backup::BackupStore;
use mill_fsm::level::RESTORED_MACHINES;
use mill_fsm::{Cluster, DataRefusal};
use mill_model::backup::StatePosition;
use mill_model::{NodeName, SecretBox, Timestamp, VolumeId};
use tokio::time::timeout;
use tracing::warn;

use crate::member::MemberContext;

pub struct OpenStore {
    driver: Arc<dyn Stores>,
    pub access: StoreAccess,
    pub retry_time: Duration,
    series: String,
    /// The position that new snapshots record. [`Self::for_writing`] sets it.
    pub position: Option<StatePosition>,
}

impl OpenStore {
    pub fn of(cluster: &Cluster, driver: &Arc<dyn Stores>, seal: &dyn Seal) -> Result<Self, StoreError> {
        let store = cluster.backup_store.as_ref().ok_or_else(|| StoreError::failed(DataRefusal::NoStore))?;
        let unusable = |why: String| StoreError::failed(format_args!("the store's key can't be used: {why}"));
        let json =
            seal.open(BackupStore::LABEL, &store.sealed).map_err(|error| unusable(error_chain(&error)))?;
        let access: StoreAccess =
            serde_json::from_slice(json.expose()).map_err(|_| unusable("it is damaged".to_owned()))?;
        let access = StoreAccess { is_read_only: cluster.is_rehearsal, ..access };
        Ok(Self {
            driver: Arc::clone(driver),
            access,
            retry_time: JOB_RETRY_TIME,
            series: store.series.clone(),
            position: None,
        })
    }

    /// Opens and lists the store for work that changes it.
    ///
    /// # Errors
    /// The store can't be listed, or has backups of the machine that this one is a copy of.
    pub async fn for_writing(node: &MemberContext) -> Result<(Self, StoreAnswer), StoreError> {
        let drivers = &node.outside.drivers;
        let mut store = Self::of(&node.cluster(), &drivers.stores, &*drivers.seal)?;
        let listed = store.list().await?;

        // Between an election and its epoch, the state has a position that it won't recognize later.
        let settled = node.until_some(|| Some(node.cluster()).filter(|cluster| !lacks_epoch(node, cluster)));
        let cluster = timeout(node.timings.write_deadline, settled)
            .await
            .map_err(|_| StoreError::failed("the cluster has no leader"))?;
        if let Some(newer) = History::new(&cluster, &listed.snapshots).of_original() {
            return Err(StoreError::failed(format_args!(
                "this server is a clone, or was restored from a snapshot: the store has newer backups, up to {}. Unless the \
                 original still runs, restore what you need and run `mill backup store` with the location again",
                newer.at
            )));
        }
        store.position = cluster.position();
        Ok((store, listed))
    }

    pub async fn run(&self, task: StoreTask, done: Arc<AtomicU64>) -> Result<StoreAnswer, StoreError> {
        let request = StoreRequest { access: self.access.clone(), task, retry_time: self.retry_time };
        self.driver.run(request, done).await
    }

    pub async fn list(&self) -> Result<StoreAnswer, StoreError> {
        self.run(StoreTask::List, Arc::default()).await
    }

    pub async fn save(
        &self,
        at: Timestamp,
        sources: Vec<SaveSource>,
        done: Arc<AtomicU64>,
    ) -> Result<StoreAnswer, StoreError> {
        self.run(
            StoreTask::Save { series: self.series.clone(), at, written_by: self.position, sources },
            done,
        )
        .await
    }

    /// Removes expired snapshots. A failure takes nothing from the new backup, and the next one tries again.
    pub async fn forget(&self, ids: Vec<String>) {
        if ids.is_empty() {
            return;
        }
        match self.run(StoreTask::Forget { ids }, Arc::default()).await {
            Ok(_) | Err(StoreError::AppendOnly) => {}
            Err(error) => warn!(%error, "expired backups can't be removed"),
        }
    }
}

/// Refuses new data for a project directory that another project writes to, or that contains the backup store. It must run on the
/// directory's node, and before the transfer commits.
pub async fn check_replaceable(cluster: &Cluster, id: &VolumeId) -> io::Result<()> {
    if let Some(other) = foreign_directory(cluster, id) {
        return Err(io::Error::other(format!(
            "{other} has the same path on this node, and its files would be replaced. Choose another node with `--node`"
        )));
    }
    if let Some(writer) = foreign_writer(cluster, id) {
        return Err(io::Error::other(format!(
            "{writer} writes to the directory of {id}, and a transfer stops only the services of its own project. Run `mill stop {writer}` first"
        )));
    }

    let directory = cluster.volumes.get(id).and_then(|volume| volume.directory.clone());
    let store = location(cluster).and_then(|location| location.parse().ok());
    let (Some(directory), Some(Location::Directory(store))) = (directory, store) else { return Ok(()) };

    let id = id.clone();
    let check = move || match (fs::canonicalize(&directory), fs::canonicalize(&store)) {
        (Ok(outer), Ok(inner)) if inner.starts_with(&outer) => Err(io::Error::other(format!(
            "replacing the files of {id} would delete backups, because {directory} contains the backup store. Move the store \
             and run `mill backup store set LOCATION`, or restore the other volumes with `--only`"
        ))),
        _ => Ok(()),
    };
    off_thread(check).await.flatten()
}

/// Refuses a complete copy whose files can't all be put into its project directory. That happens in place, after the commit.
pub async fn check_fits(cluster: &Cluster, id: &VolumeId, copy: PathBuf) -> io::Result<()> {
    let Some(directory) = cluster.volumes.get(id).and_then(|volume| volume.directory.clone()) else {
        return Ok(());
    };
    off_thread(move || check_replacement(&copy, directory.as_ref())).await.flatten()
}

/// Returns true if the cluster writes backups, and hasn't recorded the present term.
pub(crate) fn lacks_epoch(node: &MemberContext, cluster: &Cluster) -> bool {
    let term = node.published.role.borrow().term;
    cluster.level >= RESTORED_MACHINES
        && cluster.writable_store().is_some()
        && cluster.epoch().is_none_or(|epoch| epoch.term != term)
}

/// Work with the store ends when this value changes.
pub fn location(cluster: &Cluster) -> Option<String> {
    cluster.backup_store.as_ref().map(|store| store.location.clone())
}

pub(crate) fn record_duration(is_success: bool, duration: Duration) {
    metrics::histogram!("mill_backup_duration_seconds", "outcome" => crate::recorder::outcome(is_success))
        .record(duration);
}

/// All that a cluster knows. `None` if the node lacks the CA's key. A large state takes a while.
pub fn state_backup(
    cluster: &Cluster,
    keys: ClusterKeys,
    node: NodeName,
    made_at: Timestamp,
) -> Option<Backup> {
    let text = |text: &str| Value::new(SecretBox::new(text.as_bytes().to_vec()));
    Some(Backup {
        version: Backup::VERSION,
        cluster: cluster.id.clone(),
        node,
        made_at,
        ca_key: text(keys.ca_key?.expose()),
        cluster_key: text(keys.cluster.text()),
        ca_certificate: keys.ca_certificate,
        state: Value::new(SecretBox::new(cluster.to_snapshot())),
    })
}
