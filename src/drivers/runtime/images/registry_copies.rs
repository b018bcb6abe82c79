//! Keeps this node's copies of registry images as files: `registry-images/REPOSITORY/HEX` in the data directory.
//!
//! `HEX.image` exists once a copy is complete. It has the image's name, and then the digest of each blob, one on each line.
//!
//! # Why
//! Each repository has its own blobs. Otherwise a manifest of any registry could name the layer of a private image.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use mill_drivers_system::files;
use mill_drivers_system::host::{self, Disk};
use mill_model::{Digest, ImageRef};
use sha2::{Digest as _, Sha256};

use super::blobs::{BlobOwner, failed, unless_missing};
use super::{BlobError, BlobStore};

const INDEX_EXTENSION: &str = "image";

#[derive(Debug, Clone)]
pub struct RegistryCopies {
    pub blobs: BlobStore,
}

/// A complete copy.
struct Index {
    image: ImageRef,
    /// The index itself and the blobs.
    files: Vec<PathBuf>,
}

impl BlobOwner for ImageRef {
    /// A repository's name may be longer than a file's.
    fn directory_name(&self) -> String {
        mill_model::names::hex(&Sha256::digest(format!("{}/{}", self.registry, self.repository)))
    }
}

impl RegistryCopies {
    pub const DIRECTORY: &str = "registry-images";

    pub fn in_directory(data: &Path) -> Self {
        Self { blobs: BlobStore { root: data.join(Self::DIRECTORY) } }
    }

    pub fn disk(&self) -> Option<Disk> {
        host::disk(&self.blobs.root)
    }

    /// Records that all these blobs of a pinned image are here.
    ///
    /// # Errors
    /// The disk fails.
    pub async fn complete(&self, image: &ImageRef, blobs: &[Digest]) -> Result<(), BlobError> {
        let name = Path::new(image.digest.as_ref().map_or("", Digest::hex)).with_extension(INDEX_EXTENSION);
        let lines: Vec<String> =
            [image.untagged().to_string()].into_iter().chain(blobs.iter().map(Digest::to_string)).collect();
        self.blobs
            .within(image, move |directory| {
                files::replace(&directory.join(name), &[lines.join("\n").as_bytes()])
                    .map_err(failed(directory))
            })
            .await
    }

    /// Removes all other images, and returns the complete copies that are left. An incomplete one keeps its repository's blobs.
    ///
    /// # Errors
    /// The disk fails.
    pub async fn retain(&self, wanted: BTreeSet<ImageRef>) -> Result<BTreeSet<ImageRef>, BlobError> {
        let root = self.blobs.root.clone();
        let retain = move || {
            let mut complete = BTreeSet::new();
            for directory in unless_missing(fs::read_dir(&root))?.into_iter().flatten() {
                let directory = directory?;
                let own = wanted.iter().filter(|image| directory.file_name() == *image.directory_name());
                complete.extend(sweep(&directory.path(), &own.collect())?);
            }
            Ok(complete)
        };
        files::off_thread(retain).await.flatten().map_err(failed(&self.blobs.root))
    }
}

fn sweep(directory: &Path, wanted: &BTreeSet<&ImageRef>) -> io::Result<Vec<ImageRef>> {
    if wanted.is_empty() {
        return fs::remove_dir_all(directory).map(|()| vec![]);
    }
    let all: Vec<PathBuf> =
        fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
    let kept: Vec<Index> = all
        .iter()
        .filter_map(|path| read_index(path))
        .filter(|index| wanted.contains(&index.image))
        .collect();

    let is_fetching = kept.len() < wanted.len();
    for path in &all {
        let is_kept = kept.iter().any(|index| index.files.contains(path));
        if !is_kept && (is_index(path) || !is_fetching) {
            files::remove(path)?;
        }
    }
    Ok(kept.into_iter().map(|index| index.image).collect())
}

fn is_index(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == INDEX_EXTENSION)
}

/// `None` for another file, and for a copy that lacks a blob.
fn read_index(path: &Path) -> Option<Index> {
    let text = is_index(path).then(|| fs::read_to_string(path).ok())??;
    let mut lines = text.lines();
    let image = lines.next()?.parse().ok()?;
    let blobs = lines.map(|line| Some(path.with_file_name(line.parse::<Digest>().ok()?.hex())));
    let files: Vec<PathBuf> = blobs.chain([Some(path.to_owned())]).collect::<Option<_>>()?;
    files.iter().all(|file| file.exists()).then_some(Index { image, files })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn blobs_stay_as_long_as_a_wanted_version_may_need_them() {
        let data = tempfile::tempdir().unwrap();
        let copies = RegistryCopies::in_directory(data.path());
        let version = |digit: u8| format!("r.test/web@sha256:{digit:064}").parse::<ImageRef>().unwrap();
        let (old, new) = (version(1), version(2));
        let shared = copies.blobs.put(&old, "shared".into()).await.unwrap();
        let own = copies.blobs.put(&old, "own".into()).await.unwrap();
        let has = async |blob| copies.blobs.read(&new, blob, 0).await.unwrap().is_some();
        copies.complete(&old, &[shared.clone(), own.clone()]).await.unwrap();
        assert_eq!(copies.retain([old.clone()].into()).await.unwrap(), [old].into());

        assert!(copies.retain([new.clone()].into()).await.unwrap().is_empty());
        assert!(has(&shared).await && has(&own).await);
        copies.complete(&new, std::slice::from_ref(&shared)).await.unwrap();
        assert_eq!(copies.retain([new.clone()].into()).await.unwrap(), [new.clone()].into());
        assert!(has(&shared).await && !has(&own).await);

        let other: ImageRef = format!("evil.test/web@sha256:{:064}", 2).parse().unwrap();
        assert_eq!(copies.blobs.read(&other, &shared, 0).await.unwrap(), None);
        fs::remove_file(copies.blobs.directory_of(&new).join(shared.hex())).unwrap();
        assert!(copies.retain([new].into()).await.unwrap().is_empty());
    }
}
