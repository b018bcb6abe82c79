//! Runs the kernel's part of mirrors on the simulated machines: connections, copies and writes.
//!
//! [`Replica`] is the model that the model checker uses. It knows whether an image has every write. This module adds time, the
//! network, sizes, and the [`Content`] that the checks of the data read.

use mill_model::mirror::{DiskState, Link};
use mill_model::{Bytes, NodeId, Timestamp, VolumeId};
use mill_volume::drbd_model::{self, Replica};

use super::storage::{Content, Stamp};
use crate::world::log::note;
use crate::world::{Event, World};

/// Time between two steps of the devices.
const TICK_MS: u64 = 200;

/// The chance in each step that a device notices its silent peer. That takes 3 s on average.
const NOTICE_PERCENT: u64 = 7;

/// An image that is marked as one copy of a mirror.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MarkedImage {
    pub(crate) stamp: Stamp,
    pub(crate) replica: Replica,
    /// The node to which the device connects.
    pub(crate) peer: Option<NodeId>,
    /// The size of the device.
    pub(crate) capacity: Bytes,
    /// True if it was just created for a new volume, so that its first copy is short.
    pub(crate) is_empty: bool,
    /// True once it has had all of the volume's data.
    pub(crate) has_been_complete: bool,
    /// The end of the copy that this image receives.
    copied_at: Timestamp,
}

impl MarkedImage {
    pub(crate) fn new(stamp: Stamp, has_data: bool) -> Self {
        Self {
            stamp,
            replica: Replica::new(has_data),
            peer: None,
            capacity: Bytes(0),
            is_empty: false,
            has_been_complete: has_data,
            copied_at: Timestamp::default(),
        }
    }
}

impl World {
    /// Lets all devices notice lost peers, connect, and end their copies.
    pub(crate) fn step_devices(&mut self) {
        self.at(TICK_MS, Event::Devices);
        self.on_each(|world| {
            for id in world.here.marked.keys().cloned().collect::<Vec<_>>() {
                world.step_device(&id);
            }
        });
    }

    /// Returns false if a write to this node's copy would wait or fail. True for a volume without a mirror.
    pub(crate) fn acknowledges_writes(&self, node: NodeId, id: &VolumeId) -> bool {
        let Some(own) = self.image_on(node, id) else { return true };
        let peer = self.peer_image(node, id).map_or(Replica::new(false), |(_, image)| image.replica);
        own.replica.can_write(&peer)
    }

    /// Returns the data that a container on this machine reads. A device without a disk reads from its peer.
    pub(crate) fn content_through_device(&self, id: &VolumeId) -> Option<Content> {
        let own = self.here.marked.get(id).filter(|it| it.replica.has_disk(DiskState::Failed))?;
        self.machine(own.peer?)?.volumes.get(id)?.content(own.stamp)
    }

    /// Sends a write through this machine's device. Returns false if the volume has no mirror.
    pub(crate) fn write_through_device(&mut self, id: &VolumeId, content: Content) -> bool {
        let here = self.here.id;
        let Some(mut own) = self.here.marked.get(id).copied() else { return false };
        let mut peer = self.peer_image(here, id).filter(|_| own.replica.is_connected());
        match &mut peer {
            Some((_, image)) => own.replica.write(&mut image.replica),
            None => own.replica.write(&mut Replica::new(false)),
        };

        for node in self.nodes() {
            self.visit(node);
            match peer {
                _ if node == here => self.put_image(id, own, content),
                Some((other, image)) if other == node => self.put_image(id, image, content),
                _ => self.here.marked.get_mut(id).into_iter().for_each(|it| it.replica.miss_write()),
            }
        }
        self.visit(here);
        true
    }

    /// Removes this machine's devices, as a boot does. A secondary loses the writes in its cache.
    pub(crate) fn lose_devices(&mut self) {
        for (id, image) in &mut self.here.marked {
            let had_all = image.replica.has_all;
            image.replica.lose_cache();
            if let Some(files) = self.here.volumes.get_mut(id).filter(|_| had_all && !image.replica.has_all)
                && let Some(Content::Written(last)) = files.content(image.stamp)
            {
                files.write(image.stamp, Content::Written(last - 1));
            }
        }
    }

