//! The names of persistent volumes across projects, and the measures of their room.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::limits::{DISK_FULL_PERCENT, DISK_KEPT_BYTES_MAX};
use crate::names::{ProjectName, VolumeName};
use crate::{Bytes, Timestamp};

/// A persistent volume: `shop/db-data`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
pub struct VolumeId {
    /// The project whose config names it.
    pub project: ProjectName,
    /// Its name there.
    pub name: VolumeName,
}

/// A transfer of volumes, by the millisecond in which it began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct TransferId(pub u64);

impl TransferId {
    /// The time of its beginning, which is also the stamp of the copies that it makes.
    pub const fn stamp(self) -> Timestamp {
        Timestamp(self.0)
    }
}

/// A text that isn't `PROJECT/VOLUME`.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("`{0}` isn't PROJECT/VOLUME, in lower-case letters, digits and `-`")]
pub struct VolumeIdError(String);

impl VolumeId {
    pub fn new(project: &ProjectName, name: &VolumeName) -> Self {
        Self { project: project.clone(), name: name.clone() }
    }
}

impl fmt::Display for VolumeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}/{}", self.project, self.name))
    }
}

impl FromStr for VolumeId {
    type Err = VolumeIdError;
    fn from_str(text: &str) -> Result<Self, VolumeIdError> {
        let read = || {
            let (project, name) = text.split_once('/')?;
            Some(Self { project: project.parse().ok()?, name: name.parse().ok()? })
        };
        read().ok_or_else(|| VolumeIdError(text.to_owned()))
    }
}

/// Returns true for a name such as `local-data-d872e2`, which a deploy gives to its copy of a client's directory or file.
pub fn is_local_copy(name: &VolumeName) -> bool {
    let Some((start, checksum)) = name.as_str().rsplit_once('-') else { return false };
    let has_checksum = checksum.len() == 6 && checksum.bytes().all(|byte| byte.is_ascii_hexdigit());
    has_checksum && (start.starts_with("local-") || start.starts_with("file-"))
}

/// Returns true if one name is that of a directory on a node, such as `dir-data`, and the other that of a client's copy of it.
pub fn is_same_directory(one: &VolumeName, other: &VolumeName) -> bool {
    let copies = |copy: &VolumeName, directory: &VolumeName| {
        let stem = copy.as_str().rsplit_once('-').and_then(|(start, _)| start.strip_prefix("local-"));
        is_local_copy(copy) && stem.is_some() && stem == directory.as_str().strip_prefix("dir-")
    };
    copies(one, other) || copies(other, one)
}

/// Returns the server of `HOST:/EXPORT`. An IPv6 address keeps its brackets.
pub fn file_server(export: &str) -> &str {
    export.split_once(":/").map_or(export, |(server, _)| server)
}

/// Returns the room that volumes may still reserve on a disk. The rest stays free for the node's log and containers.
pub fn reservable(free: Bytes, size: Bytes) -> Bytes {
    let kept = (size.0 / 100 * (100 - DISK_FULL_PERCENT)).min(DISK_KEPT_BYTES_MAX);
    Bytes(free.0.saturating_sub(kept))
}

/// Returns how full a file system is, as df(1) does: its own tables count for neither part, and it is rounded up.
pub fn percent_full(used: Bytes, free: Bytes) -> u64 {
    used.0.saturating_mul(100).div_ceil(used.0.saturating_add(free.0).max(1))
}

/// The device of a cloud volume, and what may be done with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disk {
    pub device: PathBuf,
    /// It is refused if a node has mounted it with a later epoch.
    pub epoch: Timestamp,
    /// True if no container has had it. Only then is it formatted, if it is blank.
    pub is_new: bool,
    /// True if the mount of an earlier device may be dropped, because its users are being stopped.
    pub may_replace: bool,
    /// The size that its file system has to grow to.
    pub grows_to: Option<Bytes>,
}

/// Identifies a directory or an image on a node's disk. Another one at the same path has another fingerprint.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint(pub u64);

/// The result of looking for a volume's data on its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Inspection {
    Absent,
    Empty(Fingerprint),
    HasFiles(Fingerprint),
    /// The data is there, but older than its standby copy.
    Outdated,
}

/// The place of one sync among all of a volume's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SyncNumber {
    /// The stamp of the standby copy. Each copy counts its serials from 0.
    pub standby: Timestamp,
    pub serial: u64,
}

/// The record that a node keeps beside a volume of the last sync that it has sent.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum SyncMark {
    #[default]
    Absent,
    /// Versions before 0.4 recorded no number.
    Unnumbered,
    Numbered(SyncNumber),
}

/// A copy that is to take a volume's place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewCopy {
    pub stamp: Timestamp,
    pub size: Option<Bytes>,
    /// The stamp of the volume's present data, if that is on this node. Other data in its place is foreign.
    pub replaces: Option<Option<Timestamp>>,
    /// True if its file system gets the small blocks and many inodes of a small volume. One that was enlarged still has them, and
    /// holds more files than a new one of its size.
    pub is_dense: bool,
    /// True if it belongs on the device of a cloud volume. On the node's own disk, nothing would find it again.
    pub is_cloud: bool,
}

impl NewCopy {
    /// A copy on the node's own disk, where the volume has no data yet.
    pub const fn new(stamp: Timestamp, size: Option<Bytes>) -> Self {
        Self { stamp, size, replaces: None, is_dense: false, is_cloud: false }
    }
}

/// The place at which a replica mounts an anonymous volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplicaPath {
    pub service: crate::WorkloadName,
    /// The same number for all volumes of one replica.
    pub slot: u32,
    /// Absolute path in the container.
    pub path: String,
}

/// The role that a kept copy of a volume had.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FormerRole {
    /// Its services wrote to it.
    Volume,
    /// It was a mirror's second copy, and may lack the last writes.
    Mirror,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_id_reads_back_what_it_prints() {
        assert_eq!("shop/db-data".parse::<VolumeId>().unwrap().to_string(), "shop/db-data");
        for bad in ["", "db-data", "shop/", "/db-data", "shop/a/b", "shop/..", "Shop/x"] {
            assert!(bad.parse::<VolumeId>().is_err(), "{bad}");
        }
    }

    #[test]
    fn twentieth_of_a_disk_stays_free_but_no_more_than_two_gigabytes() {
        for (free, size, room) in [(10_000, 10_000, 9500), (400, 10_000, 0), (10 << 30, 1 << 40, 8 << 30)] {
            assert_eq!(reservable(Bytes(free), Bytes(size)), Bytes(room));
        }
    }
}
