//! Reads an image from the archive of `docker save`, or from an OCI layout in an archive or a directory.
//!
//! Nothing is extracted: the blobs are read where they lie. Plain layers are compressed into files without a name, which
//! leave nothing behind however the process ends. The formats are those of moby's image/spec/v1.2.md and of the OCI's
//! image-layout.md.

pub mod delta;
mod files;
mod select;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek as _};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use mill_model::Digest;
use mill_model::limits::{IMAGE_LAYERS_MAX, MANIFEST_BYTES_MAX};
use serde::de::DeserializeOwned;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use thiserror::Error;

pub use self::files::{CONTENT, LocalFiles, LocalFilesError};

/// The first bytes of compressed streams.
pub const GZIP: [u8; 2] = [0x1f, 0x8b];
pub const ZSTD: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// An image on this machine, ready to be sent.
#[derive(Debug)]
pub struct LocalImage {
    pub manifest: String,
    /// The name that its archive gives it.
    pub name: Option<String>,
    blobs: BTreeMap<Digest, Extent>,
}

#[derive(Debug, Error)]
pub enum ArchiveError {
    #[error("it can't be read as an archive of an image")]
    Unreadable(#[from] io::Error),
    #[error("it has no `{0}`")]
    Missing(String),
    #[error("its `{name}` can't be read")]
    Malformed { name: String, source: serde_json::Error },
    #[error("it has {0} images, not one")]
    Count(usize),
    #[error("it has {0} layers, more than can be stacked")]
    Layers(usize),
    #[error("it is made for {found}, and the cluster's nodes are {wanted}")]
    Platform { found: String, wanted: String },
    #[error("it lists an image for {0}, but lacks its data")]
    Incomplete(String),
    #[error("a temporary file can't be written in {}", temporary_directory().display())]
    Temporary(#[source] io::Error),
}

/// A stretch of a file.
#[derive(Debug, Clone)]
struct Extent {
    file: Arc<File>,
    start: u64,
    size: u64,
}

enum Members {
    Archive(BTreeMap<PathBuf, Extent>),
    Directory(PathBuf),
}

impl LocalImage {
    /// Reads an archive or a directory. `platform` is that of the nodes.
    ///
    /// # Errors
    /// It holds no single image for that platform.
    pub fn open(path: &Path, platform: &str) -> Result<Self, ArchiveError> {
        match path.is_dir() {
            true => Self::of(&Members::Directory(path.to_owned()), platform),
            false => Self::from_file(File::open(path)?, platform),
        }
    }

    /// Reads an archive from the standard input.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn from_stdin(platform: &str) -> Result<Self, ArchiveError> {
        #[cfg(unix)]
        let stdin = std::os::fd::AsFd::as_fd(&io::stdin()).try_clone_to_owned()?.into();
        // Windows calls a pipe a file, although it can't seek.
        #[cfg(windows)]
        let stdin = spool(io::stdin())?;
        Self::from_file(stdin, platform)
    }

    /// Reads an archive, which may be compressed or come through a pipe.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn from_file(mut file: File, platform: &str) -> Result<Self, ArchiveError> {
        if !file.metadata()?.is_file() {
            file = spool(file)?;
        }
        let mut head = [0; 2];
        read_at(&file, &mut head, 0)?;
        file.rewind()?;
        if head == GZIP {
            file = spool(MultiGzDecoder::new(file))?;
        }
        Self::of(&Members::Archive(list(&Arc::new(file))?), platform)
    }

    /// Returns at most `most` bytes of a blob.
    ///
    /// # Errors
    /// The image has no such blob, or the disk fails.
    pub fn read(&self, digest: &Digest, offset: u64, most: u64) -> io::Result<Vec<u8>> {
        let blob = self.blobs.get(digest).ok_or(io::ErrorKind::NotFound)?;
        let offset = offset.min(blob.size);
        Extent {
            file: Arc::clone(&blob.file),
            start: blob.start + offset,
            size: most.min(blob.size - offset),
        }
        .bytes()
    }

    /// Compressed bytes of its config and its layers.
    pub fn size(&self) -> u64 {
        self.blobs.values().map(|blob| blob.size).sum()
    }

    fn of(members: &Members, wanted: &str) -> Result<Self, ArchiveError> {
        let listing = select::for_platform(members, wanted)?;
        if listing.layers.len() > IMAGE_LAYERS_MAX {
            return Err(ArchiveError::Layers(listing.layers.len()));
        }
        let layers = listing.layers.iter().map(|name| members.get(name)).collect::<Result<Vec<_>, _>>()?;
        let name = listing.repo_tags.into_iter().flatten().next();
        Ok(Self { name, ..Self::assemble(members.get(&listing.config)?, &layers)? })
    }

    fn assemble(config: Extent, layers: &[Extent]) -> Result<Self, ArchiveError> {
        let mut parts = vec![("config.v1+json", digest_of(config.clone())?, config)];
        for some in layers.chunks(std::thread::available_parallelism().map_or(1, usize::from)) {
            std::thread::scope(|scope| {
                let threads: Vec<_> =
                    some.iter().map(|layer| scope.spawn(|| compressed(layer.clone()))).collect();
                let mut done = threads
                    .into_iter()
                    .map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
                done.try_for_each(|layer| layer.map(|layer| parts.push(layer)))
            })?;
        }
        let descriptor = |(kind, digest, extent): &(&str, Digest, Extent)| {
            let media_type = format!("application/vnd.oci.image.{kind}");
            json!({ "mediaType": media_type, "digest": digest, "size": extent.size })
        };
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": parts.first().map(descriptor),
            "layers": parts.iter().skip(1).map(descriptor).collect::<Vec<_>>(),
        });
        let blobs = parts.into_iter().map(|(_, digest, extent)| (digest, extent)).collect();
        Ok(Self { manifest: manifest.to_string(), name: None, blobs })
    }
}

