//! Copies a directory of a node into a new volume there: most of it while it is in use, and the rest afterwards.

use std::time::Duration;

use mill_api::Api;
use mill_api::adoption::{MIRROR, MirrorPass, MirrorQuery};
use mill_api::client::ArchiveSocket;
use mill_api::transfers::{BEGIN, GET, TransferQuery, TransferRequest, TransferState};
use mill_model::{TransferId, VolumeId};
use mill_project::subjects::moves::DirectoryCopy;
use tokio::time::sleep;

use super::seeds::{new_volume, volumes_after_deletion};
use super::transfer::failure;
use crate::error::CliError;

/// Services are down meanwhile.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// An import that waits for its last pass. Dropping it leaves no volume.
pub(crate) struct DirectoryImport {
    volume: VolumeId,
    transfer: TransferId,
    socket: ArchiveSocket,
}

impl DirectoryImport {
    pub(crate) async fn begin(api: &Api, copy: DirectoryCopy) -> Result<Self, CliError> {
        let DirectoryCopy { node, source, volume, size } = copy;
        volumes_after_deletion(api, &volume).await?;
        let request = TransferRequest { size, ..new_volume(Some(node)) };
        let transfer = api.call(BEGIN, &volume, &request).await?.id;
        let socket = api.archive(MIRROR, &volume, &MirrorQuery { path: source }).await?;
        Ok(Self { volume, transfer, socket })
    }

    /// Copies the changes since the last pass. Returns the bytes of all passes.
    pub(crate) async fn pass(&mut self) -> Result<u64, CliError> {
        Ok(self.socket.mirror(MirrorPass::Live).await?)
    }

    /// Completes the volume. Nothing may write to the directory any more.
    pub(crate) async fn finish(mut self, api: &Api) -> Result<(), CliError> {
        self.socket.mirror(MirrorPass::Last).await?;
        loop {
            let transfer = api.call(GET, &self.volume, &TransferQuery::of(self.transfer)).await?;
            match transfer.state {
                TransferState::Done => return Ok(()),
                TransferState::Failed | TransferState::Cancelled => return Err(failure(&transfer)),
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }
}
