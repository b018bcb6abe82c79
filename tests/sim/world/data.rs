//! Lets containers write to their volumes, and checks that no write is lost (P14), that a volume has one writer (P7), and that a
//! backup has one instant (P15).

use std::collections::{BTreeMap, BTreeSet};

use mill_alloc::Assignment;
use mill_control::node::storage::are_created;
use mill_fsm::Cluster;
use mill_fsm::transfer::{TransferKind, TransferState};
use mill_fsm::volume::Volume;
use mill_model::spec::VolumeMount;
use mill_model::volume::NewCopy;
use mill_model::{NodeId, Timestamp, VolumeId};

use super::machine::Machine;
use super::{Event, SimResult, World, broken};
use crate::daemon::volumes::{Link, StandbyLink};
use crate::environment::storage::{Cloud, Content, Device, Stamp, Usage, VolumeFiles};
use crate::environment::{Container, Name};

/// A planted bug: a test leaves this step out, to show that the checks notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SkippedStep {
    LastPass,
    Pause,
    Detach,
    KeepReplaced,
    Journal,
    DataCheck,
}

/// Everything about volumes that belongs to no machine.
#[derive(Debug, Default)]
pub(crate) struct VolumeWorld {
    pub(crate) cloud: Cloud,
    pub(crate) links: BTreeMap<u64, Link>,
    pub(crate) standby_links: BTreeMap<u64, StandbyLink>,
    /// The data of each sync that may be committed, by the stamp of its copy and its serial.
    pub(crate) sealed: BTreeMap<(VolumeId, Timestamp, u64), Content>,
    /// The data that a failover of each volume would give it.
    pub(super) standby_contents: BTreeMap<VolumeId, Content>,
    /// The data that failovers have left behind. Its writers may run until their node hears of that.
    diverged: BTreeSet<(VolumeId, Stamp)>,
    /// The backup store. The volumes of one instant have one id.
    pub(crate) backups: BTreeMap<String, StoredBackup>,
    /// The content of each import, by the stamp of its copy.
    pub(crate) uploads: BTreeMap<Timestamp, Content>,
    pub(crate) skipped: Option<SkippedStep>,
    pub(crate) usage: BTreeMap<(VolumeId, Stamp), Usage>,
    /// The data that each copy must have, once it has been a volume.
    pub(super) expected: BTreeMap<(VolumeId, Stamp), Content>,
    /// The stamp and the node of each volume in the last state.
    current: BTreeMap<VolumeId, (Stamp, NodeId)>,
    /// Data that a restore or a move within its node has replaced, with the stamp of its successor.
    replaced: BTreeMap<(VolumeId, Stamp), Stamp>,
    /// True if `mill recover` has dropped committed changes of volumes, after which no promise holds.
    has_lost_history: bool,
}

#[derive(Debug)]
pub(crate) struct StoredBackup {
    pub(crate) volumes: BTreeMap<VolumeId, Content>,
    /// The data when the backup began.
    pub(crate) at_least: BTreeMap<VolumeId, Content>,
}

/// A persistent volume as a container has mounted it.
#[derive(Debug, Clone)]
pub(crate) struct Binding {
    pub(crate) id: VolumeId,
    node: NodeId,
    stamp: Stamp,
    mount: VolumeMount,
    /// `None` for a volume on the machine's disk, and for a cloud volume that wasn't mounted.
    pub(crate) device: Option<Device>,
}

impl World {
    /// Returns this machine's files of a volume. `None` if they are on a device that it doesn't have.
    pub(crate) fn files(&mut self, id: &VolumeId) -> Option<&mut VolumeFiles> {
        match self.here.disk_mounts.get(id) {
            Some(mount) => self.volumes.cloud.through(mount.device.as_ref()?).map(|volume| &mut volume.files),
            None => Some(self.here.volumes.entry(id.clone()).or_default()),
        }
    }

