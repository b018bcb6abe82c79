//! Trees as tar archives, in parts that travel over a connection.
//!
//! An archive counts only with its end mark, and one whose tree can't be read never gets that. So half of a tree isn't taken
//! for the whole.

mod names;
mod pax;

use std::cell::{Cell, RefCell};
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use bytes::{Buf as _, Bytes};
use flate2::read::MultiGzDecoder;
use mill_model::limits::{ARCHIVE_HEADER_BYTES_MAX, ARCHIVE_PART_BYTES};
use tar::{Archive, Builder, EntryType, Header};
use tokio::sync::{mpsc, oneshot};

use super::{Attributes, Entry, EntryWriter, Kind, OpenEntry, TreeWriter, Walk, at};
use crate::files;
use pax::Records;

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
                "it is compressed with {format}; only tar and tar.gz are supported, also from a pipe"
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
/// called `rename`, if that is given. The work stops when it is dropped.
pub fn unpack(
    mut writer: TreeWriter,
    rename: Option<PathBuf>,
) -> (mpsc::Sender<Bytes>, impl Future<Output = io::Result<TreeWriter>>) {
    let (sender, parts) = mpsc::channel(PARTS_WAITING);
    let (cancelled, waiting) = oneshot::channel::<()>();
    let work = move || {
        read_archive(PartReader { parts, part: Bytes::new() }, &mut writer, rename.as_deref(), &|| {
            cancelled.is_closed()
        })?;
        Ok(writer)
    };
    let unpacked = async move {
        let _waiting = waiting;
        files::off_thread(work).await.flatten()
    };
    (sender, unpacked)
}

fn produce(sender: &mpsc::Sender<io::Result<Bytes>>, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) {
    let mut output = BufWriter::with_capacity(ARCHIVE_PART_BYTES, PartWriter(sender));
    if let Err(error) = write(&mut output).and_then(|()| output.flush()) {
        drop(output.into_parts());
        // A receiver that has left needs no reason.
        let _ = sender.blocking_send(Err(error));
    }
}

pub(super) fn write_archive(
    walk: impl Iterator<Item = io::Result<OpenEntry>>,
    output: &mut dyn Write,
) -> io::Result<()> {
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
    let Attributes { mode, uid, gid, modified, .. } = &entry.attributes;
    let mut records = pax::records_of(&entry.attributes);
    // The `tar` crate would drop `./` and `//` from it.
    if let Kind::Symlink { target } = &entry.kind
        && target.components().collect::<PathBuf>().as_os_str() != target.as_os_str()
    {
        records.push(("linkpath".to_owned(), target.as_os_str().as_encoded_bytes().to_vec()));
    }
    pax::append(builder, &records)?;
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
    writer: &mut impl EntryWriter,
    rename: Option<&Path>,
    is_cancelled: &dyn Fn() -> bool,
) -> io::Result<()> {
    let allowed = Cell::new(ARCHIVE_HEADER_BYTES_MAX);
    let headers = RefCell::new(vec![]);
    let mut archive = Archive::new(BoundedReader { input, allowed: &allowed, headers: &headers });
    for packed in archive.entries()? {
        // Its words may quote any bytes of the input.
        let packed = packed.map_err(|error| match error.kind() {
            io::ErrorKind::Other => {
                io::Error::new(io::ErrorKind::InvalidData, "it isn't a tar archive, or is damaged")
            }
            _ => error,
        })?;
        let read = headers.take();
        // They are whole blocks, and follow the padding of the previous entry.
        let records = Records::in_headers(&read[read.len() % size_of::<Header>()..])?;
        let entry = entry_of(&packed, &records, rename, writer.keeps_attributes())?;
        allowed.set(u64::MAX);
        let mut packed = CancellableReader { input: packed, is_cancelled };
        if let Some(entry) = entry {
            writer.replace(&entry, &mut packed)?;
        }
        io::copy(&mut packed, &mut io::sink())?;
        allowed.set(ARCHIVE_HEADER_BYTES_MAX);
    }
    check_end(CancellableReader { input: archive.into_inner().input, is_cancelled })?;
    writer.finish()
}

