//! Makes the copies of the transfers that bring volumes to this node (see `mill_fsm::transfer`).
//!
//! Each transfer is attempted again and again until the state says that it has ended. A new attempt of a move finds the copy of
//! the last one, and fetches only what that lacks.

mod moves;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::StreamExt as _;
use futures::future::{AbortHandle, abortable};
use futures::stream::FuturesUnordered;
use mill_control::backups::History;
use mill_drivers::error_chain;
use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_drivers::store::{StoreError, StoreTask, Stores};
use mill_drivers::volumes::{NewCopy, Volumes as _};
use mill_fsm::transfer::{Transfer, TransferKind, TransferState, TransferStep};
use mill_fsm::{Cluster, DataCommand};
use mill_model::backup::find;
use mill_model::limits::VOLUME_REASON_CHARS_MAX;
use mill_model::text::cut;
use mill_model::{Bytes, TransferId, VolumeId};
use tokio::time::sleep;
use tracing::{debug, warn};

use super::{Log, Work};
use crate::backups::store::OpenStore;
use crate::member::MemberContext;
use crate::transfers::new_copy;

/// The end of an attempt that hasn't done its part.
enum Setback {
    /// Another attempt follows.
    Passing(String),
    /// The transfer fails.
    Final(String),
    /// The files don't fit into the copy of this volume.
    Full(VolumeId, String),
}

/// One transfer on this node.
struct Receiver<'a, O> {
    node: &'a MemberContext<O>,
    log: &'a Log,
    id: TransferId,
    /// The volumes whose copies are made again with a denser file system.
    dense: BTreeSet<VolumeId>,
}

pub(super) fn plan<O: NodeDrivers>(node: Arc<MemberContext<O>>, log: Log) -> Option<Work> {
    let here = node.identity.node;
    let own = move |cluster: &Cluster| {
        cluster.active_transfers().filter(|it| it.to == here).map(|it| it.id).collect::<Vec<_>>()
    };
    own(&node.cluster()).first()?;
    Some(Box::pin(async move {
        let (mut published, mut works) = (node.published.cluster.subscribe(), FuturesUnordered::new());
        let mut running: BTreeMap<TransferId, AbortHandle> = BTreeMap::new();
        loop {
            let active = own(&published.borrow_and_update());
            running.extract_if(.., |id, _| !active.contains(id)).for_each(|(_, work)| work.abort());
            for id in active {
                running.entry(id).or_insert_with(|| {
                    let (node, log) = (&*node, &log);
                    let (work, handle) = abortable(Receiver { node, log, id, dense: BTreeSet::new() }.run());
                    works.push(async move {
                        let _ = work.await;
                        Receiver { node, log, id, dense: BTreeSet::new() }.settle().await;
                    });
                    handle
                });
            }
            if works.is_empty() {
                return;
            }
            tokio::select! {
                _ = published.changed() => {}
                _ = works.next() => {}
            }
        }
    }))
}