    /// Returns the image at the other end of a node's device, if packets get there.
    pub(crate) fn peer_image(&self, node: NodeId, id: &VolumeId) -> Option<(NodeId, MarkedImage)> {
        let own = self.image_on(node, id)?;
        let peer = own.peer.filter(|peer| self.reaches(node, *peer))?;
        let image = self.image_on(peer, id).filter(|it| it.peer == Some(node) && it.stamp == own.stamp)?;
        Some((peer, *image))
    }

    fn step_device(&mut self, id: &VolumeId) {
        let here = self.here.id;
        let Some(mut own) = self.here.marked.get(id).copied() else { return };
        let peer = self.peer_image(here, id);
        if own.replica.is_connected() && !peer.is_some_and(|(_, image)| image.replica.is_connected()) {
            // A peer that closes its socket is noticed at once.
            if own.peer.is_some_and(|peer| self.reaches(here, peer)) || self.dice.percent(NOTICE_PERCENT) {
                note!(self, "the device of {id} loses its peer");
                own.replica.lose_link(Link::Waiting);
                self.here.marked.insert(id.clone(), own);
            }
            return;
        }
        let Some((node, mut other)) = peer else { return };

        let source = self.here.volumes.get(id).and_then(|files| files.content(own.stamp));
        let received = self.connect_or_copy(&mut own, &mut other, source.unwrap_or(Content::Torn));
        let mut replicas = [own.replica, other.replica];
        drbd_model::exchange_states(&mut replicas);
        [own.replica, other.replica] = replicas;

        self.here.marked.insert(id.clone(), own);
        self.visit(node);
        self.here.marked.insert(id.clone(), other);
        if let Some(content) = received {
            note!(self, "the copy of {id} has {content:?}");
            self.here.volumes.entry(id.clone()).or_default().write(other.stamp, content);
        }
        if received == Some(Content::Torn) {
            for third in self.nodes().into_iter().filter(|third| ![here, node].contains(third)) {
                self.visit(third);
                self.here.marked.get_mut(id).into_iter().for_each(|image| image.replica.miss_copy());
            }
        }
        self.visit(here);
    }

    /// Returns the target's new content if a copy begins or ends.
    fn connect_or_copy(
        &mut self,
        source: &mut MarkedImage,
        target: &mut MarkedImage,
        content: Content,
    ) -> Option<Content> {
        let are_waiting = source.replica.link() == Link::Waiting && target.replica.link() == Link::Waiting;
        if are_waiting
            && (source.replica.is_primary() || !target.replica.is_primary())
            && self.dice.percent(40)
        {
            let compares_all = !target.is_empty && target.replica.device.is_some_and(|device| device.is_new);
            if !drbd_model::handshake(&mut source.replica, &mut target.replica) {
                return None;
            }
            target.replica.miss_write();
            target.copied_at =
                Timestamp(self.now.0 + self.dice.below(if compares_all { 15_000 } else { 600 }));
            return Some(Content::Torn);
        }

        let is_copying = source.replica.is_connected()
            && source.replica.has_disk(DiskState::Complete)
            && target.replica.has_disk(DiskState::Incomplete);
        if !is_copying || self.now < target.copied_at {
            return None;
        }
        drbd_model::finish_copy(&mut source.replica, &mut target.replica);
        target.has_been_complete = true;
        Some(if target.replica.has_all { content } else { Content::Torn })
    }

    fn put_image(&mut self, id: &VolumeId, image: MarkedImage, content: Content) {
        self.here.marked.insert(id.clone(), image);
        if image.replica.has_all {
            self.here.volumes.entry(id.clone()).or_default().write(image.stamp, content);
        }
    }

    fn image_on(&self, node: NodeId, id: &VolumeId) -> Option<&MarkedImage> {
        self.machine(node)?.marked.get(id)
    }

    fn reaches(&self, node: NodeId, peer: NodeId) -> bool {
        self.machine(peer).is_some_and(|machine| !machine.is_off)
            && self.wires.cut_since(node, peer).is_none()
    }
}
