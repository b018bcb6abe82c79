//! Saves pushed images in the backup store, and brings them back from it.
//!
//! A snapshot has the blobs of one image. They pass through a temporary blob store, so their digests are checked both ways.

use std::path::PathBuf;
use std::sync::Arc;

use mill_drivers_runtime::images::BlobStore;
use mill_drivers_storage::store::{self, SaveSource, StoreTask};
use mill_drivers_system::files::off_thread;
use mill_model::ImageId;
use mill_model::backup::{Snapshot, Subject};

use super::store::OpenStore;
use crate::images::ImageCopies;
use crate::kit::Crash;
use crate::member::MemberContext;

pub async fn save(node: &MemberContext, store: &OpenStore, id: &ImageId) -> Result<(), Crash> {
    let staging = Staging::new(node, "outgoing-image").await?;
    let save = async {
        ImageCopies::of(node).copy_to(id, &staging.blobs).await?;
        let source = SaveSource {
            directory: staging.blobs.directory_of(&id.repository.project),
            subject: Subject::Image { repository: id.repository.clone(), digest: id.digest.clone() },
            parent: None,
            change_times: None,
            left_out: None,
            device: None,
        };
        Ok::<_, Crash>(store.save(node.now(), vec![source], Arc::default()).await?)
    };
    let saved = save.await;
    staging.clear().await?;
    saved.map(drop)
}

pub async fn restore(
    node: &MemberContext,
    store: &OpenStore,
    id: &ImageId,
    snapshot: &Snapshot,
) -> Result<(), Crash> {
    let staging = Staging::new(node, "incoming-image").await?;
    let restore = async {
        let directory = staging.blobs.directory_of(&id.repository.project);
        tokio::fs::create_dir_all(&directory).await?;
        let task = StoreTask::Restore { id: snapshot.id.clone(), directory: Some(directory), size: None };
        store.run(task, Arc::default()).await?;
        let own = ImageCopies::of(node);
        own.reading_from(staging.blobs.clone()).copy_to(id, &own.store).await
    };
    let restored = restore.await;
    staging.clear().await?;
    restored
}

/// A temporary blob store. Its name is fixed, so the next use removes what a killed daemon has left.
struct Staging {
    directory: PathBuf,
    blobs: BlobStore,
}

impl Staging {
    async fn new(node: &MemberContext, name: &str) -> std::io::Result<Self> {
        let directory = node.home.path().join(store::DIRECTORY).join(name);
        let staging = Self { blobs: BlobStore::in_directory(&directory), directory };
        staging.clear().await?;
        Ok(staging)
    }

    async fn clear(&self) -> std::io::Result<()> {
        let directory = self.directory.clone();
        match off_thread(move || std::fs::remove_dir_all(directory)).await? {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}
