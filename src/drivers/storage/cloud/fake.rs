//! A provider in memory.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use mill_model::Bytes;
use mill_model::cloud::{Server, ServerListing};

use super::{Account, Change, Cloud, CloudError, VolumeListing};

/// A provider of a test. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct FakeCloud(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    servers: Vec<ServerListing>,
    volumes: BTreeMap<String, VolumeListing>,
    is_down: bool,
    ignores_detaches: bool,
}

impl FakeCloud {
    pub fn add_server(&self, server: ServerListing) {
        self.state().servers.push(server);
    }

    /// From now on each request fails, or none does.
    pub fn go_down(&self, is_down: bool) {
        self.state().is_down = is_down;
    }

    /// From now on a detach succeeds without an effect, or has one again.
    pub fn ignore_detaches(&self, ignores: bool) {
        self.state().ignores_detaches = ignores;
    }

    /// Gives all volumes to a server, as a person does in the provider's console.
    pub fn attach_all(&self, server: Option<u64>) {
        self.state().volumes.values_mut().for_each(|volume| volume.server = server);
    }

    pub fn all(&self) -> Vec<VolumeListing> {
        self.state().volumes.values().cloned().collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn ready(&self) -> Result<MutexGuard<'_, State>, CloudError> {
        Some(self.state()).filter(|state| !state.is_down).ok_or_else(|| refused(503, "it is down"))
    }
}

#[async_trait]
impl Cloud for FakeCloud {
    async fn servers(&self, _: &Account) -> Result<Vec<ServerListing>, CloudError> {
        Ok(self.ready()?.servers.clone())
    }

    async fn volumes(&self, _: &Account, name: Option<&str>) -> Result<Vec<VolumeListing>, CloudError> {
        Ok(self
            .ready()?
            .volumes
            .values()
            .filter(|it| name.is_none_or(|name| it.name == name))
            .cloned()
            .collect())
    }

    async fn volume(&self, _: &Account, id: &str) -> Result<Option<VolumeListing>, CloudError> {
        Ok(self.ready()?.volumes.get(id).cloned())
    }

    async fn create(
        &self,
        _: &Account,
        name: &str,
        size: Bytes,
        near: &Server,
    ) -> Result<VolumeListing, CloudError> {
        let [id, name, device] = [name; 3].map(str::to_owned);
        let volume = VolumeListing { id, name, size, region: near.region.clone(), server: None, device };
        self.ready()?.volumes.insert(volume.id.clone(), volume.clone());
        Ok(volume)
    }

    async fn change(&self, _: &Account, volume: &VolumeListing, change: Change) -> Result<(), CloudError> {
        let State { volumes, ignores_detaches, .. } = &mut *self.ready()?;
        let known = volumes.get_mut(&volume.id).ok_or_else(|| refused(404, "there is no such volume"))?;
        match change {
            Change::Attach(_) | Change::Destroy if known.server.is_some() => {
                return Err(refused(422, "it is attached"));
            }
            Change::Attach(server) => known.server = Some(server),
            Change::Detach(_) => known.server = known.server.filter(|_| *ignores_detaches),
            Change::Resize(size) => known.size = size,
            Change::Destroy => drop(volumes.remove(&volume.id)),
        }
        Ok(())
    }
}

fn refused(status: u16, message: &str) -> CloudError {
    CloudError::Refused { status, message: message.to_owned(), retry_after: None }
}