    /// Returns the files among which a new copy is made. `None` if that takes a device that this machine doesn't have.
    pub(crate) fn files_for(&mut self, id: &VolumeId, copy: NewCopy) -> Option<&mut VolumeFiles> {
        let lacks_device = copy.is_cloud && !self.here.disk_mounts.contains_key(id);
        self.files(id).filter(|_| !lacks_device)
    }

    /// Returns true if the volumes of an alloc are ready, as its actor checks before a start.
    pub(crate) fn has_disks_for(&self, assignment: &Assignment) -> bool {
        let cluster = self.here.daemon.as_ref().map(|daemon| &daemon.raft.cluster);
        let is_live =
            cluster.and_then(|it| it.allocs.get(&assignment.alloc)).is_some_and(|alloc| alloc.is_live());
        let is_ready =
            |id: &VolumeId| self.here.disk_mounts.get(id).is_some_and(|mount| mount.epoch.is_some());
        let bindings = self.bindings(assignment);
        cluster.is_some_and(|cluster| are_created(cluster, assignment))
            && bindings.iter().all(|it| !it.mount.cloud || is_live && is_ready(&it.id))
            && !bindings.iter().any(|it| self.awaits_mirror(&it.id, it.stamp))
    }

    /// Mounts the persistent volumes of an alloc. Returns false if data is missing, a device fails, or another node has had it since.
    pub(crate) fn mount_volumes(&mut self, assignment: &Assignment) -> SimResult<bool> {
        if self.volumes.skipped != Some(SkippedStep::DataCheck) && self.lacks_data_for(assignment) {
            return Ok(false);
        }
        for Binding { id, stamp, device, .. } in self.bindings(assignment) {
            let epoch = self.here.disk_mounts.get(&id).and_then(|mount| mount.epoch);
            let is_fenced = device
                .and_then(|it| self.volumes.cloud.through(&it))
                .is_some_and(|it| Some(it.epoch) > epoch);
            let Some(files) = self.files(&id).filter(|_| !is_fenced) else { return Ok(false) };
            files.mount(stamp);
            *self.here.writer_starts.entry(id).or_default() += 1;
        }
        self.judge_data().map(|()| true)
    }

    pub(crate) fn bindings(&self, assignment: &Assignment) -> Vec<Binding> {
        let bind = |mount: &VolumeMount| {
            let id = VolumeId::new(&assignment.workload.project, &mount.name);
            let device =
                self.here.disk_mounts.get(&id).and_then(|it| it.device.clone()).filter(|_| mount.cloud);
            let stamp = assignment.stamps.get(&mount.name).copied();
            Binding { id, node: self.here.id, stamp, mount: mount.clone(), device }
        };
        assignment.container.persistent_volumes().map(bind).collect()
    }

    /// Has each container write once.
    pub(super) fn all_write(&mut self) -> SimResult {
        if self.wild || self.operator.is_some() {
            let next = self.dice.between(50, 800);
            self.at(next, Event::Write);
        }
        let writers = self.containers().filter(|(_, _, container)| !container.bindings.is_empty());
        for (node, name) in writers.map(|(node, name, _)| (node, name.clone())).collect::<Vec<_>>() {
            self.visit(node);
            self.container_writes(&name)?;
        }
        Ok(())
    }

    /// Has a container change all its volumes at one instant. It must find what was written last.
    pub(crate) fn container_writes(&mut self, name: &Name) -> SimResult {
        let container = self.here.runtime.containers.get(name).filter(|it| it.is_running() && !it.is_paused);
        let container = container.filter(|it| !it.bindings.iter().any(|it| self.is_held_back(it)));
        let bindings: Vec<Binding> =
            container.into_iter().flat_map(|it| self.writable(it)).cloned().collect();
        let is_judged = self.is_member(self.here.id) && !self.volumes.has_lost_history;
        for Binding { id, stamp, .. } in bindings.clone() {
            let expected = self.volumes.expected.get(&(id.clone(), stamp)).copied().unwrap_or_default();
            let found = self.content_through_device(&id).or_else(|| self.files(&id)?.content(stamp));
            if is_judged && found != Some(expected) {
                return broken(format!("P14: {name:?} finds {found:?} in {id} instead of {expected:?}"));
            }
            if is_judged && self.volumes.current.get(&id) != Some(&(stamp, self.here.id)) {
                return broken(format!(
                    "P7: {name:?} writes to a copy of {id} that isn't the volume any more"
                ));
            }
        }
        let content = Content::Written(self.number());
        for Binding { id, stamp, .. } in bindings {
            if !self.write_through_device(&id, content) {
                self.files(&id).into_iter().for_each(|files| files.write(stamp, content));
            }
            self.judge_write(&id)?;
            self.volumes.expected.insert((id, stamp), content);
            self.tally.writes += 1;
        }
        Ok(())
    }

