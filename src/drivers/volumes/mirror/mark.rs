//! Marks an image as one copy of a mirror, by the file `VOLUME.mirror`.
//!
//! A marked image is mounted only through its DRBD device. A write past that would make the two copies differ unnoticed.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use mill_drivers_system::files;
use mill_model::mirror::{MirrorCopy, MirrorEpoch};
use mill_model::{NodeId, Timestamp};

use crate::stamp::{self, UNSTAMPED};

pub(crate) const EXTENSION: &str = "mirror";

/// One line: `NODE EPOCH STAMP`, and after a clean shutdown ` MODIFIED`. Mill 0.4 ignores that word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mark {
    /// A machine that joins again gets another id. Its copy then belongs to no mirror, and may be the newest.
    pub(crate) node: NodeId,
    pub(crate) epoch: MirrorEpoch,
    pub(crate) stamp: Option<Timestamp>,
    /// The image's modification time in nanoseconds, if the node has shut down in sync. It reveals a person who has mounted the image.
    pub(crate) clean_at: Option<i128>,
}

impl Mark {
    pub(crate) const fn of(copy: &MirrorCopy, epoch: MirrorEpoch) -> Self {
        Self { node: copy.node, epoch, stamp: copy.stamp, clean_at: None }
    }

    /// Returns `None` if the image at a volume's directory isn't marked.
    pub(crate) fn read(point: &Path) -> io::Result<Option<Self>> {
        match std::fs::read_to_string(path(point)) {
            Ok(text) => Self::parse(&text).map(Some).ok_or_else(|| io::ErrorKind::InvalidData.into()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns `None` unless the mark is that of this copy.
    pub(crate) fn read_own(point: &Path, copy: &MirrorCopy) -> io::Result<Option<Self>> {
        Ok(Self::read(point)?.filter(|mark| mark.node == copy.node && mark.stamp == copy.stamp))
    }

    /// The data must have its stamp.
    pub(crate) fn write(self, point: &Path) -> io::Result<()> {
        let line = self.line();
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
        super::spare_directory::remove(point)?;
        files::remove(&path(point))?;
        files::sync(point.parent().unwrap_or(point))
    }

    fn line(self) -> String {
        let clean_at = self.clean_at.map(|time| format!(" {time}")).unwrap_or_default();
        format!("{} {} {}{clean_at}\n", self.node.0, self.epoch.0, stamp::text_of(self.stamp))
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
            clean_at: words.next().and_then(|time| time.parse().ok()),
        })
    }
}

/// A full disk has no space for a new file, and a primary's writes wait for the mark. A line that is padded to the old length
/// lies within one sector, which a disk writes whole or not at all.
fn overwrite(path: &Path, line: &str, full: io::Error) -> io::Result<()> {
    let Ok(file) = File::options().write(true).open(path) else { return Err(full) };
    let length = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
    if length < line.len() {
        return Err(full);
    }
    file.write_all_at(format!("{line:length$}").as_bytes(), 0)?;
    file.sync_data()
}

fn path(point: &Path) -> PathBuf {
    point.with_extension(EXTENSION)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_keep_their_format() {
        let plain =
            Mark { node: NodeId(2), epoch: MirrorEpoch(17), stamp: Some(Timestamp(5)), clean_at: None };
        let clean = Mark { clean_at: Some(1_798_938_000_123_456_789), ..plain };
        for (mark, line) in [(plain, "2 17 5\n"), (clean, "2 17 5 1798938000123456789\n")] {
            assert_eq!((mark.line().as_str(), Mark::parse(line)), (line, Some(mark)));
        }

        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, clean.line()).unwrap();
        overwrite(file.path(), &plain.line(), io::ErrorKind::StorageFull.into()).unwrap();
        assert_eq!(Mark::parse(&std::fs::read_to_string(&file).unwrap()), Some(plain));
    }
}
