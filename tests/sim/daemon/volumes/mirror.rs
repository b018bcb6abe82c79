//! Executes operations on a machine's copies of mirrored volumes, by the rules of the real driver.

use std::collections::BTreeMap;

use mill_alloc::Exit;
use mill_model::mirror::{CopyFiles, CopyState, Link, MirrorConnection, MirrorCopy, MirrorEpoch};
use mill_model::{Bytes, VolumeId};
use mill_volume::{MirrorOperation, OperationError, OperationResult, Reply, VolumeUse};

use crate::environment::Name;
use crate::environment::drbd::MarkedImage;
use crate::environment::storage::{Content, Stamp, Usage};
use crate::world::World;

type ChangeResult = Result<(), OperationError>;

impl World {
    pub(super) fn change_mirror(&mut self, operation: &MirrorOperation) -> OperationResult {
        match operation {
            MirrorOperation::Inspect(copies) => {
                return Ok(Reply::Copies(copies.iter().map(|copy| self.inspect_copy(copy)).collect()));
            }
            MirrorOperation::Measure(ids) => {
                return Ok(Reply::Uses(ids.iter().filter_map(|id| self.measure(id)).collect()));
            }
            MirrorOperation::MeasureRoom => {
                return Ok(Reply::Room(self.here.is_volume_disk_full.then_some(Bytes(0))));
            }
            MirrorOperation::Close(copies, epoch) => copies.iter().for_each(|it| self.close_copy(it, *epoch)),
            MirrorOperation::Serve(copies) => copies.iter().for_each(|copy| self.serve_copy(copy)),
            MirrorOperation::Connect(copies, connection) => {
                copies.iter().try_for_each(|copy| self.connect_copy(copy, *connection))?;
            }
            MirrorOperation::Receive(copies, connection) => {
                copies.iter().try_for_each(|copy| self.receive_copy(copy, *connection))?;
            }
            MirrorOperation::Compare(..) => {}
            MirrorOperation::Reserve(copy) => _ = self.enlarge_image(copy)?,
            MirrorOperation::Resize(copy) => self.resize_devices(copy)?,
            MirrorOperation::Expand(id) => self.expand_file_system(id),
            MirrorOperation::Release(ids) => ids.iter().for_each(|id| self.release_copy(id)),
            MirrorOperation::Stop(ids) => ids.iter().for_each(|id| self.stop_copy(id)),
            MirrorOperation::Dissolve(id) => _ = self.here.marked.remove(id),
        }
        Ok(Reply::Done)
    }

    pub(super) fn marked_copies(&self) -> BTreeMap<VolumeId, Stamp> {
        self.here.marked.iter().map(|(id, image)| (id.clone(), image.stamp)).collect()
    }

    /// Returns true if the data with this stamp can't be mounted until the mirror has done its next step.
    pub(crate) fn awaits_mirror(&self, id: &VolumeId, stamp: Stamp) -> bool {
        self.here.marked.get(id).is_some_and(|image| match image.replica.state() {
            Some(state) => image.stamp != stamp || !state.is_primary || state.is_frozen,
            None => image.stamp == stamp,
        })
    }

    /// Does what `mill halt` does after the containers have ended.
    pub(crate) fn stop_mirrors(&mut self) {
        for id in self.marked_copies().keys() {
            let before = self.here.marked.get(id).map(|image| image.replica);
            self.stop_copy(id);
            if let Some((image, before)) = self.here.marked.get_mut(id).zip(before) {
                image.replica = before;
                image.replica.shut_down();
            }
        }
    }

    fn inspect_copy(&mut self, copy: &MirrorCopy) -> CopyState {
        let size = self.image_size(&copy.volume, copy.stamp);
        let image = self.here.marked.get(&copy.volume);
        let own = image.filter(|image| image.stamp == copy.stamp).map(|image| image.replica);
        let files = CopyFiles {
            size,
            epoch: own.map_or_else(MirrorEpoch::default, |replica| replica.epoch),
            is_ahead: own.is_some_and(|replica| replica.is_ahead),
            is_clean: own.is_some_and(|replica| replica.is_clean),
            has_too_small_blocks: false,
        };
        CopyState {
            files: Some(files),
            device: image.and_then(|it| it.replica.state()),
            remaining: Bytes(0),
            waiting_io: None,
            received: Bytes(0),
        }
    }

    fn measure(&mut self, id: &VolumeId) -> Option<VolumeUse> {
        let stamp = self.truth.as_ref()?.1.volumes.get(id)?.stamp();
        self.image_size(id, stamp)?;
        let usage = self.volumes.usage.get(&(id.clone(), stamp))?;
        Some(VolumeUse {
            volume: id.clone(),
            size: Some(usage.size),
            used: usage.used,
            free: Some(Bytes(usage.size.0.saturating_sub(usage.used.0))),
            inodes_percent: 0,
            room: self.here.is_volume_disk_full.then_some(Bytes(0)),
        })
    }

    fn close_copy(&mut self, copy: &MirrorCopy, epoch: Option<MirrorEpoch>) {
        if let Some(image) = self.here.marked.get_mut(&copy.volume) {
            image.replica.lose_link(Link::Closed);
            image.replica.flush();
        }
        if let Some(epoch) = epoch.filter(|_| self.image_size(&copy.volume, copy.stamp).is_some()) {
            self.here.volumes.entry(copy.volume.clone()).or_default().open(copy.stamp);
            self.mark(copy, true).replica.mark(epoch);
        }
    }

