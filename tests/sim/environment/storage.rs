//! Models the data of persistent volumes: the copies on a disk, with the rules of the real driver, and the provider's volumes.

use std::collections::BTreeMap;

use mill_model::cloud::{Change, VolumeListing};
use mill_model::volume::{Fingerprint, Inspection, NewCopy};
use mill_model::{Bytes, Timestamp};

pub(crate) type Stamp = Option<Timestamp>;

/// The files of one copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Content {
    /// A mix of states, from a copy that was interrupted or whose original was written meanwhile.
    Torn,
    #[default]
    Empty,
    /// The state after the write with this number.
    Written(u64),
}

/// The size of a volume's file system, and its use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Usage {
    pub(crate) size: Bytes,
    pub(crate) used: Bytes,
}

/// All that one disk has under the name of one volume.
#[derive(Debug, Default)]
pub(crate) struct VolumeFiles {
    in_place: Option<(Stamp, Content)>,
    /// Data that was in place, and whose disk or directory is gone.
    detached: Option<(Stamp, Content)>,
    /// The stamps of the data that has been missing. Its cleanup may have been before its return.
    was_detached: Vec<Stamp>,
    incoming: BTreeMap<Stamp, (NewCopy, Content)>,
    retired: BTreeMap<Stamp, Content>,
    /// The sync that each standby copy is from.
    synced: BTreeMap<Stamp, u64>,
    journal: Option<Journal>,
}

/// The changes of a sync that aren't applied yet.
#[derive(Debug, Clone, Copy)]
struct Journal {
    stamp: Stamp,
    serial: u64,
    /// The copy with these changes.
    content: Content,
    is_sealed: bool,
}

impl VolumeFiles {
    /// Returns the data that a mount with this stamp would find.
    pub(crate) fn content(&self, stamp: Stamp) -> Option<Content> {
        let in_place = self.in_place.filter(|(own, _)| *own == stamp).map(|(_, content)| content);
        self.incoming.get(&stamp).map(|(_, content)| *content).or(in_place)
    }

    pub(crate) fn inspect(&self, stamp: Stamp) -> Inspection {
        let fingerprint = Fingerprint(stamp.unwrap_or_default().0);
        match self.content(stamp) {
            None => Inspection::Absent,
            Some(Content::Empty) => Inspection::Empty(fingerprint),
            Some(_) => Inspection::HasFiles(fingerprint),
        }
    }

    /// Takes the data in place away. Returns false if there is none.
    pub(crate) fn detach(&mut self) -> bool {
        let Some(data) = self.in_place.take() else { return false };
        self.detached = Some(data);
        self.was_detached.push(data.0);
        true
    }

    /// Puts that data back, unless other data has taken its place.
    pub(crate) fn reattach(&mut self) {
        self.in_place = self.in_place.or(self.detached.take());
    }

    pub(crate) fn detached_content(&self, stamp: Stamp) -> Option<Content> {
        self.detached.filter(|(own, _)| *own == stamp).map(|(_, content)| content)
    }

    /// Puts the data with this stamp in place. Other data is retired if the copy replaces it, else set aside and forgotten here.
    pub(crate) fn mount(&mut self, stamp: Stamp) {
        let content = self.content(stamp).unwrap_or_default();
        if let Some((NewCopy { replaces: Some(old), .. }, _)) = self.incoming.remove(&stamp) {
            self.retire(old);
        }
        self.synced.remove(&stamp);
        self.in_place = Some((stamp, content));
    }

    /// As [`Self::mount`], but creates nothing. Returns false if there is no such data.
    pub(crate) fn open(&mut self, stamp: Stamp) -> bool {
        let exists = self.content(stamp).is_some();
        if exists {
            self.mount(stamp);
        }
        exists
    }

    pub(crate) fn write(&mut self, stamp: Stamp, content: Content) {
        if let Some((_, data)) = self.in_place.as_mut().filter(|(own, _)| *own == stamp) {
            *data = content;
        }
    }

    /// Returns false if the copy has become the volume already.
    pub(crate) fn stage(&mut self, copy: NewCopy) -> bool {
        let stamp = Some(copy.stamp);
        if self.in_place.is_some_and(|(own, _)| own == stamp) {
            return false;
        }
        self.incoming.entry(stamp).or_insert((copy, Content::Empty)).0 = copy;
        true
    }

    /// Returns false if there is no such copy.
    pub(crate) fn fill(&mut self, stamp: Timestamp, content: Content) -> bool {
        self.incoming.get_mut(&Some(stamp)).map(|(_, data)| *data = content).is_some()
    }

    /// Takes a pass of a sync. It goes to the journal, unless the copy has had no sync or `is_direct`.
    pub(crate) fn write_sync(&mut self, stamp: Timestamp, serial: u64, content: Content, is_direct: bool) {
        self.journal = Some(Journal { stamp: Some(stamp), serial, content, is_sealed: false });
        if is_direct || !self.synced.contains_key(&Some(stamp)) {
            self.fill(stamp, content);
        }
    }

