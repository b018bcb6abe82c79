//! Creates the volumes that hold a project's local data.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use mill_api::Api;
use mill_api::plan::Plan;
use mill_api::transfers::{BEGIN, TransferKind, TransferRequest, UploadQuery};
use mill_api::volumes::Volume;
use mill_compose::Seed;
use mill_local::tree::{Walk, archive};
use mill_model::text::space;
use mill_model::{NodeName, VolumeId};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::transfer::{follow, request};
use super::upload::upload;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;

/// A node visits each file of a volume that it deletes. After this time it is more likely down or stuck.
const DELETION_TIMEOUT: Duration = Duration::from_secs(60);

/// It is far below a token's rate limit.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Lists all volumes. If this one is being deleted, it waits until its name is free.
pub(crate) async fn volumes_after_deletion(api: &Api, id: &VolumeId) -> Result<Vec<Volume>, CliError> {
    let deadline = Instant::now() + DELETION_TIMEOUT;
    loop {
        let volumes = api.clone().consistent().volumes().await?;
        let Some(old) = volumes.iter().find(|volume| volume.id() == *id && volume.deleted) else {
            return Ok(volumes);
        };
        if Instant::now() >= deadline {
            return Err(CliError::new(Exit::Failed, format!("the volume {id} can't be created yet"))
                .because(format!("{} is still deleting one of that name", old.node))
                .hint("try again; `mill status` shows a node that is down, and a deletion that fails"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

pub(crate) fn new_volume(node: Option<NodeName>) -> TransferRequest {
    TransferRequest { node, only_new: true, ..request(TransferKind::Import) }
}

/// Copies local files and directories into their new volumes, on the nodes that `plan` has for their services.
pub(crate) async fn seed(ui: &mut Ui<'_>, api: &Api, plan: &Plan, seeds: &[Seed]) -> Result<(), CliError> {
    for Seed { volume, source, service, is_withheld } in seeds {
        let id = &VolumeId::new(&plan.project, volume);
        let unreadable = |error: io::Error| {
            CliError::new(Exit::Failed, format!("{} can't be copied to the volume {id}", source.display()))
                .source(&error)
                .hint("make it readable, and try again; nothing was deployed")
        };
        if volumes_after_deletion(api, id).await?.iter().any(|volume| volume.id() == *id) {
            continue;
        }
        let blank = is_withheld.then(|| blank_like(source)).transpose().map_err(unreadable)?;
        let Some(walk) = walk(blank.as_ref().map_or(source, |(_, path)| path)).map_err(unreadable)? else {
            continue;
        };
        let planned = plan.services.iter().filter(|planned| planned.name == *service);
        let node = planned.flat_map(|planned| &planned.placements).next().map(|place| place.node.clone());
        let begun = api.call(BEGIN, id, &new_volume(node)).await?;
        let verb = if *is_withheld { "adding an empty" } else { "copying" };
        ui.say(&format!("{verb} {} to the volume {id} on {}", source.display(), begun.to))?;
        upload(api, id, UploadQuery::default(), archive::pack(walk), unreadable).await?;
        let done =
            follow(ui, api, id, begun).await.map_err(|error| error.if_interrupted("nothing was deployed"))?;
        ui.say(&format!("copied {}", space(done.bytes.0)))?;
    }
    Ok(())
}

/// Returns the entries of a directory, or a file under its own name. `None` for an empty directory, which needs no copy.
fn walk(source: &Path) -> io::Result<Option<Walk>> {
    let name = match source.is_dir() {
        true if fs::read_dir(source)?.next().is_none() => return Ok(None),
        true => PathBuf::new(),
        false => source.file_name().unwrap_or_default().into(),
    };
    Walk::of_data(source, name).map(Some)
}

/// Creates an empty file or directory with the name of `source`, in a temporary directory.
fn blank_like(source: &Path) -> io::Result<(TempDir, PathBuf)> {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join(source.file_name().unwrap_or_default());
    if source.is_dir() {
        fs::create_dir(&path)?;
    } else {
        fs::File::create(&path)?.set_permissions(source.metadata()?.permissions())?;
    }
    Ok((directory, path))
}