    /// A container starts with persistent volumes. No other one can write to them, unless both share them on one machine.
    pub(crate) fn judge_writers_of(&mut self, name: &Name) -> SimResult {
        let container = self.here.runtime.containers.get(name).filter(|it| !it.bindings.is_empty());
        let Some(container) = container.filter(|_| !self.volumes.has_lost_history) else { return Ok(()) };
        let clashes = |node: NodeId, other: &Container| {
            let mut pairs =
                self.writable(container).flat_map(|own| self.writable(other).map(move |its| (own, its)));
            // A person has given up the data of a removed node.
            let are_members = self.is_member(node) && self.is_member(self.here.id);
            pairs.any(|(own, its)| {
                let is_shared = node == self.here.id && own.mount.shared && its.mount.shared;
                own.id == its.id && !is_shared && (are_members || own.stamp == its.stamp)
            })
        };
        let mut others =
            self.containers().filter(|(_, other, container)| *other != name && container.is_running());
        if let Some((node, other, _)) = others.find(|(node, _, container)| clashes(*node, container)) {
            return broken(format!("P7: {name:?} starts with a volume that {other:?} writes to on {node}"));
        }
        drop(others);
        self.tally.writers += 1;
        Ok(())
    }

    /// Learns from a new state which data each volume must have now.
    pub(crate) fn follow_volumes(&mut self, cluster: &Cluster) -> SimResult {
        for (id, volume) in &cluster.volumes {
            // A restore creates a volume that was deleted before it began.
            if volume.copied_at.is_some() && !self.volumes.current.contains_key(id) {
                self.follow_transfer(cluster, (id.clone(), None), volume);
            }
        }
        let now = cluster.volumes.iter().map(|(id, volume)| (id.clone(), (volume.stamp(), volume.node)));
        for (id, (stamp, node)) in std::mem::replace(&mut self.volumes.current, now.collect()) {
            let Some(volume) = cluster.volumes.get(&id) else { continue };
            if volume.stamp() != stamp {
                self.follow_transfer(cluster, (id, stamp), volume);
            } else if volume.node != node && volume.is_cloud() {
                self.tally.cloud_moves += 1;
                self.judge_handover(&id, node)?;
            } else if volume.node != node && cluster.mirror_of(&id).is_some() {
                self.follow_promotion(cluster, &id, volume)?;
            } else if volume.node != node {
                self.tally.adoptions += 1;
            }
        }
        if self.volumes.has_lost_history { Ok(()) } else { self.follow_standbys(cluster) }
    }

    /// Each volume has all that was written to it.
    pub(crate) fn judge_data(&self) -> SimResult {
        let Some((_, cluster)) = self.truth.as_ref().filter(|_| !self.volumes.has_lost_history) else {
            return Ok(());
        };
        for (id, volume) in cluster.volumes.iter().filter(|(_, volume)| !volume.is_deleted) {
            let expected =
                self.volumes.expected.get(&(id.clone(), volume.stamp())).copied().unwrap_or_default();
            let files = match (&volume.disk, self.machine(volume.node)) {
                (Some(disk), _) => {
                    disk.block.as_ref().and_then(|it| self.volumes.cloud.volume(&it.id)).map(|it| &it.files)
                }
                (None, Some(machine)) => machine.volumes.get(id),
                (None, None) => continue,
            };
            let found = files
                .and_then(|it| it.content(volume.stamp()).or(it.detached_content(volume.stamp())))
                .unwrap_or_default();
            if found != expected && self.content_on_secondary(cluster, id) != Some(expected) {
                return broken(format!(
                    "P14: {id} has {found:?} on {} instead of {expected:?}",
                    volume.node_name
                ));
            }
        }
        self.judge_standbys(cluster)
    }

