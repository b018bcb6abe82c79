//! Makes one backup: of a volume, and of the others that are saved at the same instant.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use mill_api::backups::BackupPhase;
use mill_control::backups::History;
use mill_drivers::containers::{ContainerError, Containers as _};
use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_drivers::store::{SaveSource, StoreError, Stores};
use mill_drivers::volumes::{MountedVolume, VolumeError, Volumes as _};
use mill_fsm::Cluster;
use mill_model::backup::{SavedVolume, Snapshot, Subject};
use mill_model::{ContainerName, Phase, VolumeId, Workload};
use thiserror::Error;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::snapshot::{self, writers};
use crate::backups::progress::Progress;
use crate::backups::store::OpenStore;
use crate::member::MemberContext;
use crate::secrets::redactor_of;

/// Time after which a backup that is still running gives its slot to the next, so that a large one blocks no other project.
const SLOT_TIME: Duration = Duration::from_secs(20);

pub(super) type Mounts = BTreeMap<VolumeId, MountedVolume>;

#[derive(Debug, Error)]
pub(super) enum BackupError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("{id}")]
    Volume { id: VolumeId, source: VolumeError },
    #[error("`before` can't run, because {0} doesn't. After `mill stop {0}` it is left out")]
    NotRunning(Workload),
    #[error("`before` can't run")]
    Command(#[source] ContainerError),
    #[error("`before` has ended with {code}: {output}")]
    CommandFailed { code: u8, output: String },
    #[error("its files can't be copied on the node's disk")]
    Copy(#[from] std::io::Error),
    #[error("its containers can't be paused")]
    Pause(#[from] ContainerError),
    #[error(
        "its last changes take longer than {0} s to copy, for which its containers are paused. `pause=#false` with a dump by `before` needs no pause"
    )]
    PauseTooLong(u64),
    #[error("a container has started or ended while its files were read")]
    Disturbed,
}

pub(super) struct Backup<'a, O> {
    pub(super) node: &'a MemberContext<O>,
    pub(super) cluster: &'a Cluster,
    pub(super) volumes: &'a BTreeSet<VolumeId>,
    /// The volumes that are due. The others are companions.
    pub(super) wanted: &'a BTreeSet<VolumeId>,
    pub(super) progress: &'a Progress,
}

