//! A store of plain copies in the directory that its location names. Nodes of a test share it by that path.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use mill_model::{Bytes, Timestamp};

use super::{Snapshot, StoreAnswer, StoreError, StoreRequest, StoreTask, Stores};
use crate::tree;

#[derive(Debug, Clone, Default)]
pub struct FakeStores;

impl Stores for FakeStores {
    async fn run(
        &self,
        StoreRequest { access, task }: StoreRequest,
        _: Arc<AtomicU64>,
    ) -> Result<StoreAnswer, StoreError> {
        let store = Path::new(&access.location);
        if !store.is_dir() {
            return Err(StoreError::Missing { location: access.location });
        }
        let index = store.join("index");
        let mut all: Vec<Snapshot> =
            fs::read(&index).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
        let copy = |from: &Path, to: &Path| -> io::Result<()> {
            fs::create_dir_all(to)?;
            tree::copy(&File::open(from)?, &File::open(to)?, &|| true)
        };
        let snapshots = match task {
            StoreTask::Open { .. } | StoreTask::Prune | StoreTask::Restore { directory: None, .. } => vec![],
            StoreTask::List => all,
            StoreTask::Save { directory, label, .. } => {
                let id = format!("{:08x}", all.len() + 1).repeat(8);
                copy(&directory, &store.join(&id)).map_err(StoreError::failed)?;
                all.push(Snapshot { id, label, at: Timestamp(all.len() as u64), bytes: Bytes(0) });
                fs::write(index, serde_json::to_vec(&all).map_err(StoreError::failed)?)
                    .map_err(StoreError::failed)?;
                all.split_off(all.len() - 1)
            }
            StoreTask::Restore { id, directory: Some(directory), .. } => {
                copy(&store.join(id), &directory).map_err(StoreError::failed)?;
                vec![]
            }
        };
        Ok(StoreAnswer { snapshots, ..StoreAnswer::default() })
    }
}