impl<O: NodeDrivers> Receiver<'_, O> {
    async fn run(mut self) {
        loop {
            match self.attempt().await {
                Ok(()) => {}
                Err(Setback::Passing(reason)) => {
                    warn!(
                        transfer = self.id.0,
                        reason, "a transfer of a volume was interrupted; another attempt follows"
                    );
                    if self
                        .transfer()
                        .is_some_and(|it| it.from().is_some() && it.state != TransferState::Copying)
                    {
                        drop(self.advance(TransferStep::Resume).await);
                    }
                }
                Err(Setback::Full(volume, _)) if self.can_be_denser(&volume) => {
                    let volumes = self.node.outside.drivers().volumes();
                    if let Err(error) = volumes.discard(&volume, Some(self.id.stamp())).await {
                        warn!(%volume, %error, "a copy that is too small can't be removed");
                    }
                    self.dense.insert(volume);
                }
                Err(Setback::Final(reason) | Setback::Full(_, reason)) => {
                    warn!(transfer = self.id.0, reason, "a transfer of a volume has failed");
                    drop(self.advance(TransferStep::Fail(cut(reason, VOLUME_REASON_CHARS_MAX))).await);
                }
            }
            sleep(self.node.timings.transfer_rest).await;
        }
    }

    fn can_be_denser(&self, volume: &VolumeId) -> bool {
        let size = self.transfer().and_then(|transfer| *transfer.volumes.get(&volume.name)?);
        size.is_some() && !self.dense.contains(volume) && self.node.cluster().disk(volume).is_none()
    }

    fn new_copy(&self, transfer: &Transfer, id: &VolumeId) -> NewCopy {
        NewCopy { is_dense: self.dense.contains(id), ..new_copy(&self.node.cluster(), transfer, id) }
    }

    /// Puts the copies in their places, also if no container is about to.
    async fn settle(self) {
        let done =
            self.transfer().filter(|it| it.makes_copies() && matches!(it.state, TransferState::Done { .. }));
        for id in done.iter().flat_map(Transfer::volume_ids) {
            if let Err(error) = self.node.outside.drivers().volumes().open(&id, Some(self.id.stamp())).await {
                debug!(volume = %id, %error, "a new copy takes its place at the next mount");
            }
        }
    }

    async fn attempt(&self) -> Result<(), Setback> {
        if self.transfer().is_some_and(|it| it.from().is_none() && it.state != TransferState::Copying) {
            return Ok(());
        }
        // After a restart the state may be one in which a transfer that is over is still under way.
        self.log.catch_up().await.map_err(|error| Setback::Passing(error.to_string()))?;
        let Some(transfer) = self.transfer().filter(Transfer::is_active) else { return Ok(()) };
        match (&transfer.kind, &transfer.state) {
            (TransferKind::Move { from, .. }, _) => moves::receive(self, &transfer, *from).await,
            (TransferKind::Restore { backup } | TransferKind::Verify { backup }, TransferState::Copying) => {
                self.restore(&transfer, backup).await
            }
            (TransferKind::Import, TransferState::Copying) => self.watch_upload().await,
            _ => Ok(()),
        }
    }

    async fn restore(&self, transfer: &Transfer, backup: &str) -> Result<(), Setback> {
        let (drivers, cluster) = (self.node.outside.drivers(), self.node.cluster());
        let store =
            OpenStore::of(&cluster, drivers.stores(), drivers.seal()).map_err(|error| self.failed(&error))?;
        let done = self.node.channels.transfers.begin(self.id).unwrap_or_default();
        for (id, backup) in self.backups(&cluster, &store, transfer, backup).await? {
            let copy = self.new_copy(transfer, &id);
            let mut directory = None;
            if transfer.makes_copies() {
                directory =
                    Some(drivers.volumes().stage(&id, copy).await.map_err(|error| self.failed(&error))?);
            }
            let task = StoreTask::Restore { id: backup, directory, size: copy.size };
            let read = store.run(task, Arc::clone(&done)).await.map_err(|error| match error {
                StoreError::Full { .. } => self.full(&id, &error),
                _ => self.failed(&error),
            })?;
            if !transfer.makes_copies() && copy.replaces.is_some() {
                let fits = drivers.volumes().check_room_for_copy(&id, copy.size, read.data_bytes).await;
                fits.map_err(|error| self.failed(&error))?;
            }
        }
        let bytes = Bytes(done.load(std::sync::atomic::Ordering::Relaxed));
        self.advance(if transfer.makes_copies() {
            TransferStep::Copied(bytes)
        } else {
            TransferStep::Complete { paused_at: None, bytes }
        })
        .await
    }

    /// Returns the backup for each volume of a transfer. With several volumes, `named` is one of their set.
    async fn backups(
        &self,
        cluster: &Cluster,
        store: &OpenStore<impl Stores>,
        transfer: &Transfer,
        named: &str,
    ) -> Result<Vec<(VolumeId, String)>, Setback> {
        if transfer.volumes.len() == 1 {
            return Ok(transfer.volume_ids().map(|id| (id, named.to_owned())).collect());
        }
        let all = store.list().await.map_err(|error| self.failed(&error))?.snapshots;
        let set =
            find(&all, named).and_then(|found| History::new(cluster, &all).set(found)).unwrap_or_default();
        let backup_of = |id: VolumeId| {
            let member = set.iter().find(|member| member.volume().is_some_and(|saved| saved.id == id));
            let member = member
                .ok_or_else(|| Setback::Final(format!("the store no longer has the backup of {id}")))?;
            Ok((id, member.id.clone()))
        };
        transfer.volume_ids().map(backup_of).collect()
    }

    /// The API takes the upload. One that never began, or whose daemon was restarted, has no other end.
    async fn watch_upload(&self) -> Result<(), Setback> {
        sleep(self.node.timings.upload_begins_within).await;
        let is_idle = self.node.channels.transfers.bytes(self.id).is_none();
        self.log.catch_up().await.map_err(|error| Setback::Passing(error.to_string()))?;
        match is_idle && self.transfer().is_some_and(|it| it.state == TransferState::Copying) {
            true => Err(Setback::Final("its files didn't arrive".to_owned())),
            false => Ok(()),
        }
    }

    fn transfer(&self) -> Option<Transfer> {
        self.node.cluster().transfers.get(&self.id).cloned()
    }

    /// Returns once this node's state shows the step.
    async fn advance(&self, step: TransferStep) -> Result<(), Setback> {
        self.log
            .write(DataCommand::AdvanceTransfer(self.id, step).into())
            .await
            .map_err(|error| Setback::Passing(error.to_string()))?;
        self.log.catch_up().await.map_err(|error| Setback::Passing(error.to_string()))
    }

    fn full(&self, volume: &VolumeId, error: &dyn std::error::Error) -> Setback {
        Setback::Full(volume.clone(), format!("{}: {}", self.node.identity.name, error_chain(error)))
    }

    fn failed(&self, error: &dyn std::error::Error) -> Setback {
        Setback::Final(format!("{}: {}", self.node.identity.name, error_chain(error)))
    }
}
