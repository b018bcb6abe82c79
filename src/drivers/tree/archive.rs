//! Trees as tar archives, in parts that travel over a connection.
//!
//! An archive counts only with its end mark, and one whose tree can't be read never gets that. So half of a tree isn't taken
//! for the whole.

use std::cell::Cell;
use std::ffi::OsStr;
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use bytes::{Buf as _, Bytes};
use flate2::read::MultiGzDecoder;
use mill_model::limits::{ARCHIVE_HEADER_BYTES_MAX, ARCHIVE_PART_BYTES};
use tar::{Archive, Builder, EntryType, Header};
use tokio::sync::mpsc;

use super::{Attributes, Entry, Kind, OpenEntry, TreeWriter, Walk, at};
use crate::files;

/// Prefix of the records in which GNU tar and Docker keep extended attributes.
const ATTRIBUTE_RECORD: &str = "SCHILY.xattr.";

/// Parts that wait between the disk and the connection.
const PARTS_WAITING: usize = 16;

/// The first bytes of formats that hold archives, and the programs that unpack them.
const OTHER_FORMATS: [(&[u8], &str); 4] =
    [(b"\x28\xb5\x2f\xfd", "zstd"), (b"\xfd7zXZ\0", "xz"), (b"BZh91AY", "bzip2"), (b"PK\x03\x04", "zip")];

/// The parts of an archive. An error is the last.
pub type Parts = mpsc::Receiver<io::Result<Bytes>>;

/// Packs a tree on a thread of its own, for as long as its parts are taken.
pub fn pack(walk: Walk) -> Parts {
    let (sender, parts) = mpsc::channel(PARTS_WAITING);
    tokio::task::spawn_blocking(move || produce(&sender, |output| write_archive(walk, output)));
    parts
}

/// Reads an archive that may be compressed with gzip. The process doesn't wait for the thread: it may be reading a terminal.
pub fn read(mut input: impl Read + Send + 'static) -> Parts {
    let (sender, parts) = mpsc::channel(PARTS_WAITING);
    let copy = move |output: &mut dyn Write| {
        let mut head = vec![];
        input.by_ref().take(8).read_to_end(&mut head)?;
        if let Some((_, format)) = OTHER_FORMATS.iter().find(|(magic, _)| head.starts_with(magic)) {
            return Err(io::Error::other(format!(
                "it is packed with {format}; tar and tar.gz are read, also from a pipe"
            )));
        }
        let mut whole = Read::chain(head.as_slice(), input);
        match head.starts_with(b"\x1f\x8b") {
            true => io::copy(&mut MultiGzDecoder::new(whole), output).map(drop),
            false => io::copy(&mut whole, output).map(drop),
        }
    };
    std::thread::spawn(move || produce(&sender, copy));
    parts
}

/// Returns the way in for an archive's parts, and the work that unpacks them and returns the writer. The top entry is to be
/// called `rename`, if that is given.
pub fn unpack(
    mut writer: TreeWriter,
    rename: Option<PathBuf>,
) -> (mpsc::Sender<Bytes>, impl Future<Output = io::Result<TreeWriter>>) {
    let (sender, parts) = mpsc::channel(PARTS_WAITING);
    let work = move || {
        read_archive(PartReader { parts, part: Bytes::new() }, &mut writer, rename.as_deref())?;
        Ok(writer)
    };
    (sender, async { files::off_thread(work).await.flatten() })
}

fn produce(sender: &mpsc::Sender<io::Result<Bytes>>, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) {
    let mut output = BufWriter::with_capacity(ARCHIVE_PART_BYTES, PartWriter(sender));
    if let Err(error) = write(&mut output).and_then(|()| output.flush()) {
        drop(output.into_parts());
        // A receiver that has left needs no reason.
        let _ = sender.blocking_send(Err(error));
    }
}

pub(super) fn write_archive(walk: Walk, output: &mut dyn Write) -> io::Result<()> {
    // When it is dropped, it writes the end mark.
    let mut builder = std::mem::ManuallyDrop::new(Builder::new(output));
    for found in walk {
        let found = found?;
        append(&mut builder, &found).map_err(at(&found.entry.path))?;
    }
    builder.finish()
}

fn append(
    builder: &mut Builder<&mut dyn Write>,
    OpenEntry { entry, file, .. }: &OpenEntry,
) -> io::Result<()> {
    let Attributes { mode, uid, gid, modified, extended } = &entry.attributes;
    let records = extended.iter().filter_map(|(name, value)| {
        Some((format!("{ATTRIBUTE_RECORD}{}", str::from_utf8(name).ok()?), value))
    });
    let records: Vec<_> = records.collect();
    builder.append_pax_extensions(records.iter().map(|(name, value)| (name.as_str(), value.as_slice())))?;
    let mut header = Header::new_gnu();
    header.set_mode(*mode);
    header.set_uid((*uid).into());
    header.set_gid((*gid).into());
    header.set_mtime(modified.0.try_into().unwrap_or_default());
    let (kind, size, link) = match &entry.kind {
        Kind::Directory => (EntryType::Directory, 0, None),
        Kind::File { size } => (EntryType::Regular, *size, None),
        Kind::Symlink { target } => (EntryType::Symlink, 0, Some(target)),
        Kind::HardLink { first } => (EntryType::Link, 0, Some(first)),
        Kind::Pipe => (EntryType::Fifo, 0, None),
    };
    header.set_entry_type(kind);
    header.set_size(size);
    let path = if entry.path.as_os_str().is_empty() { Path::new(".") } else { &entry.path };
    match (link, file) {
        (Some(target), _) => builder.append_link(&mut header, path, target),
        // The header has promised this size, whatever happens to the file meanwhile.
        (None, Some(file)) => builder.append_data(&mut header, path, file.chain(io::repeat(0)).take(size)),
        (None, None) => builder.append_data(&mut header, path, io::empty()),
    }
}