    /// Returns the content that the copy has if the sync is committed.
    pub(crate) fn seal(&mut self) -> Option<Content> {
        let journal = self.journal.as_mut()?;
        journal.is_sealed = true;
        Some(journal.content)
    }

    /// Returns the content that a standby copy has once it is settled.
    pub(crate) fn settled(&self, stamp: Timestamp, committed: Option<u64>) -> Option<Content> {
        let content = self.content(Some(stamp))?;
        match self.journal.filter(|it| it.stamp == Some(stamp) && Some(it.serial) == committed) {
            Some(journal) => Some(if journal.is_sealed { journal.content } else { Content::Torn }),
            None => {
                self.synced.get(&Some(stamp)).filter(|serial| Some(**serial) >= committed).map(|_| content)
            }
        }
    }

    /// Applies the journal if it is committed, else drops it. Returns true if the copy has that sync.
    pub(crate) fn settle(&mut self, stamp: Timestamp, committed: Option<u64>) -> bool {
        let settled = self.settled(stamp, committed).zip(committed);
        self.journal = None;
        if let Some((content, serial)) = settled {
            self.fill(stamp, content);
            self.synced.insert(Some(stamp), serial);
        }
        settled.is_some()
    }

    /// Takes the former data with this stamp out of the volume's copies.
    pub(crate) fn take_former(&mut self, stamp: Stamp) -> Option<Content> {
        self.retire(stamp);
        self.retired.remove(&stamp)
    }

    pub(crate) fn discard_incoming(&mut self, stamp: Stamp) {
        self.incoming.remove(&stamp);
        self.synced.remove(&stamp);
        self.journal.take_if(|journal| journal.stamp == stamp);
    }

    /// Removes the data in place. Data with another stamp is set aside, which takes it from its volume as well.
    pub(crate) fn remove(&mut self, stamp: Stamp) {
        self.mount(stamp);
        self.in_place = None;
    }

    /// Returns true if there are temporary copies other than those with these stamps.
    pub(crate) fn has_other_copies(&self, stamps: &[Stamp]) -> bool {
        let retired = self.retired.keys().filter(|stamp| !self.was_detached.contains(stamp));
        self.incoming.keys().chain(retired).any(|other| !stamps.contains(other))
    }

    fn retire(&mut self, stamp: Stamp) {
        self.retired.extend(self.in_place.take_if(|(own, _)| *own == stamp));
    }
}

/// The mount point of a cloud volume on a machine.
#[derive(Debug, Default, Clone)]
pub(crate) struct DiskMount {
    /// The device that is mounted.
    pub(crate) device: Option<Device>,
    /// The epoch with which the running daemon has mounted it.
    pub(crate) epoch: Option<Timestamp>,
}

/// A provider's volume during one attachment. The device fails when that ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Device {
    pub(crate) block: String,
    attachment: u64,
}

/// The provider. Each machine is the server with its node's number.
#[derive(Debug, Default)]
pub(crate) struct Cloud(BTreeMap<String, BlockVolume>);

#[derive(Debug)]
pub(crate) struct BlockVolume {
    pub(crate) listing: VolumeListing,
    attachments: u64,
    /// The fencing token on the disk.
    pub(crate) epoch: Timestamp,
    pub(crate) files: VolumeFiles,
}

impl Cloud {
    pub(crate) fn volume(&self, id: &str) -> Option<&BlockVolume> {
        self.0.get(id)
    }

    /// Returns the device that a server has under this path.
    pub(crate) fn device(&self, path: &str, server: u64) -> Option<Device> {
        let volume = self.0.get(path).filter(|volume| volume.listing.server == Some(server))?;
        Some(Device { block: path.to_owned(), attachment: volume.attachments })
    }

    pub(crate) fn is_attached(&self, device: &Device) -> bool {
        self.0
            .get(&device.block)
            .is_some_and(|it| it.listing.server.is_some() && it.attachments == device.attachment)
    }

    /// `None` if the device has failed.
    pub(crate) fn through(&mut self, device: &Device) -> Option<&mut BlockVolume> {
        self.is_attached(device).then(|| self.0.get_mut(&device.block))?
    }

    /// Returns false if the name is taken.
    pub(crate) fn create(&mut self, listing: VolumeListing) -> bool {
        let is_new = !self.0.contains_key(&listing.id);
        let volume =
            BlockVolume { listing, attachments: 0, epoch: Timestamp(0), files: VolumeFiles::default() };
        self.0.entry(volume.listing.id.clone()).or_insert(volume);
        is_new
    }

    /// Returns false if the provider refuses.
    pub(crate) fn change(&mut self, id: &str, change: Change) -> bool {
        let Some(volume) = self.0.get_mut(id) else { return false };
        match (change, volume.listing.server) {
            (Change::Attach(server), None) => {
                volume.listing.server = Some(server);
                volume.attachments += 1;
            }
            (Change::Detach(server), Some(holder)) if server == holder => volume.listing.server = None,
            (Change::Resize(size), _) if size > volume.listing.size => volume.listing.size = size,
            (Change::Destroy, None) => _ = self.0.remove(id),
            _ => return false,
        }
        true
    }
}
