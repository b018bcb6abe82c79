//! Volume kinds, and the operations that each kind supports.
//!
//! A volume's [`Kind`] is its [`Backing`] and its [`Protection`]. The API, the leader and the state machine all ask [`allows`]
//! before they start an [`Operation`], and the manual's table of operations is generated from it.
//!
//! `allows` looks only at the kind. An operation that it allows can still be refused because of the volume's state, such as a
//! running transfer or a node that is down.
//!
//! # Why
//! - **The kind is derived, not stored.** It can't disagree with the fields that hold the size, the path or the copy.
//! - **Named and anonymous volumes have the same kinds.** No operation depends on the owner.
//! - **Disposable isn't a protection.** It is a permission in the config ([`Cluster::is_disposable`]), and a disposable volume
//!   also gets the standby copy or the mirror of a volume that needs the same node.
//! - **The state machine replays old entries through `allows`.** Changing an answer that it uses needs a new [`crate::level`].

#[cfg(test)]
mod manual;
mod refusal;
mod rules;

use mill_model::VolumeId;

pub use refusal::Refusal;
pub use rules::{Operation, allows};

use crate::cluster::Cluster;
use crate::rejected::DataRefusal;
use crate::volume::Volume;

/// The properties of a volume that decide which operations it supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kind {
    pub backing: Backing,
    pub protection: Protection,
}

/// The storage that holds a volume's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backing {
    /// A directory that Mill has created on the node's disk. It has no size.
    Directory,
    /// A file system of a fixed size, in a file on the node's disk.
    Image,
    /// The source directory of a bind mount. Mill backs it up and restores it, but never moves or deletes it.
    HostPath,
    /// A block device of the cloud provider, which outlives the node that it is attached to.
    Cloud,
}

/// The copy of a volume on a second node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protection {
    None,
    /// A copy that is synced at intervals.
    Standby,
    /// A copy that gets every write. A planned mirror counts too, although the volume keeps an earlier standby copy until that
    /// mirror starts.
    Mirror,
}

impl Backing {
    /// Returns true if the files are on the node's own disk, and are lost with it.
    pub const fn is_on_node(self) -> bool {
        match self {
            Self::Directory | Self::Image | Self::HostPath => true,
            Self::Cloud => false,
        }
    }

    /// Returns true if the volume is a file system of its own, and so has a size.
    pub const fn has_size(self) -> bool {
        match self {
            Self::Image | Self::Cloud => true,
            Self::Directory | Self::HostPath => false,
        }
    }
}

impl Volume {
    pub const fn backing(&self) -> Backing {
        if self.disk.is_some() {
            Backing::Cloud
        } else if self.directory.is_some() {
            Backing::HostPath
        } else if self.size.is_some() {
            Backing::Image
        } else {
            Backing::Directory
        }
    }

    pub const fn is_cloud(&self) -> bool {
        matches!(self.backing(), Backing::Cloud)
    }

    pub const fn is_host_path(&self) -> bool {
        matches!(self.backing(), Backing::HostPath)
    }

    /// Returns true if the volume belongs to one replica, instead of being named in the config.
    pub const fn is_anonymous(&self) -> bool {
        self.owner.is_some()
    }
}

impl Cluster {
    /// Returns `None` if there is no such volume.
    pub fn backing(&self, id: &VolumeId) -> Option<Backing> {
        self.volumes.get(id).map(Volume::backing)
    }

    /// Returns true if the volume exists, and its kind allows the operation.
    pub fn supports(&self, id: &VolumeId, operation: Operation) -> bool {
        self.kind(id).is_some_and(|kind| allows(operation, kind).is_ok())
    }

    /// Checks that a volume's kind allows an operation. An unknown volume passes, because a restore or an import creates it.
    ///
    /// # Errors
    /// [`DataRefusal::Unsupported`], with the refusal of [`allows`].
    pub fn check_operation(&self, id: &VolumeId, operation: Operation) -> Result<(), DataRefusal> {
        let Some(kind) = self.kind(id) else { return Ok(()) };
        allows(operation, kind).map_err(|refusal| DataRefusal::Unsupported {
            volume: id.clone(),
            operation,
            refusal,
        })
    }

    fn kind(&self, id: &VolumeId) -> Option<Kind> {
        let volume = self.volumes.get(id)?;
        let protection = if self.mirror_of(id).is_some() {
            Protection::Mirror
        } else if volume.standby.is_some() {
            Protection::Standby
        } else {
            Protection::None
        };
        Some(Kind { backing: volume.backing(), protection })
    }
}
