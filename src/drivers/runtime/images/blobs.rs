//! Keeps the manifests, configs and layers of pushed images as files: `images/PROJECT/HEX` in the data directory.
//!
//! A blob that is arriving is `HEX.part`. It gets its name when it is complete, checked and synced, so a transfer goes on
//! where it stopped, also after a crash.
//!
//! # Why
//! Each project has its own blobs. Otherwise a deployer who knows a digest could name another project's layer in a manifest.
//! A push shares only the blobs of projects that its caller may see.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bytes::Bytes;
use mill_drivers_system::{files, host};
use mill_local::image::ContentHasher;
use mill_model::limits::{BLOB_PART_BYTES_MAX, MANIFEST_BYTES_MAX, PUSH_LEAVES_FREE_BYTES};
use mill_model::{Digest, ImageId, ImageRef, ProjectName};
use thiserror::Error;

use super::manifest::{self, Descriptor, Document};
use super::{InvalidImage, PullError};

#[derive(Debug, Clone)]
pub struct BlobStore {
    pub(super) root: PathBuf,
}

/// A project or a repository, which has its own directory of blobs.
pub trait BlobOwner: Sync {
    fn directory_name(&self) -> String;
}

impl BlobOwner for ProjectName {
    fn directory_name(&self) -> String {
        self.to_string()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blob {
    pub digest: Digest,
    pub size: u64,
}

/// A file of the store, as it was when it was listed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlobFile {
    /// `PROJECT/HEX`, with `.part` while it arrives.
    pub name: PathBuf,
    touched_at: SystemTime,
}

#[derive(Debug, Error)]
pub enum BlobError {
    #[error("the disk of {path} has room for {} MB of images, and {} MB are needed", .room >> 20, .needed.div_ceil(1 << 20))]
    NoRoom { path: PathBuf, room: u64, needed: u64 },
    #[error("the blob {digest} can't be used")]
    Unusable { digest: Digest, source: io::Error },
    #[error("failed to use {path}")]
    Io { path: PathBuf, source: io::Error },
}

impl Blob {
    /// Returns the config and the layers that a manifest names.
    ///
    /// # Errors
    /// It is no manifest of one image that Mill can run.
    pub fn of_manifest(image: &ImageRef, manifest: &[u8]) -> Result<(Self, Vec<Self>), PullError> {
        let blob = |Descriptor { digest, size, .. }| Self { digest, size };
        match manifest::read(image, None, manifest)? {
            Document::Manifest(manifest) => {
                Ok((blob(manifest.config), manifest.layers.into_iter().map(blob).collect()))
            }
            Document::Index(_) => {
                let reason = InvalidImage::MediaType { found: "an index".to_owned() };
                Err(PullError::Unusable { image: image.clone().into(), subject: "the manifest", reason })
            }
        }
    }

    /// Reads a stream to its end.
    ///
    /// # Errors
    /// The stream's.
    pub fn of(content: impl io::Read) -> io::Result<Self> {
        let mut hasher = ContentHasher::default();
        let size = hasher.consume(content)?;
        Ok(Self { digest: hasher.finish(), size })
    }
}

impl BlobStore {
    pub fn in_directory(data: &Path) -> Self {
        Self { root: data.join("images") }
    }

    pub fn directory_of(&self, owner: &dyn BlobOwner) -> PathBuf {
        self.root.join(owner.directory_name())
    }

    /// Returns the file system of the blobs. An operator may have mounted another one there.
    pub fn disk(&self) -> Option<host::Disk> {
        host::disk(&self.root)
    }

    /// Returns true if no blob was ever stored.
    pub fn is_unused(&self) -> bool {
        !self.root.exists()
    }

