//! Marks an image as one copy of a mirror, by the file `VOLUME.mirror`.
//!
//! A marked image is mounted only through its DRBD device. A write past that would make the two copies differ unnoticed.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use mill_model::mirror::{MirrorCopy, MirrorEpoch};
use mill_model::{NodeId, Timestamp};

use crate::files;
use crate::volumes::stamp::{self, UNSTAMPED};

pub(in crate::volumes) const EXTENSION: &str = "mirror";

/// One line: `NODE EPOCH STAMP`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::volumes) struct Mark {
    /// A machine that joins again gets another id. Its copy then belongs to no mirror, and may be the newest.
    pub(in crate::volumes) node: NodeId,
    pub(in crate::volumes) epoch: MirrorEpoch,
    pub(in crate::volumes) stamp: Option<Timestamp>,
}

impl Mark {
    pub(in crate::volumes) const fn of(copy: &MirrorCopy, epoch: MirrorEpoch) -> Self {
        Self { node: copy.node, epoch, stamp: copy.stamp }
    }

    /// Returns `None` if the image at a volume's directory isn't marked.
    pub(in crate::volumes) fn read(point: &Path) -> io::Result<Option<Self>> {
        match std::fs::read_to_string(path(point)) {
            Ok(text) => Self::parse(&text).map(Some).ok_or_else(|| io::ErrorKind::InvalidData.into()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns `None` unless the mark is that of this copy.
    pub(in crate::volumes) fn read_own(point: &Path, copy: &MirrorCopy) -> io::Result<Option<Self>> {
        Ok(Self::read(point)?.filter(|mark| mark.node == copy.node && mark.stamp == copy.stamp))
    }

    /// The data must have its stamp.
    pub(in crate::volumes) fn write(self, point: &Path) -> io::Result<()> {
        let line = format!("{} {} {}\n", self.node.0, self.epoch.0, stamp::text_of(self.stamp));
        match files::replace(&path(point), &[line.as_bytes()]) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                overwrite(&path(point), &line, error)?;
            }
            result => result?,
        }
        stamp::set_mirrored(point, self.stamp, true)
    }

    pub(super) fn remove(point: &Path) -> io::Result<()> {
        if let Ok(Some(Self { stamp, .. })) = Self::read(point)
            && stamp::matches(point, stamp).map_err(io::Error::other)?
        {
            stamp::set_mirrored(point, stamp, false)?;
        }
        files::remove(&path(point))?;
        files::sync(point.parent().unwrap_or(point))
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        Some(Self {
            node: NodeId(words.next()?.parse().ok()?),
            epoch: MirrorEpoch(words.next()?.parse().ok()?),
            stamp: match words.next()? {
                UNSTAMPED => None,
                stamp => Some(Timestamp(stamp.parse().ok()?)),
            },
        })
    }
}

/// A full disk has no space for a new file, and a primary's writes wait for the mark. A line of the same length lies within one
/// sector, which a disk writes whole or not at all.
fn overwrite(path: &Path, line: &str, full: io::Error) -> io::Result<()> {
    match File::options().write(true).open(path) {
        Ok(file) if file.metadata()?.len() == line.len() as u64 => {
            file.write_all_at(line.as_bytes(), 0)?;
            file.sync_data()
        }
        _ => Err(full),
    }
}

fn path(point: &Path) -> PathBuf {
    point.with_extension(EXTENSION)
}
