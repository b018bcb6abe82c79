//! Sends an archive to a transfer.

use mill_api::Api;
use mill_api::transfers::{CANCEL, UPLOAD, UploadQuery};
use mill_local::tree::archive;
use mill_model::VolumeId;

use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::signals::interrupted;

/// Sends the files of an import that has begun. Cancels the import if that fails.
pub(crate) async fn upload(
    api: &Api,
    id: &VolumeId,
    query: UploadQuery,
    parts: archive::Parts,
    unreadable: impl FnOnce(std::io::Error) -> CliError,
) -> Result<(), CliError> {
    let send = async { api.archive(UPLOAD, id, &query).await?.send(parts).await?.map_err(unreadable) };
    let sent = tokio::select! {
        sent = send => sent,
        () = interrupted() => Err(CliError::new(Exit::Interrupted, format!("{id} wasn't imported")).hint("the volume is unchanged")),
    };
    if sent.is_err() {
        // Its node would cancel it too, a moment later. The next attempt needn't wait for that.
        drop(api.call(CANCEL, id, &()).await);
    }
    sent.map(drop)
}