    /// Completes the blobs that have arrived, and returns the others, each with the bytes that are here. A blob that isn't
    /// what its digest says begins again.
    ///
    /// # Errors
    /// The disk has no room for them, or fails.
    pub async fn missing(
        &self,
        owner: &dyn BlobOwner,
        blobs: Vec<Blob>,
    ) -> Result<Vec<(Blob, u64)>, BlobError> {
        self.within(owner, move |directory| {
            let mut missing: Vec<(Blob, u64)> = vec![];
            for blob in blobs {
                let path = directory.join(blob.digest.hex());
                let here = complete(&path, &blob).map_err(failed(&path))?;
                let is_new = missing.iter().all(|(known, _)| *known != blob);
                missing.extend(here.filter(|_| is_new).map(|here| (blob, here)));
            }
            check_room(
                directory,
                missing.iter().fold(0, |sum, (blob, here)| sum.saturating_add(blob.size - here)),
            )?;
            Ok(missing)
        })
        .await
    }

    /// Gives a project the complete blobs that it lacks and one of `donors` has, as hard links.
    ///
    /// # Errors
    /// The disk fails.
    pub async fn share(
        &self,
        project: &ProjectName,
        donors: &[&ProjectName],
        blobs: &[Blob],
    ) -> Result<(), BlobError> {
        let donors: Vec<PathBuf> = donors.iter().map(|donor| self.directory_of(*donor)).collect();
        let names: Vec<String> = blobs.iter().map(|blob| blob.digest.hex().to_owned()).collect();
        self.within(project, move |directory| {
            for name in names.iter().filter(|name| !directory.join(name).exists()) {
                let Some(source) = donors.iter().map(|donor| donor.join(name)).find(|path| path.exists())
                else {
                    continue;
                };
                files::create_private_directory(directory).map_err(failed(directory))?;
                // A sweep or another push may come between, and a filesystem may lack links. The blob is uploaded then.
                if let Err(error) = fs::hard_link(&source, directory.join(name)) {
                    tracing::debug!(%error, blob = name, "a blob can't be shared");
                }
            }
            Ok(())
        })
        .await
    }

    /// Appends bytes to a blob if `offset` is its end. Returns the offset at which it goes on.
    ///
    /// # Errors
    /// The disk has no room for them, or fails.
    pub async fn append(
        &self,
        owner: &dyn BlobOwner,
        digest: &Digest,
        offset: u64,
        bytes: Bytes,
    ) -> Result<u64, BlobError> {
        let name = digest.hex().to_owned();
        self.within(owner, move |directory| {
            check_room(directory, bytes.len() as u64)?;
            let path = directory.join(name);
            let append = || {
                files::create_private_directory(directory)?;
                if let Ok(whole) = fs::metadata(&path) {
                    return Ok(whole.len());
                }
                let mut part = File::options().create(true).append(true).open(path.with_extension("part"))?;
                // Two users may send the same layer at once, and one of them may have completed it.
                part.lock()?;
                if part.metadata()?.len() == offset && !path.exists() {
                    part.write_all(&bytes)?;
                }
                Ok(part.metadata()?.len())
            };
            append().map_err(failed(&path))
        })
        .await
    }

    /// Stores a blob that is at hand.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub async fn put(&self, owner: &dyn BlobOwner, bytes: Bytes) -> Result<Digest, BlobError> {
        self.within(owner, move |directory| {
            let put = || {
                files::create_private_directory(directory)?;
                let digest = Blob::of(&*bytes)?.digest;
                let mut file = tempfile::NamedTempFile::new_in(directory)?;
                file.write_all(&bytes)?;
                file.as_file().sync_data()?;
                file.persist(directory.join(digest.hex()))?;
                directory.ancestors().take(3).try_for_each(files::sync).map(|()| digest)
            };
            put().map_err(failed(directory))
        })
        .await
    }

    /// Returns the next bytes of a complete blob, none at its end. `None` if it isn't here.
    ///
    /// # Errors
    /// The disk fails.
    pub async fn read(
        &self,
        owner: &dyn BlobOwner,
        digest: &Digest,
        offset: u64,
    ) -> Result<Option<Bytes>, BlobError> {
        let name = digest.hex().to_owned();
        self.within(owner, move |directory| read(&directory.join(name), offset, BLOB_PART_BYTES_MAX as u64))
            .await
    }

