//! Has the provider create, attach, enlarge, detach and destroy cloud volumes, while this node leads (see `mill_fsm::cloud`).
//!
//! # Why
//! - **Each attempt reads the volume first and last.** An action that has succeeded proves nothing.
//! - **A volume is detached only from servers that it was given to.** A person may have attached it to a machine for a rescue.
//! - **A volume that has existed is never created again.** An empty one would look like lost data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mill_control::leader::disks::match_servers;
use mill_drivers::cloud::{Account, Change, Cloud as _, CloudError, VolumeListing};
use mill_drivers::error_chain;
use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_fsm::cloud::{BlockVolume, CloudCommand, CloudDisk, DiskPhase, DiskPhases, DiskStep};
use mill_fsm::volume::Volume;
use mill_fsm::{Cluster, Command};
use mill_model::cloud::SERVER_LABEL;
use mill_model::limits::VOLUME_REASON_CHARS_MAX;
use mill_model::text::cut;
use mill_model::{Bytes, VolumeId};
use thiserror::Error;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::each::each;
use super::{Log, Work, WriteError};
use crate::account::{AccountError, account};
use crate::member::MemberContext;

/// Volumes for which the provider has to do something, and the size that their users ask for.
type Errand = (DiskPhases, Bytes);

#[derive(Debug, Error)]
enum ErrandError {
    #[error(transparent)]
    Account(#[from] AccountError),
    #[error(transparent)]
    Cloud(#[from] CloudError),
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error(
        "the provider doesn't know its volume {0}: was it deleted there, or is the token of another account?"
    )]
    Missing(String),
    #[error("it is attached to the server {0}, which didn't get it from this cluster: detach it there")]
    Foreign(u64),
    #[error("the provider says that it has detached it, but still lists it at the server {0}")]
    StillAttached(u64),
    #[error(
        "the provider says that it has attached it to the server {server}, but {device} doesn't appear there"
    )]
    NoDevice { server: u64, device: String },
    #[error("the provider says that it has enlarged it, but lists it with {0}")]
    NotGrown(Bytes),
}

/// One attempt of an errand, with the state from which it was decided.
struct Attempt<'a, O> {
    node: &'a MemberContext<O>,
    log: &'a Log,
    cluster: &'a Cluster,
    account: Account,
}

pub(super) fn plan<O: NodeDrivers>(node: Arc<MemberContext<O>>, log: Log) -> Option<Work> {
    errands(&node.cluster()).first().filter(|_| node.is_leading())?;
    Some(Box::pin(async move {
        tokio::select! {
            () = each(&node, errands, |errand| run(&node, &log, errand)) => {}
            () = node.until_deposed() => {}
        }
    }))
}

/// Finds the servers that the nodes are, whenever one comes or changes.
pub(super) fn plan_servers<O: NodeDrivers>(node: Arc<MemberContext<O>>, log: Log) -> Option<Work> {
    let cluster = node.cluster();
    let provider = cluster.provider.clone().filter(|_| node.is_leading())?;
    let basis = |cluster: &Cluster| {
        let nodes = cluster
            .nodes
            .values()
            .map(|it| (it.facts.id, it.facts.advertise, it.labels.get(SERVER_LABEL).cloned()));
        (nodes.collect::<Vec<_>>(), cluster.provider.as_ref().map(|provider| Arc::clone(&provider.sealed)))
    };
    Some(Box::pin(async move {
        let look = async {
            let account = account(&cluster, node.outside.drivers().seal())?;
            let servers = match_servers(&cluster, &node.outside.drivers().cloud().servers(&account).await?);
            let has_all = servers.len() == cluster.nodes.len();
            if servers != provider.servers {
                log.propose(CloudCommand::SetServers(servers).into()).await?;
            }
            Ok::<_, ErrandError>(has_all)
        };
        let pause = match look.await {
            Ok(true) => std::time::Duration::MAX,
            Ok(false) => node.timings.servers_look,
            Err(error) => {
                warn!(
                    error = error_chain(&error),
                    "the provider's servers can't be listed; another attempt follows"
                );
                node.timings.provider_pause_max
            }
        };
        let before = basis(&cluster);
        tokio::select! {
            _ = timeout(pause, node.until(|cluster| basis(cluster) != before)) => {}
            () = node.until_deposed() => {}
        }
    }))
}

