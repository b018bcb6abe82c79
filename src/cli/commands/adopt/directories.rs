//! Copies and replaces the directories of Docker's volumes on this node.

use std::path::{Path, PathBuf};
use std::{fs, io};

use bytes::Bytes;
use mill_api::Api;
use mill_api::adoption::EXPORT;
use mill_local::files::{sync, sync_tree, unless_gone};
use mill_local::tree::{self, Ownership, archive};
use mill_model::VolumeId;
use tokio::sync::mpsc;

use crate::error::CliError;
use crate::exit::Exit;

/// Returns the directory for a volume of Docker that several projects use, which is beside Mill's data directory.
///
/// A volume of Mill belongs to one project, no container may mount Mill's own directory, and Docker's goes with Docker.
pub(super) fn shared_path(data_directory: &Path, volume: &str) -> String {
    let directory: PathBuf = data_directory.components().collect();
    format!("{}-shared/{volume}", directory.display())
}

/// Copies a directory to a path that doesn't exist.
pub(super) async fn copy(from: &Path, to: &Path) -> Result<(), CliError> {
    let walk =
        from.canonicalize().and_then(|real| tree::local_source(&real)).map_err(failed(from, "read"))?;
    let mut parts = archive::pack(walk);
    let send = async |sender: mpsc::Sender<Bytes>| {
        while let Some(part) = parts.recv().await.transpose().map_err(failed(from, "read"))? {
            // A receiver that has left has the end mark, or an error of its own.
            let _ = sender.send(part).await;
        }
        Ok(())
    };
    unpack(to, send).await
}

/// Copies a volume of Mill to a path that doesn't exist.
pub(super) async fn download(api: &Api, volume: &VolumeId, to: &Path) -> Result<(), CliError> {
    let socket = api.archive(EXPORT, volume, &()).await?;
    unpack(to, async |sender| Ok(socket.receive(sender).await.map(drop)?)).await
}

/// Returns the path of a directory's next version, and removes an incomplete one.
pub(super) fn prepare_next(directory: &Path) -> Result<PathBuf, CliError> {
    let next = with_suffix(directory, "from-mill");
    remove(&next)?;
    Ok(next)
}

/// Puts a directory aside, unless it is gone. Returns its new path.
pub(super) fn set_aside(directory: &Path) -> Result<Option<PathBuf>, CliError> {
    let aside =
        with_suffix(directory, &format!("until-{}", jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%.3fZ")));
    match fs::rename(directory, &aside) {
        Ok(()) => Ok(Some(aside)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed(directory, "renamed")(error)),
    }
}

/// Replaces a directory by its next version. Returns the path that the earlier one has now.
pub(super) fn replace(directory: &Path, next: &Path) -> Result<Option<PathBuf>, CliError> {
    let aside = set_aside(directory)?;
    fs::rename(next, directory)
        .and_then(|()| sync(directory.parent().unwrap_or(directory)))
        .map_err(failed(directory, "replaced"))?;
    Ok(aside)
}

pub(super) fn remove(directory: &Path) -> Result<(), CliError> {
    unless_gone(fs::remove_dir_all(directory)).map_err(failed(directory, "removed"))
}

async fn unpack(
    to: &Path,
    send: impl AsyncFnOnce(mpsc::Sender<Bytes>) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let parent = to.parent().unwrap_or(to);
    if !parent.exists() {
        // Only root may enter Docker's volumes too.
        let created = fs::create_dir_all(parent)
            .and_then(|()| mill_local::metadata::set(&fs::File::open(parent)?, 0o700, None));
        created.map_err(failed(parent, "created"))?;
    }
    let (writer, name) =
        tree::local_destination(to, false, Ownership::Exact).map_err(failed(to, "written"))?;
    let (sender, unpacked) = archive::unpack(writer, name);
    // The sender's error comes first: it is the reason for an archive that is cut off.
    tokio::try_join!(biased; send(sender), async { unpacked.await.map_err(failed(to, "written")) })?;
    sync_tree(to).map_err(failed(to, "written"))
}

fn with_suffix(directory: &Path, suffix: &str) -> PathBuf {
    format!("{}.{suffix}", directory.display()).into()
}

fn failed(path: &Path, doing: &str) -> impl FnOnce(io::Error) -> CliError {
    let message = format!("{} can't be {doing}", path.display());
    |error| CliError::new(Exit::Failed, message).source(&error).hint("check the space on its disk")
}