    /// Returns the blobs of an image, its manifest among them, and true if all are here.
    ///
    /// # Errors
    /// The disk fails.
    pub async fn parts(&self, id: &ImageId) -> Result<(Vec<Digest>, bool), BlobError> {
        let (image, digest) = (ImageRef::pushed(&id.repository), id.digest.clone());
        self.within(&id.repository.project, move |directory| {
            let manifest = read(&directory.join(digest.hex()), 0, MANIFEST_BYTES_MAX)?;
            let Some((config, mut blobs)) =
                manifest.and_then(|manifest| Blob::of_manifest(&image, &manifest).ok())
            else {
                return Ok((vec![], false));
            };
            blobs.push(config);
            let is_here = |blob: &Blob| {
                fs::metadata(directory.join(blob.digest.hex())).is_ok_and(|file| file.len() == blob.size)
            };
            let is_complete = blobs.iter().all(is_here);
            Ok((blobs.into_iter().map(|blob| blob.digest).chain([digest]).collect(), is_complete))
        })
        .await
    }

    /// Lists all files, complete or not.
    ///
    /// # Errors
    /// The disk fails.
    pub async fn files(&self) -> Result<Vec<BlobFile>, BlobError> {
        let root = self.root.clone();
        let list = move || {
            let mut all = vec![];
            for project in unless_missing(fs::read_dir(&root))?.into_iter().flatten() {
                let project = project?;
                for file in fs::read_dir(project.path())? {
                    let file = file?;
                    let name = Path::new(&project.file_name()).join(file.file_name());
                    all.extend(touched_at(&file.path())?.map(|touched_at| BlobFile { name, touched_at }));
                }
            }
            Ok(all)
        };
        files::off_thread(list).await.flatten().map_err(failed(&self.root))
    }

    /// Removes a file, unless a transfer has touched it since it was listed.
    ///
    /// # Errors
    /// The disk fails.
    pub async fn remove(&self, file: &BlobFile) -> Result<(), BlobError> {
        let (path, listed) = (self.root.join(&file.name), Some(file.touched_at));
        let remove = move || if touched_at(&path)? == listed { files::remove(&path) } else { Ok(()) };
        files::off_thread(remove).await.flatten().map_err(failed(&self.root))
    }

    pub(super) async fn within<T: Send + 'static>(
        &self,
        owner: &dyn BlobOwner,
        work: impl FnOnce(&Path) -> Result<T, BlobError> + Send + 'static,
    ) -> Result<T, BlobError> {
        let directory = self.directory_of(owner);
        files::off_thread(move || work(&directory)).await.map_err(failed(&self.root))?
    }
}

/// Returns the bytes that are here of a blob that is incomplete.
fn complete(path: &Path, blob: &Blob) -> io::Result<Option<u64>> {
    let arriving = path.with_extension("part");
    let part = unless_missing(File::open(&arriving))?;
    part.as_ref().map(File::lock).transpose()?;
    if let Some(whole) = unless_missing(File::open(path))? {
        // It is needed now, so no sweep may take it.
        whole.set_modified(SystemTime::now())?;
        let has_size = whole.metadata()?.len() == blob.size;
        // A wrong size may be the manifest's fault.
        if !has_size && Blob::of(&whole)?.digest != blob.digest {
            files::remove(path)?;
        }
        return Ok((!has_size).then_some(0));
    }
    let Some(part) = part else { return Ok(Some(0)) };
    match part.metadata()?.len() {
        here if here < blob.size => Ok(Some(here)),
        _ if Blob::of(&part)? != *blob => files::remove(&arriving).map(|()| Some(0)),
        _ => {
            part.sync_data()?;
            fs::rename(&arriving, path).map(|()| None)
        }
    }
}

pub(super) fn read(path: &Path, offset: u64, most: u64) -> Result<Option<Bytes>, BlobError> {
    let read = |mut file: File| {
        let mut bytes =
            Vec::with_capacity(usize::try_from(file.metadata()?.len().min(most)).unwrap_or_default());
        file.seek(SeekFrom::Start(offset))?;
        file.take(most).read_to_end(&mut bytes).map(|_| bytes.into())
    };
    unless_missing(File::open(path).and_then(read)).map_err(failed(path))
}