    /// Former data is deleted. That which a restore has just replaced must be kept.
    pub(crate) fn judge_discard(&self, id: &VolumeId, stamp: Stamp) -> SimResult {
        if self.volumes.diverged.contains(&(id.clone(), stamp)) {
            return broken(format!("P14: the data of {id} from before a failover is deleted"));
        }
        let successor = self.volumes.replaced.get(&(id.clone(), stamp));
        let current = self.volumes.current.get(id);
        if successor.is_some_and(|successor| current == Some(&(*successor, self.here.id))) {
            return broken(format!("P14: the data that a restore of {id} has replaced is deleted"));
        }
        Ok(())
    }

    /// A backup is reported as done.
    pub(crate) fn judge_backup(&mut self, id: &VolumeId, backup: &str) -> SimResult {
        self.tally.backups += 1;
        let stored = self.volumes.backups.get(backup);
        let saved = stored.and_then(|it| it.volumes.get(id));
        if saved.is_none() || saved < stored.and_then(|it| it.at_least.get(id)) {
            return broken(format!("P15: a backup of {id} is reported as done, and has {saved:?}"));
        }
        Ok(())
    }

    /// `mill recover` continues from a state that may be old.
    pub(super) fn note_recovery(&mut self, known: &Cluster) {
        let differs = |(_, truth): &(u64, Cluster)| {
            truth.volumes != known.volumes || truth.transfers != known.transfers
        };
        self.volumes.has_lost_history = self.truth.as_ref().is_some_and(differs);
    }

    /// Returns a volume whose data can't return, because `mill recover` has dropped the entry that moved or replaced it.
    pub(crate) fn lost_volume(&self, cluster: &Cluster) -> Option<VolumeId> {
        let (id, _) = cluster.volumes.iter().find(|(_, volume)| volume.is_missing())?;
        self.volumes.has_lost_history.then(|| id.clone())
    }

    /// Returns unfinished work on the volumes of machines that are up.
    pub(super) fn unfinished_volume_work(
        &self,
        cluster: &Cluster,
        down: &BTreeSet<NodeId>,
    ) -> Option<String> {
        if !down.is_empty() || self.volumes.has_lost_history {
            return None;
        }
        if let Some(transfer) = cluster.active_transfers().next() {
            return Some(format!("{transfer:?} doesn't end"));
        }
        let has_node = |volume: &Volume| cluster.nodes.contains_key(&volume.node);
        let is_busy = |it: &Volume| it.is_deleted || !it.is_in_place() || it.backups.requested_at.is_some();
        if let Some((id, volume)) = cluster.volumes.iter().find(|(_, it)| has_node(it) && is_busy(it)) {
            return Some(format!("{id} doesn't come to rest: {volume:?}"));
        }
        let awaits_sync = |it: &Volume| {
            has_node(it) && it.standby.as_ref().is_some_and(|it| it.synced.is_none() && it.failure.is_none())
        };
        if let Some((id, _)) = cluster.volumes.iter().find(|(_, volume)| awaits_sync(volume)) {
            return Some(format!("{id} has no sync, and no reason for that"));
        }
        if let Some(leftover) = cluster.leftovers.iter().next() {
            return Some(format!("{leftover:?} isn't removed"));
        }
        self.machines().find_map(|machine| leftover_of(machine, cluster))
    }

