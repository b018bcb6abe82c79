//! Lists the files that a backup's local copy leaves out, because they haven't changed since the last backup.
//!
//! # Why
//! The store normally has their content, and needs only their entries. If it asks for the content after all, that is read from the
//! original. The inode and the change time prove that it is still that of the copy's instant. Otherwise the backup fails.
//!
//! The list lasts for one backup, so its format can change. Each record follows its length, and an empty one ends the list.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::sync::Arc;

use mill_protos::v1 as pb;
use prost::Message as _;
use rustix::fs::OFlags;

use super::sync::wire;
use super::{Entry, open, path_of};

/// An inode, and its change time in seconds and nanoseconds.
pub type Version = (u64, i64, i64);

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(message, optional, tag = "1")]
    entry: Option<pb::TreeEntry>,
    #[prost(uint64, tag = "2")]
    inode: u64,
    #[prost(int64, tag = "3")]
    seconds: i64,
    #[prost(int64, tag = "4")]
    nanoseconds: i64,
}

/// Reads a list, in the order of a walk. It ends after an error.
pub struct LeftOutFiles {
    records: Option<BufReader<File>>,
    original: Arc<File>,
}

/// A regular file with one name. Reading it fails if it has changed.
pub struct LeftOutFile {
    pub entry: Entry,
    version: Version,
    original: Arc<File>,
    file: Option<File>,
    offset: u64,
}

impl LeftOutFiles {
    pub(super) fn write<'a>(
        list: &Path,
        files: impl Iterator<Item = (&'a Entry, Version)>,
    ) -> io::Result<()> {
        let mut output = BufWriter::new(File::create(list)?);
        for (entry, (inode, seconds, nanoseconds)) in files {
            let record =
                Record { entry: Some(wire::entry(entry)), inode, seconds, nanoseconds }.encode_to_vec();
            output.write_all(&record.len().to_ne_bytes())?;
            output.write_all(&record)?;
        }
        output.write_all(&0_usize.to_ne_bytes())?;
        output.flush()
    }

    pub fn open(list: &Path, original: &Path) -> io::Result<Self> {
        Ok(Self {
            records: Some(BufReader::new(File::open(list)?)),
            original: Arc::new(File::open(original)?),
        })
    }

    fn read_record(&mut self) -> io::Result<Option<LeftOutFile>> {
        let Some(mut records) = self.records.take() else { return Ok(None) };
        let mut length = [0; size_of::<usize>()];
        records.read_exact(&mut length)?;
        let mut record = vec![0; usize::from_ne_bytes(length)];
        if record.is_empty() {
            return Ok(None);
        }
        records.read_exact(&mut record)?;

        let Record { entry, inode, seconds, nanoseconds } = Record::decode(record.as_slice())?;
        let entry = wire::read_entry(entry.unwrap_or_default())?;
        self.records = Some(records);
        let original = Arc::clone(&self.original);
        Ok(Some(LeftOutFile {
            entry,
            version: (inode, seconds, nanoseconds),
            original,
            file: None,
            offset: 0,
        }))
    }
}

impl Iterator for LeftOutFiles {
    type Item = io::Result<LeftOutFile>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read_record().transpose()
    }
}

impl LeftOutFile {
    pub const fn version(&self) -> Version {
        self.version
    }

    fn open(&self) -> io::Result<File> {
        // A pipe or a device may have taken its place.
        let handle = open(&self.original, &self.entry.path, OFlags::PATH).map_err(|_| changed())?;
        self.check(&handle)?;
        File::open(path_of(&handle))
    }

    fn check(&self, file: &File) -> io::Result<()> {
        let found = file.metadata()?;
        let is_same = found.is_file() && (found.ino(), found.ctime(), found.ctime_nsec()) == self.version;
        if is_same { Ok(()) } else { Err(changed()) }
    }
}

impl Read for LeftOutFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let file = self.file.take().map_or_else(|| self.open(), Ok)?;
        let count = file.read_at(buffer, self.offset)?;
        // A write changes the time before the content.
        self.check(&file)?;
        self.offset += count as u64;
        self.file = Some(file);
        Ok(count)
    }
}

fn changed() -> io::Error {
    io::Error::other("it has changed before it was uploaded; the next attempt copies all files first")
}