/// Only zeros may follow the last entry. The `tar` crate stops at the first such block, which may be a header that was destroyed.
fn check_end(rest: impl Read) -> io::Result<()> {
    let mut bytes = io::BufReader::new(rest).bytes();
    match bytes.find(|byte| !matches!(byte, Ok(0))).transpose()? {
        None => Ok(()),
        Some(_) => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "it is damaged: an entry has lost its header, or a second archive follows the first",
        )),
    }
}

/// `None` for devices, and for records about the whole archive.
fn entry_of(
    packed: &tar::Entry<'_, impl Read>,
    records: &Records<'_>,
    rename: Option<&Path>,
    keeps_attributes: bool,
) -> io::Result<Option<Entry>> {
    let renamed = |path: PathBuf| {
        rename.map_or_else(|| path.clone(), |top| top.iter().chain(path.iter().skip(1)).collect())
    };
    let name = names::entry(records.get("path").unwrap_or(&packed.path_bytes()))?;
    let plain_link = packed.link_name_bytes();
    let link = records.get("linkpath").or(plain_link.as_deref()).unwrap_or_default();
    let kind = match packed.header().entry_type() {
        EntryType::Directory => Kind::Directory,
        // Before POSIX a slash marked a directory.
        EntryType::Regular if name.as_os_str().as_encoded_bytes().ends_with(b"/") => Kind::Directory,
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
            Kind::File { size: packed.size() }
        }
        EntryType::Symlink => Kind::Symlink { target: names::path(link) },
        EntryType::Link => Kind::HardLink { first: renamed(names::entry(link)?) },
        EntryType::Fifo => Kind::Pipe,
        // GNU tar writes these with `--listed-incremental` and `--multi-volume`.
        other if other.as_byte() == b'D' => Kind::Directory,
        other if other.as_byte() == b'M' => {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "it is one part of a multi-volume archive",
            ));
        }
        _ => return Ok(None),
    };
    let unsupported = |what: &str| {
        at(&name)(io::Error::new(io::ErrorKind::Unsupported, format!("{what}: pack it with `--format=gnu`")))
    };
    if records.is_sparse() {
        return Err(unsupported("it has sparse files in the POSIX format"));
    }
    if records.number("size").is_some_and(|size| size != packed.size()) {
        return Err(unsupported("its size follows an attribute with a line break"));
    }
    let header = packed.header();
    let id = |key, plain: io::Result<u64>| u32::try_from(records.number(key).or(plain.ok())?).ok();
    let attributes = Attributes {
        mode: header.mode()? & 0o7777,
        uid: id("uid", header.uid()).unwrap_or_default(),
        gid: id("gid", header.gid()).unwrap_or_default(),
        // GNU tar writes times before 1970 in two's complement.
        modified: records.modified().unwrap_or((header.mtime().unwrap_or_default().cast_signed(), 0)),
        extended: if keeps_attributes { records.extended_attributes().map_err(at(&name))? } else { vec![] },
    };
    Ok(Some(Entry { path: renamed(name), kind, attributes }))
}

/// Bounds the headers, which the `tar` crate keeps in memory. That crate stops at the end mark, so the input never ends for it.
struct BoundedReader<'a, R> {
    input: R,
    /// `u64::MAX` while an entry's content is read.
    allowed: &'a Cell<u64>,
    /// The bytes since the last entry's content.
    headers: &'a RefCell<Vec<u8>>,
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
        if self.allowed.get() != u64::MAX {
            self.allowed.set(self.allowed.get().checked_sub(count as u64).ok_or_else(too_long)?);
            self.headers.borrow_mut().extend(&buffer[..count]);
        }
        Ok(count)
    }
}

/// The holes of a sparse file need no input, so the end of the input doesn't stop them.
struct CancellableReader<'a, R> {
    input: R,
    is_cancelled: &'a dyn Fn() -> bool,
}

impl<R: Read> Read for CancellableReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if (self.is_cancelled)() {
            return Err(io::Error::other("it was cancelled"));
        }
        self.input.read(buffer)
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