/// Volumes that leave one node for another are handed over together, so that none is left behind when the move is called off.
fn errands(cluster: &Cluster) -> BTreeSet<Errand> {
    let (mut errands, mut moves) = (BTreeSet::new(), BTreeMap::<_, (DiskPhases, bool)>::new());
    for (id, volume, disk) in cluster.disks().filter(|_| cluster.provider.is_some()) {
        let is_leaving = matches!(disk.phase, DiskPhase::Leaving(_));
        let size = match disk.next_node() {
            Some(to) if !volume.is_deleted => {
                let (phases, waits) = moves.entry((&id.project, volume.node, to)).or_default();
                phases.insert(id.clone(), disk.since);
                *waits |= is_leaving;
                continue;
            }
            Some(_) if is_leaving => continue,
            Some(_) => Bytes(0),
            None => cluster.needed_size(id),
        };
        if !volume.is_in_place() || disk.block.as_ref().is_some_and(|block| block.size < size) {
            errands.insert(([(id.clone(), disk.since)].into(), size));
        }
    }
    errands.extend(moves.into_values().filter(|(_, waits)| !waits).map(|(phases, _)| (phases, Bytes(0))));
    errands
}

/// Attempts an errand until the state has it no more.
async fn run<O: NodeDrivers>(node: &MemberContext<O>, log: &Log, errand: Errand) {
    let mut reported = None;
    for attempts in 1.. {
        let mut pause = node.timings.provider_delay(attempts);
        // A leader that was deposed must not detach anything.
        let cluster =
            log.catch_up().await.ok().map(|()| node.cluster()).filter(|it| errands(it).contains(&errand));
        if let Some(cluster) = cluster
            && let Err(error) = attempt(node, log, &cluster, &errand).await
        {
            let (reason, phases) = (cut(error_chain(&error), VOLUME_REASON_CHARS_MAX), errand.0.clone());
            if let ErrandError::Cloud(error) = &error {
                pause =
                    pause.max(error.retry_after().unwrap_or_default().min(node.timings.provider_pause_max));
            }
            // The node's own report says more than that its device is missing.
            let is_known = |id| node.cluster().disk(id).is_some_and(|(_, disk)| disk.trouble.is_some());
            let is_covered = matches!(error, ErrandError::NoDevice { .. })
                && reported.is_none()
                && phases.keys().any(is_known);
            if !is_covered && !matches!(error, ErrandError::Write(_)) && reported.as_ref() != Some(&reason) {
                warn!(volumes = ?phases.keys().map(ToString::to_string).collect::<Vec<_>>(), reason, "a cloud volume waits; another attempt follows");
                let report = CloudCommand::AdvanceDisks(phases, DiskStep::Trouble(reason.clone()));
                reported = log.propose(report.into()).await.ok().map(|_| reason);
            }
        }
        sleep(pause).await;
    }
}

async fn attempt<O: NodeDrivers>(
    node: &MemberContext<O>,
    log: &Log,
    cluster: &Cluster,
    (phases, size): &Errand,
) -> Result<(), ErrandError> {
    let attempt = Attempt { node, log, cluster, account: account(cluster, node.outside.drivers().seal())? };
    let mut next = None;
    for (id, (volume, disk)) in phases.keys().filter_map(|id| Some((id, cluster.disk(id)?))) {
        next = disk.next_node();
        let found = attempt.find(id, volume, disk).await?;
        match (found, &disk.block) {
            (found, _) if volume.is_deleted => return attempt.destroy(id, disk, found).await,
            (None, Some(block)) => return Err(ErrandError::Missing(block.id.clone())),
            (None, None) if next.is_some() => {}
            (Some(found), _) if next.is_some() => {
                attempt.detach(disk, &found, next.and_then(|to| cluster.server(to)).map(|it| it.id)).await?;
            }
            (found, _) => attempt.provide(id, (volume, disk), found, *size).await?,
        }
    }
    if let Some(to) = next {
        log.propose(CloudCommand::AdvanceDisks(phases.clone(), DiskStep::HandOver(to)).into()).await?;
    }
    Ok(())
}