    fn serve_copy(&mut self, copy: &MirrorCopy) {
        // A volume that doesn't fit keeps its size.
        let _ = self.enlarge_image(copy);
        let size = self.image_size(&copy.volume, copy.stamp).unwrap_or_default();
        let image = self.mark(copy, true);
        if image.capacity < size {
            image.replica.device = None;
        }
        image.replica.serve();
        image.capacity = size;
        self.expand_file_system(&copy.volume);
    }

    fn resize_devices(&mut self, copy: &MirrorCopy) -> ChangeResult {
        let id = &copy.volume;
        self.enlarge_image(copy)?;
        let here = self.here.id;
        let peer = self.peer_image(here, id).filter(|(_, image)| image.replica.is_connected());
        let (peer, _) = peer.ok_or_else(|| OperationError::failed("the device isn't connected"))?;

        self.visit(peer);
        let size = self.image_size(id, copy.stamp).unwrap_or_default().min(copy.size);
        for node in [peer, here] {
            self.visit(node);
            self.here.marked.entry(id.clone()).and_modify(|image| image.capacity = size);
        }
        Ok(())
    }

    fn expand_file_system(&mut self, id: &VolumeId) {
        if let Some(image) = self.here.marked.get(id).filter(|image| image.replica.is_primary()) {
            self.volumes
                .usage
                .entry((id.clone(), image.stamp))
                .and_modify(|usage| usage.size = image.capacity);
        }
    }

    fn connect_copy(&mut self, copy: &MirrorCopy, connection: MirrorConnection) -> ChangeResult {
        let nodes = self.truth.iter().flat_map(|(_, cluster)| cluster.nodes.values());
        let peer =
            nodes.filter(|node| node.address() == connection.peer_address).map(|node| node.facts.id).next();
        let image = self.here.marked.get_mut(&copy.volume).filter(|image| image.replica.device.is_some());
        let image = image.ok_or_else(|| OperationError::failed("the copy has no device"))?;
        if image.replica.epoch < connection.epoch {
            image.replica.connect(connection.epoch);
            image.peer = peer;
        }
        Ok(())
    }

    fn receive_copy(&mut self, copy: &MirrorCopy, connection: MirrorConnection) -> ChangeResult {
        let id = &copy.volume;
        let is_created = self.here.marked.get(id).is_none_or(|image| image.stamp != copy.stamp);
        match self.here.marked.get(id) {
            Some(image) if image.stamp == copy.stamp && image.replica.epoch >= connection.epoch => {
                return Ok(());
            }
            Some(image) if image.stamp == copy.stamp => {}
            Some(image) if image.replica.device.is_some() => {
                return Err(OperationError::failed("its mirror hasn't stopped yet"));
            }
            _ => {
                let files = self.here.volumes.entry(id.clone()).or_default();
                files.mount(copy.stamp);
                files.write(copy.stamp, Content::Torn);
                self.here.image_sizes.insert((id.clone(), copy.stamp), Bytes(0));
            }
        }

        let has_grown = self.enlarge_image(copy)?;
        let size = self.image_size(id, copy.stamp).unwrap_or_default();
        let image = self.mark(copy, false);
        let resumes = connection.resumes && !has_grown;
        image.replica.prepare_to_receive(resumes, resumes && image.replica.is_clean);
        image.capacity = size;
        image.is_empty = is_created && copy.new_in.is_some();
        self.connect_copy(copy, connection)
    }

    fn release_copy(&mut self, id: &VolumeId) {
        if let Some(image) = self.here.marked.get_mut(id) {
            image.replica.change(|state| state.is_primary = false);
        }
    }

    fn stop_copy(&mut self, id: &VolumeId) {
        let Some(image) = self.here.marked.get_mut(id) else { return };
        let was_primary = image.replica.is_primary();
        image.replica.device = None;

        let users = self.here.runtime.running().filter(|(_, it)| it.bindings.iter().any(|it| it.id == *id));
        let users: Vec<Name> = users.map(|(name, _)| name.clone()).collect();
        if was_primary {
            users.iter().for_each(|name| self.end_container(name, Exit::Signal(9)));
        }
    }

    fn mark(&mut self, copy: &MirrorCopy, has_data: bool) -> &mut MarkedImage {
        let new = MarkedImage::new(copy.stamp, has_data);
        let image = self.here.marked.entry(copy.volume.clone()).or_insert(new);
        if image.stamp != copy.stamp {
            *image = new;
        }
        image
    }

    /// Returns true if the image was too small.
    fn enlarge_image(&mut self, copy: &MirrorCopy) -> Result<bool, OperationError> {
        if self.image_size(&copy.volume, copy.stamp) >= Some(copy.size) {
            return Ok(false);
        }
        if self.here.is_volume_disk_full {
            return Err(OperationError::failed("the disk is full"));
        }
        self.here.image_sizes.insert((copy.volume.clone(), copy.stamp), copy.size);
        Ok(true)
    }

    /// Returns `None` if the machine lacks this data. An image that it has just created has the size in the state.
    fn image_size(&mut self, id: &VolumeId, stamp: Stamp) -> Option<Bytes> {
        self.here.volumes.get(id)?.content(stamp)?;
        let recorded = self.truth.as_ref()?.1.volumes.get(id).and_then(|volume| volume.size);
        let size = *self.here.image_sizes.entry((id.clone(), stamp)).or_insert(recorded.unwrap_or_default());
        if size > Bytes(0) {
            self.volumes.usage.entry((id.clone(), stamp)).or_insert(Usage { size, used: Bytes(0) });
        }
        Some(size)
    }
}