pub(super) fn read_archive(
    input: impl Read,
    writer: &mut TreeWriter,
    rename: Option<&Path>,
) -> io::Result<()> {
    let allowed = Cell::new(ARCHIVE_HEADER_BYTES_MAX);
    let mut archive = Archive::new(BoundedReader { input, allowed: &allowed });
    for packed in archive.entries()? {
        // Its words may quote any bytes of the input.
        let mut packed = packed.map_err(|error| match error.kind() {
            io::ErrorKind::Other => {
                io::Error::new(io::ErrorKind::InvalidData, "it isn't a tar archive, or a damaged one")
            }
            _ => error,
        })?;
        let entry = entry_of(&mut packed, rename)?;
        allowed.set(u64::MAX);
        if let Some(entry) = entry {
            writer.replace(&entry, &mut packed)?;
        }
        io::copy(&mut packed, &mut io::sink())?;
        allowed.set(ARCHIVE_HEADER_BYTES_MAX);
    }
    writer.finish()
}

/// `None` for devices, and for records about the whole archive.
fn entry_of(packed: &mut tar::Entry<'_, impl Read>, rename: Option<&Path>) -> io::Result<Option<Entry>> {
    let path = |bytes: &[u8]| PathBuf::from(OsStr::from_bytes(bytes));
    let renamed = |path: PathBuf| {
        rename.map_or_else(|| path.clone(), |top| top.iter().chain(path.iter().skip(1)).collect())
    };
    let link = packed.link_name_bytes().map(|bytes| path(&bytes)).unwrap_or_default();
    let kind = match packed.header().entry_type() {
        EntryType::Directory => Kind::Directory,
        // Before POSIX a slash marked a directory.
        EntryType::Regular if packed.path_bytes().ends_with(b"/") => Kind::Directory,
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
            Kind::File { size: packed.size() }
        }
        EntryType::Symlink => Kind::Symlink { target: link },
        EntryType::Link => Kind::HardLink { first: renamed(link) },
        EntryType::Fifo => Kind::Pipe,
        _ => return Ok(None),
    };
    let mut extended = vec![];
    for record in packed.pax_extensions()?.into_iter().flatten().flatten() {
        if record.key_bytes().starts_with(b"GNU.sparse.") {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "it has sparse files in the POSIX format: pack it with `--format=gnu`",
            ));
        }
        let name = record.key_bytes().strip_prefix(ATTRIBUTE_RECORD.as_bytes());
        extended.extend(name.map(|name| (name.to_vec(), record.value_bytes().to_vec())));
    }
    let header = packed.header();
    let id = |id: io::Result<u64>| id.ok().and_then(|id| u32::try_from(id).ok()).unwrap_or_default();
    let modified = (header.mtime().ok().and_then(|time| time.try_into().ok()).unwrap_or_default(), 0);
    let attributes = Attributes {
        mode: header.mode()? & 0o7777,
        uid: id(header.uid()),
        gid: id(header.gid()),
        modified,
        extended,
    };
    Ok(Some(Entry { path: renamed(path(&packed.path_bytes())), kind, attributes }))
}

/// Bounds the headers, which the `tar` crate keeps in memory. That crate stops at the end mark, so the input never ends for it.
struct BoundedReader<'a, R> {
    input: R,
    allowed: &'a Cell<u64>,
}

impl<R: Read> Read for BoundedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        if count == 0 && !buffer.is_empty() {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "it isn't a tar archive, or its end is missing",
            ));
        }
        let too_long = || {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("an entry's headers have more than {ARCHIVE_HEADER_BYTES_MAX} bytes"),
            )
        };
        self.allowed.set(self.allowed.get().checked_sub(count as u64).ok_or_else(too_long)?);
        Ok(count)
    }
}

struct PartWriter<'a>(&'a mpsc::Sender<io::Result<Bytes>>);

impl Write for PartWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let part = bytes.get(..ARCHIVE_PART_BYTES).unwrap_or(bytes);
        self.0.blocking_send(Ok(Bytes::copy_from_slice(part))).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct PartReader {
    parts: mpsc::Receiver<Bytes>,
    part: Bytes,
}

impl Read for PartReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.part.is_empty() {
            let Some(part) = self.parts.blocking_recv() else { return Ok(0) };
            self.part = part;
        }
        let count = buffer.len().min(self.part.len());
        self.part.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}