pub(super) fn check_room(directory: &Path, needed: u64) -> Result<(), BlobError> {
    let Some(disk) = host::disk(directory) else { return Ok(()) };
    let room = disk.free.0.saturating_sub(PUSH_LEAVES_FREE_BYTES.min(disk.size.0 / 20));
    if needed > room { Err(BlobError::NoRoom { path: disk.path, room, needed }) } else { Ok(()) }
}

fn touched_at(path: &Path) -> io::Result<Option<SystemTime>> {
    unless_missing(fs::metadata(path).and_then(|file| file.modified()))
}

pub(super) fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

pub(super) fn failed(path: &Path) -> impl FnOnce(io::Error) -> BlobError {
    move |source| BlobError::Io { path: path.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store() -> (tempfile::TempDir, BlobStore, ProjectName, Blob) {
        let data = tempfile::tempdir().unwrap();
        let store = BlobStore::in_directory(data.path());
        (data, store, "shop".parse().unwrap(), Blob::of(&b"abcdef"[..]).unwrap())
    }

    #[tokio::test]
    async fn transfer_goes_on_where_it_stopped_and_counts_only_when_it_is_right() {
        let (_data, store, shop, blob) = store();
        let append = |offset, bytes: &'static str| store.append(&shop, &blob.digest, offset, bytes.into());
        let here = async || {
            store
                .missing(&shop, vec![blob.clone(); 2])
                .await
                .unwrap()
                .iter()
                .map(|(_, here)| *here)
                .collect::<Vec<_>>()
        };
        assert_eq!(
            (append(0, "abc").await.unwrap(), append(0, "abc").await.unwrap(), append(5, "f").await.unwrap()),
            (3, 3, 3)
        );
        assert_eq!((here().await, store.read(&shop, &blob.digest, 0).await.unwrap()), (vec![3], None));
        append(3, "xyz").await.unwrap();
        assert_eq!(here().await, [0], "wrong bytes begin again");
        append(0, "abcdef").await.unwrap();
        assert!(here().await.is_empty());
        assert_eq!(append(6, "more").await.unwrap(), 6);
        assert_eq!(store.read(&shop, &blob.digest, 2).await.unwrap().unwrap(), "cdef");
        assert_eq!(store.read(&"blog".parse::<ProjectName>().unwrap(), &blob.digest, 0).await.unwrap(), None);
    }

    #[tokio::test]
    async fn shared_blob_comes_only_from_a_donor_and_outlives_it() {
        let (_data, store, shop, blob) = store();
        let (preview, blog) = ("shop-pr-1".parse().unwrap(), "blog".parse().unwrap());
        store.put(&shop, "abcdef".into()).await.unwrap();
        let original = store.files().await.unwrap().remove(0);
        for (donors, missing) in [(vec![&blog], 1), (vec![&blog, &shop], 0)] {
            store.share(&preview, &donors, std::slice::from_ref(&blob)).await.unwrap();
            assert_eq!(store.missing(&preview, vec![blob.clone()]).await.unwrap().len(), missing);
        }
        fs::remove_file(store.root.join(original.name)).unwrap();
        assert_eq!(store.read(&preview, &blob.digest, 0).await.unwrap().unwrap(), "abcdef");
    }

    #[tokio::test]
    async fn blob_without_room_is_refused_before_it_is_sent() {
        let (_data, store, shop, blob) = store();
        let refused = store.missing(&shop, vec![Blob { size: u64::MAX, ..blob }]).await;
        assert!(matches!(refused, Err(BlobError::NoRoom { .. })) && store.is_unused());
    }

    #[tokio::test]
    async fn blob_that_a_push_has_counted_on_since_the_listing_stays() {
        let (_data, store, shop, blob) = store();
        store.put(&shop, "abcdef".into()).await.unwrap();
        let name = Path::new("shop").join(blob.digest.hex());
        File::open(store.root.join(&name)).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        let listed = store.files().await.unwrap().remove(0);
        assert!(listed.name == name && store.missing(&shop, vec![blob]).await.unwrap().is_empty());
        store.remove(&listed).await.unwrap();
        store.remove(&store.files().await.unwrap()[0]).await.unwrap();
        assert_eq!(store.files().await.unwrap(), []);
    }
}
