//! Finds the large files of a deploy, which came as images, among containerd's snapshots.
//!
//! # Why
//! Such an image has one layer, so its directory can be bind-mounted as it is. containerd tells that directory only for a
//! snapshot on top of it. One is prepared for a moment under the container's name, by which it is also removed after a crash.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use containerd_client::types::Mount as SnapshotMount;
use mill_local::image::CONTENT;
use mill_model::ImageRef;

use super::binds::bind;
use crate::containerd::{Containerd, SNAPSHOTTER};
use crate::containers::{Launch, Mount, StartError};
use crate::images;

/// A label with this prefix refers to a snapshot (containerd's docs/garbage-collection.md).
pub(super) const LABEL_PREFIX: &str = "containerd.io/gc.ref.snapshot.";

#[derive(Default)]
pub(super) struct FileImages {
    pub(super) mounts: Vec<Mount>,
    /// Labels by which the container's record keeps the layers from containerd's garbage collector.
    pub(super) labels: HashMap<String, String>,
}

/// `containerd` must hold the lease of the container's start.
pub(super) async fn find(containerd: &Containerd, launch: &Launch) -> Result<FileImages, StartError> {
    let mut found = FileImages::default();
    let key = launch.name.to_string();
    for (index, file) in launch.options.files.iter().enumerate() {
        let Some(image) = &file.image else { continue };
        let chain = chain(containerd, image).await?;
        let mounts = containerd.prepare_snapshot(&key, &chain, HashMap::new()).await?;
        containerd.remove_snapshot(&key).await?;
        let source = content(&mounts)
            .map_err(|source| StartError::FileImage { path: file.path.clone(), source: Arc::new(source) })?;
        found.mounts.push(bind(source, &file.path, true));
        found.labels.insert(format!("{LABEL_PREFIX}{SNAPSHOTTER}/{index}"), chain);
    }
    Ok(found)
}

async fn chain(containerd: &Containerd, image: &ImageRef) -> Result<String, StartError> {
    let unpacked =
        images::ready(containerd, image).await.map_err(|error| StartError::Image(Box::new(error)))?;
    unpacked.map(|unpacked| unpacked.chain).ok_or_else(|| StartError::NoImage { image: image.clone() })
}

/// Any deployer can push an image. A link in place of the content would lead to the node's own files.
fn content(mounts: &[SnapshotMount]) -> io::Result<PathBuf> {
    let lower =
        mounts.iter().flat_map(|mount| &mount.options).find_map(|option| option.strip_prefix("lowerdir="));
    let layer = lower.filter(|layers| !layers.contains(':'));
    let path = Path::new(layer.ok_or_else(|| io::Error::other("it must have one layer"))?).join(CONTENT);
    let kind = fs::symlink_metadata(&path)?;
    if kind.is_dir() || kind.is_file() {
        Ok(path)
    } else {
        Err(io::Error::other(format!("its /{CONTENT} is neither a file nor a directory")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_is_a_file_or_directory_of_a_single_layer() {
        let snapshots = tempfile::tempdir().unwrap();
        let at = |name: &str| snapshots.path().join(name).display().to_string();
        for directory in ["plain/content", "link", "empty"] {
            fs::create_dir_all(at(directory)).unwrap();
        }
        std::os::unix::fs::symlink(at("plain"), at("link/content")).unwrap();
        let both = format!("{}:{}", at("plain"), at("empty"));
        for (layers, is_mounted) in
            [(at("plain"), true), (at("link"), false), (at("empty"), false), (both, false)]
        {
            let mount =
                SnapshotMount { options: vec![format!("lowerdir={layers}")], ..SnapshotMount::default() };
            assert_eq!(content(&[mount]).is_ok(), is_mounted, "{layers}");
        }
    }
}