    fn follow_transfer(&mut self, cluster: &Cluster, former: (VolumeId, Stamp), volume: &Volume) {
        let VolumeWorld { expected, backups, replaced, diverged, standby_contents, uploads, .. } =
            &mut self.volumes;
        let id = former.0.clone();
        // All transfers that use one standby copy have its stamp, and a request that was delayed has an earlier id.
        let mut done = cluster.transfers.values().filter(|it| matches!(it.state, TransferState::Done { .. }));
        let transfer = done.rfind(|it| it.has(&id) && Some(it.stamp()) == volume.copied_at);
        let content = match transfer.map(|transfer| &transfer.kind) {
            Some(TransferKind::Move { .. }) => {
                if transfer.is_some_and(|it| !it.changes_node()) {
                    replaced.insert(former.clone(), volume.stamp());
                }
                self.tally.standby_moves += u64::from(transfer.is_some_and(|it| it.standby.is_some()));
                expected.get(&former).copied()
            }
            Some(TransferKind::Failover { .. }) => {
                diverged.insert(former);
                standby_contents.get(&id).copied()
            }
            Some(TransferKind::Restore { backup }) => {
                replaced.insert(former, volume.stamp());
                backups.get(backup).and_then(|backup| backup.volumes.get(&id)).copied()
            }
            Some(TransferKind::Import) => {
                replaced.insert(former, volume.stamp());
                volume.stamp().and_then(|stamp| uploads.get(&stamp)).copied()
            }
            _ => None,
        };
        expected.extend(content.map(|content| ((id, volume.stamp()), content)));
    }

    fn judge_handover(&self, id: &VolumeId, former: NodeId) -> SimResult {
        let running = self.machine(former).into_iter().flat_map(|machine| machine.runtime.running());
        for (name, container) in running {
            if self.writable(container).any(|binding| binding.id == *id) {
                return broken(format!("P7: {id} has left {former}, where {name:?} can still write to it"));
            }
        }
        Ok(())
    }

    /// Returns true if a container has lost its cloud volumes, or its volumes have failed over. It may run until its node hears of that.
    pub(super) fn is_fenced(&self, container: &Container) -> bool {
        container.bindings.iter().any(|it| it.mount.cloud || self.is_diverged(it) || self.is_held_back(it))
            && self.writable(container).next().is_none()
    }

    /// Returns true if a mirror lets no write through.
    pub(super) fn is_held_back(&self, binding: &Binding) -> bool {
        !self.acknowledges_writes(binding.node, &binding.id)
    }

    fn is_diverged(&self, binding: &Binding) -> bool {
        self.volumes.diverged.contains(&(binding.id.clone(), binding.stamp))
    }

    fn writable<'a>(&'a self, container: &'a Container) -> impl Iterator<Item = &'a Binding> {
        let is_attached =
            |it: &Binding| it.device.as_ref().is_some_and(|device| self.volumes.cloud.is_attached(device));
        container.bindings.iter().filter(move |it| {
            !it.mount.read_only
                && !self.is_diverged(it)
                && !self.is_held_back(it)
                && (!it.mount.cloud || is_attached(it))
        })
    }

    fn is_member(&self, node: NodeId) -> bool {
        self.truth.as_ref().is_some_and(|(_, cluster)| !cluster.was_removed(node))
    }
}

/// Returns something that a machine should have cleaned up.
fn leftover_of(machine: &Machine, cluster: &Cluster) -> Option<String> {
    let is_foreign = |id: &&VolumeId| cluster.disk(id).is_none_or(|(volume, _)| volume.node != machine.id);
    if let Some(id) = machine.disk_mounts.keys().find(is_foreign) {
        return Some(format!("{id} is still mounted on {}", machine.id));
    }
    if let Some((name, _)) = machine.runtime.containers.iter().find(|(_, container)| container.is_paused) {
        return Some(format!("{name:?} is still paused"));
    }
    let standby = |id| cluster.standby(id).filter(|it| it.node == machine.id).map(|it| it.stamp);
    let stamps = |id| [cluster.volumes.get(id).and_then(Volume::stamp), standby(id)];
    // The cluster forgets the copies of a node that it removes.
    let (id, files) = machine
        .volumes
        .iter()
        .find(|(id, files)| files.has_other_copies(&stamps(*id)) && !machine.has_rejoined)?;
    Some(format!("a copy of {id} is left on {}: {files:?}", machine.id))
}