impl<O: NodeDrivers> Backup<'_, O> {
    pub(super) async fn run(&self, slots: &Semaphore) -> Result<Vec<Snapshot>, BackupError> {
        let drivers = self.node.outside.drivers();
        let store = OpenStore::of(self.cluster, drivers.stores(), drivers.seal())?;
        let mounts = self.mount().await?;
        // A store that is away is no reason to dump or pause anything.
        let mut all = store.list().await?.snapshots;
        self.progress.enter(BackupPhase::Command);
        for id in self.wanted {
            run_before(self.node, self.cluster, id).await?;
        }
        self.progress.enter(BackupPhase::Queued);
        let saved = in_slot(slots, self.save(&store, &History::new(self.cluster, &all), &mounts)).await?;
        drop(mounts);
        self.progress.enter(BackupPhase::Finishing);
        self.wait_for_state().await;
        all.extend(saved.iter().cloned());
        if let Some(id) = self.volumes.first() {
            store.forget(History::new(&self.node.cluster(), &all).expired_volumes(&id.project)).await;
        }
        Ok(saved)
    }

    async fn mount(&self) -> Result<Mounts, BackupError> {
        let mut mounts = Mounts::new();
        for (id, volume) in self.volumes.iter().filter_map(|id| self.cluster.volumes.get_key_value(id)) {
            match self.node.outside.drivers().volumes().open(id, volume.stamp()).await {
                Ok(mounted) => _ = mounts.insert(id.clone(), mounted),
                // No container has run with it yet.
                Err(VolumeError::NoData) if !self.wanted.contains(id) => {}
                Err(source) => return Err(BackupError::Volume { id: id.clone(), source }),
            }
        }
        Ok(mounts)
    }

    async fn save(
        &self,
        store: &OpenStore<impl Stores>,
        history: &History<'_>,
        mounts: &Mounts,
    ) -> Result<Vec<Snapshot>, BackupError> {
        let mut sources: Vec<SaveSource> = mounts
            .iter()
            .map(|(id, mounted)| SaveSource {
                directory: mounted.path.clone(),
                subject: Subject::Volume(self.describe(id, mounts)),
                parent: history.latest(id).filter(|it| history.is_own(it)).map(|parent| parent.id.clone()),
                change_times: None,
            })
            .collect();
        let upload = async |sources| {
            self.progress.enter(BackupPhase::Uploading);
            let at = history.next_time(self.volumes, self.node.now());
            Ok(store.save(at, sources, Arc::clone(&self.progress.bytes)).await?.snapshots)
        };
        if mounts.keys().any(|id| self.cluster.backup_policy(id).is_some_and(|(_, policy)| !policy.pause)) {
            return upload(sources).await;
        }
        if writers(&self.node.cluster(), mounts).is_empty() {
            return tokio::select! {
                saved = upload(sources) => saved,
                () = self.node.until(|cluster| !writers(cluster, mounts).is_empty()) => Err(BackupError::Disturbed),
            };
        }
        self.progress.enter(BackupPhase::Copying);
        let copies = snapshot::take(self.node, mounts).await?;
        for (source, copy) in sources.iter_mut().zip(&copies) {
            source.directory = copy.files();
            source.change_times = Some(copy.change_times());
        }
        upload(sources).await
    }

    fn describe(&self, id: &VolumeId, mounts: &Mounts) -> SavedVolume {
        let volume = self.cluster.volumes.get(id);
        SavedVolume {
            id: id.clone(),
            size: volume.and_then(|volume| volume.size),
            created_at: volume.map(|volume| volume.created_at),
            with: mounts.keys().filter(|other| *other != id).map(|other| other.name.clone()).collect(),
            is_companion: !self.wanted.contains(id),
        }
    }

    /// Waits until the leader has saved the deploys, secrets and images that this backup belongs to, or has failed to.
    async fn wait_for_state(&self) {
        let changes = self.cluster.backup_store.as_ref().map_or(0, |store| store.status.changes);
        let is_over = |cluster: &Arc<Cluster>| {
            cluster.backup_store.as_ref().is_none_or(|store| {
                store.status.saved.changes >= changes.min(store.status.changes)
                    || store.state_backups.failure.is_some()
            })
        };
        self.node.until(is_over).await;
    }
}

async fn in_slot<T>(slots: &Semaphore, work: impl Future<Output = T>) -> T {
    let slot = slots.acquire().await;
    let mut work = pin!(work);
    if let Ok(done) = timeout(SLOT_TIME, &mut work).await {
        return done;
    }
    drop(slot);
    work.await
}

async fn run_before<O: NodeDrivers>(
    node: &MemberContext<O>,
    cluster: &Cluster,
    id: &VolumeId,
) -> Result<(), BackupError> {
    let Some((service, policy)) = cluster.backup_policy(id).filter(|(service, _)| service.spec.replicas > 0)
    else {
        return Ok(());
    };
    let Some(command) = &policy.before else { return Ok(()) };
    let workload = Workload { project: id.project.clone(), name: service.spec.name.clone() };
    let runs = cluster
        .allocs_of(&workload)
        .find(|alloc| matches!(alloc.status.phase, Phase::Healthy | Phase::Running | Phase::Unhealthy));
    let container =
        runs.map(|alloc| ContainerName { alloc: alloc.id.clone(), incarnation: alloc.status.incarnation });
    let container = container.ok_or_else(|| BackupError::NotRunning(workload.clone()))?;
    let (argv, deadline) =
        (["/bin/sh", "-c", command].map(str::to_owned), node.timings.backup_command_deadline);
    let ended = node
        .outside
        .drivers()
        .containers()
        .exec(&container, &argv, deadline)
        .await
        .map_err(BackupError::Command)?;
    if ended.code == 0 {
        return Ok(());
    }
    // Every viewer sees the reason. The last line mostly has the cause, and no more is kept.
    let output = redactor_of(cluster, node.outside.drivers().seal(), &container.alloc).last_line(&ended);
    Err(BackupError::CommandFailed { code: ended.code, output })
}