impl<O: NodeDrivers> Attempt<'_, O> {
    async fn find(
        &self,
        id: &VolumeId,
        volume: &Volume,
        disk: &CloudDisk,
    ) -> Result<Option<VolumeListing>, CloudError> {
        let cloud = self.node.outside.drivers().cloud();
        match &disk.block {
            Some(block) => cloud.volume(&self.account, &block.id).await,
            None => Ok(cloud.volumes(&self.account, Some(&self.cluster.disk_name(id, volume))).await?.pop()),
        }
    }

    /// Has the provider change a volume, and returns it as it is listed after that.
    async fn change(&self, volume: &VolumeListing, change: Change) -> Result<VolumeListing, ErrandError> {
        let cloud = self.node.outside.drivers().cloud();
        info!(volume = volume.name, ?change, "asking the provider");
        cloud.change(&self.account, volume, change).await?;
        cloud.volume(&self.account, &volume.id).await?.ok_or_else(|| ErrandError::Missing(volume.id.clone()))
    }

    /// Returns when no server has the volume, except perhaps `wanted`.
    async fn detach(
        &self,
        disk: &CloudDisk,
        volume: &VolumeListing,
        wanted: Option<u64>,
    ) -> Result<(), ErrandError> {
        let Some(holder) = volume.server.filter(|_| volume.server != wanted) else { return Ok(()) };
        if holder != disk.server.id && Some(holder) != disk.former {
            return Err(ErrandError::Foreign(holder));
        }
        self.change(volume, Change::Detach(holder))
            .await?
            .server
            .map_or(Ok(()), |it| Err(ErrandError::StillAttached(it)))
    }

    async fn destroy(
        &self,
        id: &VolumeId,
        disk: &CloudDisk,
        found: Option<VolumeListing>,
    ) -> Result<(), ErrandError> {
        if let Some(found) = found {
            self.detach(disk, &found, None).await?;
            self.node.outside.drivers().cloud().change(&self.account, &found, Change::Destroy).await?;
            info!(volume = %id, "destroyed a deleted cloud volume");
        }
        Ok(self.log.propose(Command::ForgetVolume(id.clone())).await.map(drop)?)
    }

    /// Has the volume created, attached to its node's server, and at least this large.
    async fn provide(
        &self,
        id: &VolumeId,
        (volume, disk): (&Volume, &CloudDisk),
        found: Option<VolumeListing>,
        size: Bytes,
    ) -> Result<(), ErrandError> {
        let (cloud, server) = (self.node.outside.drivers().cloud(), disk.server.id);
        let sold = |size| self.account.provider.size_for(size);
        let mut found = match found {
            Some(found) => found,
            None => {
                let (name, size) = (self.cluster.disk_name(id, volume), sold(volume.size.unwrap_or(size)));
                cloud.create(&self.account, &name, size, &disk.server).await?
            }
        };
        self.report(id, &found).await?;
        if disk.phase == DiskPhase::Attaching && found.server != Some(server) {
            // After a forced release the provider may list a server that has lost it.
            let detached = self.detach(disk, &found, None).await;
            if let Err(ErrandError::Foreign(_)) = detached {
                return detached;
            }
            found = self
                .change(&found, Change::Attach(server))
                .await
                .map_err(|error| detached.err().unwrap_or(error))?;
        }
        if found.size < size {
            found = self.change(&found, Change::Resize(sold(size))).await?;
            self.report(id, &found).await?;
        }
        if found.size < size {
            return Err(ErrandError::NotGrown(found.size));
        }
        // The errand is dropped when the node has mounted it.
        sleep(self.node.timings.disk_appears_within).await;
        Err(ErrandError::NoDevice { server, device: found.device })
    }

    async fn report(&self, id: &VolumeId, found: &VolumeListing) -> Result<(), ErrandError> {
        let block = BlockVolume { id: found.id.clone(), device: found.device.clone(), size: found.size };
        if self.cluster.disk(id).is_some_and(|(_, disk)| disk.block.as_ref() != Some(&block)) {
            self.log.propose(self.cluster.disk_step([id.clone()], DiskStep::Found(block))).await?;
        }
        Ok(())
    }
}
