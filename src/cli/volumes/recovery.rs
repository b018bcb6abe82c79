//! Explains how replaced and deleted data is brought back.

use mill_api::Api;
use mill_api::transfers::{REPLACED, Transfer, TransferKind};
use mill_model::VolumeId;
use mill_model::limits::DISK_RECLAIM_PERCENT;

use crate::error::CliError;
use crate::ui::Ui;

/// Says how to bring deleted volumes back, and how to free their space.
pub(crate) fn explain_recovery(ui: &mut Ui<'_>, volumes: &[VolumeId]) -> Result<(), CliError> {
    let Some(first) = volumes.first() else { return Ok(()) };
    let (revert, delete) = match volumes {
        [_] => (format!("`mill volume revert {first}` brings it back"), "it"),
        _ => (format!("`mill volume revert --all -p {}` brings it back", first.project), "one volume"),
    };
    ui.say(&format!(
        "the data is kept for a day, unless its disk is {DISK_RECLAIM_PERCENT}% full or the space is needed: {revert}, \
         and `mill volume replaced {first} --delete` removes {delete} now"
    ))
}

/// Says how to undo a completed transfer, if its node has kept the previous data. Nodes of earlier versions keep none.
pub(crate) async fn explain_undo(
    ui: &mut Ui<'_>,
    api: &Api,
    id: &VolumeId,
    done: &Transfer,
) -> Result<(), CliError> {
    if !super::transfer::is_resize(done) && !matches!(done.kind, TransferKind::Import | TransferKind::Restore)
    {
        return Ok(());
    }
    let all = api.call(REPLACED, id, &()).await.unwrap_or_default();
    let Some(data) = all.last().filter(|data| !data.standby && data.replaced_at >= done.begun_at) else {
        return Ok(());
    };
    ui.say(&format!(
        "the previous data is kept for a day: `mill volume revert {id} --to {}` brings it back",
        data.id
    ))
}
