//! Machines. Whatever happens, happens on one of them: that one is on stage, the others wait.

use std::collections::{BTreeMap, BTreeSet};

use mill_drivers_storage::disk::FakeDisk;
use mill_model::{AllocId, Bytes, NodeId, Timestamp, VolumeId};

use super::faults::Rot;
use super::outages::Stall;
use super::{Event, World};
use crate::daemon::Daemon;
use crate::environment::drbd::MarkedImage;
use crate::environment::storage::{DiskMount, Stamp, VolumeFiles};
use crate::environment::{Container, FakeRecord, Name, Runtime, Space};
use crate::rng::SeededRng;

/// The machine that makes the cluster.
pub(crate) const FIRST: NodeId = NodeId(1);

/// One machine: a disk, a runtime, and a daemon that comes and goes.
pub(crate) struct Machine {
    pub(crate) id: NodeId,
    /// Milliseconds by which its wall clock is off.
    pub(crate) skew: i64,
    pub(crate) disk: FakeDisk,
    /// An earlier state of the disk, to which it may be reverted.
    pub(crate) snapshot: Option<FakeDisk>,
    pub(crate) records: BTreeMap<AllocId, FakeRecord>,
    pub(crate) space: Space,
    pub(crate) volumes: BTreeMap<VolumeId, VolumeFiles>,
    pub(crate) disk_mounts: BTreeMap<VolumeId, DiskMount>,
    pub(crate) marked: BTreeMap<VolumeId, MarkedImage>,
    pub(crate) image_sizes: BTreeMap<(VolumeId, Stamp), Bytes>,
    /// True if no image can be created or enlarged for a mirror.
    pub(crate) is_volume_disk_full: bool,
    /// The containers that were started with each volume.
    pub(crate) writer_starts: BTreeMap<VolumeId, u64>,
    /// True if it was another node before.
    pub(crate) has_rejoined: bool,
    pub(crate) runtime: Runtime,
    pub(crate) daemon: Option<Daemon>,
    /// Counts its daemons.
    pub(crate) life: u64,
    /// Steps until the daemon dies.
    pub(crate) fuse: Option<u64>,
    /// The bit of the log that is wrong on the disk.
    pub(crate) rot: Option<Rot>,
    /// Since when no daemon runs on it.
    pub(crate) dead_since: Option<Timestamp>,
    pub(crate) stall: Option<Stall>,
    /// True from a power loss until the next boot.
    pub(crate) is_off: bool,
}

impl Machine {
    pub(super) fn new(id: NodeId, dice: &mut SeededRng) -> Self {
        Self {
            id,
            skew: 0,
            disk: FakeDisk::new(dice.draw()),
            snapshot: None,
            records: BTreeMap::new(),
            space: Space::default(),
            volumes: BTreeMap::new(),
            disk_mounts: BTreeMap::new(),
            marked: BTreeMap::new(),
            image_sizes: BTreeMap::new(),
            is_volume_disk_full: false,
            writer_starts: BTreeMap::new(),
            has_rejoined: false,
            runtime: Runtime::default(),
            daemon: None,
            life: 0,
            fuse: None,
            rot: None,
            dead_since: None,
            stall: None,
            is_off: false,
        }
    }

    fn has_mail(&self) -> bool {
        self.stall.is_none() && self.daemon.as_ref().is_some_and(Daemon::has_mail)
    }
}

impl World {
    /// Has the next thing happen on this machine.
    pub(crate) fn visit(&mut self, node: NodeId) {
        if let Some(machine) = self.others.remove(&node) {
            let left = std::mem::replace(&mut self.here, machine);
            self.others.insert(left.id, left);
        }
    }

    /// Does this on each machine.
    pub(crate) fn on_each(&mut self, mut act: impl FnMut(&mut Self)) {
        for node in self.nodes() {
            self.visit(node);
            act(self);
        }
    }

    pub(crate) fn machine(&self, node: NodeId) -> Option<&Machine> {
        if self.here.id == node { Some(&self.here) } else { self.others.get(&node) }
    }

    pub(crate) fn machines(&self) -> impl Iterator<Item = &Machine> {
        self.others.values().chain([&self.here])
    }

    /// In their order.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.machines().map(|machine| machine.id).collect();
        nodes.sort_unstable();
        nodes
    }

    pub(crate) const fn is_cluster(&self) -> bool {
        self.born > 1
    }

    /// Resets the current machine, which belongs to no cluster any more. It often joins again as another node. Of its
    /// earlier state only the running containers and the volumes are left.
    pub(crate) fn starts_anew(&mut self) {
        self.tally.left += 1;
        self.abandon(|_| true, false);
        let (gone, first) = (self.here.id, self.others.keys().next().copied());
        let Some(stays) = first else { return };
        self.visit(stays);
        let machine = self.others.remove(&gone);
        self.wires.forget(gone);
        if let Some(Machine { runtime, volumes, .. }) = machine.filter(|_| self.dice.percent(70)) {
            self.born += 1;
            let id = NodeId(self.born);
            let machine =
                Machine { runtime, volumes, has_rejoined: true, ..Machine::new(id, &mut self.dice) };
            self.others.insert(id, machine);
            let pause = self.dice.below(20_000);
            self.at_on(id, pause, Event::Boot);
        }
    }

    /// Goes to any machine, if there are several.
    pub(crate) fn visit_any(&mut self) {
        if self.is_cluster() {
            let nodes = self.nodes();
            let node = nodes.get(self.dice.index(nodes.len())).copied();
            self.visit(node.unwrap_or(FIRST));
        }
    }

    /// Goes to a machine with unread letters; false: there is none.
    pub(super) fn visit_mail(&mut self) -> bool {
        if !self.is_cluster() {
            return self.here.has_mail();
        }
        let full: Vec<NodeId> = self
            .nodes()
            .into_iter()
            .filter(|node| self.machine(*node).is_some_and(Machine::has_mail))
            .collect();
        if full.is_empty() {
            return false;
        }
        let turn = self.dice.index(full.len());
        self.visit(full.get(turn).copied().unwrap_or(FIRST));
        true
    }

    /// Since when the machine on stage has heard nothing of another.
    pub(crate) fn silent_since(&self, node: NodeId) -> Option<Timestamp> {
        let other = self.machine(node).filter(|_| node != self.here.id)?;
        let cut = self.wires.cut_since(self.here.id, node);
        let stalled = other.stall.as_ref().map(|stall| stall.since);
        [other.dead_since, stalled, cut].into_iter().flatten().min()
    }

    /// Returns the time since which no node reachable from here has heard the given node. Such a node counts as down.
    pub(crate) fn down_since(&self, node: NodeId) -> Option<Timestamp> {
        let since = self.silent_since(node)?;
        let lives = |node: &NodeId| {
            self.machine(*node).is_some_and(|machine| machine.dead_since.is_none() && machine.stall.is_none())
        };
        let (mut reached, mut next) = (BTreeSet::new(), vec![self.here.id]);
        while let Some(one) = next.pop() {
            if reached.insert(one) {
                let hears = |other: &NodeId| lives(other) && self.wires.cut_since(one, *other).is_none();
                next.extend(self.nodes().into_iter().filter(hears));
            }
        }
        (!reached.contains(&node)).then_some(since)
    }

    /// All containers, with the machine that each is on.
    pub(crate) fn containers(&self) -> impl Iterator<Item = (NodeId, &Name, &Container)> {
        self.machines().flat_map(|machine| {
            machine.runtime.containers.iter().map(|(name, container)| (machine.id, name, container))
        })
    }
}
