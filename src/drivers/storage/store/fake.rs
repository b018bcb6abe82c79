//! A store of plain copies in the directory that its location names. Nodes of a test share it by that path.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use async_trait::async_trait;
use mill_model::Bytes;
use mill_model::backup::Snapshot;

use super::{LeftOutList, SaveSource, StoreAnswer, StoreError, StoreRequest, StoreTask, Stores};
use crate::tree;

#[derive(Debug, Clone, Default)]
pub struct FakeStores;

#[async_trait]
impl Stores for FakeStores {
    async fn run(
        &self,
        StoreRequest { access, task, .. }: StoreRequest,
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
            mill_local::tree::linux::copy(&File::open(from)?, &File::open(to)?, &|| true)
        };
        let write = |all: &[Snapshot]| fs::write(&index, serde_json::to_vec(all)?);
        let snapshots = match task {
            StoreTask::Open { .. } | StoreTask::Prune { .. } => vec![],
            StoreTask::Restore { id, directory: None, .. } => {
                fs::read_dir(store.join(id)).map(|_| vec![]).map_err(StoreError::failed)?
            }
            StoreTask::List => {
                all.sort_by_key(|snapshot| snapshot.at);
                all
            }
            StoreTask::Save { series, at, written_by, sources } => {
                let first = all.len();
                for SaveSource { directory, subject, left_out, .. } in sources {
                    // The directories of forgotten snapshots stay, so no id is used twice.
                    let number = fs::read_dir(store).map_err(StoreError::failed)?.count();
                    let id = format!("{number:08x}").repeat(8);
                    let saved = store.join(&id);
                    copy(&directory, &saved).map_err(StoreError::failed)?;
                    left_out.map_or(Ok(()), |it| add_left_out(&it, &saved)).map_err(StoreError::failed)?;
                    all.push(Snapshot {
                        id,
                        series: series.clone(),
                        subject,
                        at,
                        bytes: Bytes(size(&saved)),
                        written_by,
                    });
                }
                write(&all).map_err(StoreError::failed)?;
                all.split_off(first)
            }
            StoreTask::Forget { ids } => {
                all.retain(|snapshot| !ids.contains(&snapshot.id));
                write(&all).map_err(StoreError::failed)?;
                vec![]
            }
            StoreTask::Restore { id, directory: Some(directory), .. } => {
                copy(&store.join(id), &directory).map_err(StoreError::failed)?;
                vec![]
            }
        };
        Ok(StoreAnswer { snapshots, ..StoreAnswer::default() })
    }
}

fn add_left_out(LeftOutList { list, original }: &LeftOutList, to: &Path) -> io::Result<()> {
    for file in tree::LeftOutFiles::open(list, original)? {
        let mut file = file?;
        let mut saved = File::create(to.join(&file.entry.path))?;
        io::copy(&mut file, &mut saved)?;
    }
    Ok(())
}

fn size(path: &Path) -> u64 {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => {
            fs::read_dir(path).into_iter().flatten().flatten().map(|entry| size(&entry.path())).sum()
        }
        Ok(found) => found.len(),
        Err(_) => 0,
    }
}