/// Reads a stream to its end, and returns its SHA-256 digest.
///
/// # Errors
/// The stream's.
pub fn digest_of(content: impl Read) -> io::Result<Digest> {
    let mut hasher = Sha256::new();
    io::copy(&mut BufReader::with_capacity(1 << 18, content), &mut hasher)?;
    format!("sha256:{:x}", hasher.finalize()).parse().map_err(io::Error::other)
}

/// Creates a file without a name. Images are too large for a /tmp in memory.
///
/// # Errors
/// The directory can't be written.
pub(crate) fn temporary_file() -> Result<File, ArchiveError> {
    tempfile::tempfile_in(temporary_directory()).map_err(ArchiveError::Temporary)
}

fn temporary_directory() -> PathBuf {
    let on_disk = Path::new("/var/tmp");
    if cfg!(unix) && std::env::var_os("TMPDIR").is_none() && on_disk.is_dir() {
        on_disk.to_owned()
    } else {
        std::env::temp_dir()
    }
}

impl Members {
    fn get(&self, name: &str) -> Result<Extent, ArchiveError> {
        let found = match self {
            Self::Archive(members) => members.get(&clean(Path::new(name))).cloned(),
            Self::Directory(directory) => match File::open(directory.join(clean(Path::new(name)))) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                file => Some(Extent::whole(file?)?),
            },
        };
        found.ok_or_else(|| ArchiveError::Missing(name.to_owned()))
    }

    fn document<T: DeserializeOwned>(&self, name: &str) -> Result<T, ArchiveError> {
        let reader = BufReader::new(self.get(name)?.take(MANIFEST_BYTES_MAX));
        serde_json::from_reader(reader)
            .map_err(|source| ArchiveError::Malformed { name: name.to_owned(), source })
    }
}

impl Extent {
    fn whole(file: File) -> io::Result<Self> {
        Ok(Self { size: file.metadata()?.len(), file: Arc::new(file), start: 0 })
    }

    fn bytes(mut self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(self.size).map_err(io::Error::other)?];
        self.read_exact(&mut bytes).map(|()| bytes)
    }
}

impl Read for Extent {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let most = usize::try_from(self.size).unwrap_or(usize::MAX).min(buffer.len());
        let count = read_at(&self.file, buffer.split_at_mut(most).0, self.start)?;
        if count == 0 && most > 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the archive is cut off"));
        }
        self.start += count as u64;
        self.size -= count as u64;
        Ok(count)
    }
}

/// Finds the files of an archive. Docker writes a layer that occurs twice as a link.
fn list(file: &Arc<File>) -> io::Result<BTreeMap<PathBuf, Extent>> {
    let (mut members, mut links) = (BTreeMap::new(), vec![]);
    for entry in tar::Archive::new(&**file).entries_with_seek()? {
        // Its message would quote the bytes of a file that is no archive.
        let entry =
            entry.map_err(|error| io::Error::new(error.kind(), "it is no tar file, or is cut off"))?;
        let path = clean(&entry.path()?);
        match entry.link_name()? {
            Some(target) if entry.header().entry_type().is_symlink() => {
                links.push((clean(&path.with_file_name(&*target)), path));
            }
            Some(target) => links.push((clean(&target), path)),
            None => {
                _ = members.insert(
                    path,
                    Extent { file: Arc::clone(file), start: entry.raw_file_position(), size: entry.size() },
                );
            }
        }
    }
    for (target, path) in links {
        members.extend(members.get(&target).cloned().map(|extent| (path, extent)));
    }
    Ok(members)
}

/// Returns a layer as it is sent, with the end of its media type.
fn compressed(layer: Extent) -> Result<(&'static str, Digest, Extent), ArchiveError> {
    let head = Extent { size: layer.size.min(4), ..layer.clone() }.bytes()?;
    let (kind, layer) = match head.as_slice() {
        head if head.starts_with(&GZIP) => ("layer.v1.tar+gzip", layer),
        head if head == ZSTD => ("layer.v1.tar+zstd", layer),
        _ => {
            let mut encoder = GzEncoder::new(temporary_file()?, Compression::new(3));
            io::copy(&mut BufReader::with_capacity(1 << 18, layer), &mut encoder).map_err(of_copying)?;
            ("layer.v1.tar+gzip", Extent::whole(encoder.finish().map_err(of_copying)?)?)
        }
    };
    Ok((kind, digest_of(layer.clone())?, layer))
}

fn spool(mut from: impl Read) -> Result<File, ArchiveError> {
    let mut file = temporary_file()?;
    io::copy(&mut from, &mut file).map_err(of_copying)?;
    file.rewind()?;
    Ok(file)
}

/// On Windows this also moves the file's cursor.
fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    #[cfg(unix)]
    return std::os::unix::fs::FileExt::read_at(file, buffer, offset);
    #[cfg(windows)]
    return std::os::windows::fs::FileExt::seek_read(file, buffer, offset);
}

fn of_copying(error: io::Error) -> ArchiveError {
    if error.kind() == io::ErrorKind::StorageFull { ArchiveError::Temporary(error) } else { error.into() }
}

/// Returns a path that stays within its archive or directory.
fn clean(path: &Path) -> PathBuf {
    let mut clean = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => clean.push(name),
            Component::ParentDir => _ = clean.pop(),
            _ => {}
        }
    }
    clean
}

#[cfg(test)]
mod tests;
