//! Copies files between this machine and containers.

use std::io;
use std::io::{IsTerminal as _, Seek as _};
use std::path::{Path, is_separator};

use clap::Args;
use mill_api::Api;
use mill_api::archives::{COPY, CopyQuery};
use mill_local::image::temporary_file;
use mill_local::tree;
use mill_local::tree::{Ownership, archive};
use tokio::sync::mpsc;

use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;

#[derive(Debug, Args)]
pub(crate) struct CopyPaths {
    /// File or directory to copy
    source: String,

    /// Destination file or directory
    destination: String,

    /// Preserve ownership, set-ID bits and extended attributes. Otherwise you own local copies, and the destination
    /// directory's owner owns copies in a container
    #[arg(short, long)]
    archive: bool,
}

/// The containers that a name stands for. Files are copied from the first, and to all.
pub(crate) struct Replicas {
    pub(crate) first: String,
    pub(crate) others: Vec<String>,
}

/// `find` turns the name before the colon into one that the cluster finds.
pub(crate) async fn copy(
    ui: &mut Ui<'_>,
    api: &Api,
    args: &CopyPaths,
    find: impl AsyncFn(&str) -> Result<Replicas, CliError>,
) -> Result<(), CliError> {
    let contents = args
        .source
        .rsplit(|sign| sign == ':' || is_separator(sign))
        .next()
        .is_some_and(|last| last == "." || last == "..")
        || args.source.ends_with(":/");
    let query =
        |path: &str, upload| CopyQuery { path: path.to_owned(), upload, contents, keep_owners: args.archive };
    match (in_container(&args.source), in_container(&args.destination)) {
        (Some((name, path)), None) if args.destination == "-" => {
            print(ui, api, &find(name).await?.first, &query(path, false)).await
        }
        (Some((name, path)), None) => {
            download(api, &find(name).await?.first, &query(path, false), &args.destination).await
        }
        (None, Some((name, path))) if args.source == "-" => {
            upload(api, &find(name).await?, &query(&format!("{path}/"), true), &args.source).await
        }
        (None, Some((name, path))) => upload(api, &find(name).await?, &query(path, true), &args.source).await,
        _ => Err(CliError::usage("one side must be in a container, and the other on this machine").hint(
            "for example `mill cp db:/tmp/dump.sql .`; start a local path that contains a colon with `./`",
        )),
    }
}

/// The container and the path of `NAME:PATH`. On Windows `C:\data` is a local path.
fn in_container(side: &str) -> Option<(&str, &str)> {
    let is_local = side.starts_with(['.', ':']) || Path::new(side).has_root();
    if is_local { None } else { side.split_once(':') }
}

async fn upload(api: &Api, replicas: &Replicas, query: &CopyQuery, source: &str) -> Result<(), CliError> {
    let mut spooled = None;
    if source == "-" && !replicas.others.is_empty() {
        let mut file = temporary_file().map_err(io::Error::other).map_err(failed(source, "read"))?;
        io::copy(&mut io::stdin(), &mut file).map_err(failed(source, "read"))?;
        spooled = Some(file);
    }

    for name in [&replicas.first].into_iter().chain(&replicas.others) {
        let parts = match &mut spooled {
            Some(file) => {
                file.rewind()?;
                archive::read(file.try_clone()?)
            }
            None if source == "-" => archive::read(io::stdin()),
            None => archive::pack(tree::local_source(Path::new(source)).map_err(failed(source, "read"))?),
        };
        api.archive(COPY, name, query).await?.send(parts).await?.map_err(failed(source, "read"))?;
    }
    Ok(())
}

async fn download(api: &Api, name: &str, query: &CopyQuery, destination: &str) -> Result<(), CliError> {
    let ownership = if query.keep_owners { Ownership::Exact } else { Ownership::Own };
    let found = tree::local_destination(Path::new(destination), query.contents, ownership);
    let (writer, rename) = found.map_err(failed(destination, "written"))?;
    let (parts, unpacked) = archive::unpack(writer, rename);
    let socket = api.archive(COPY, &name.to_owned(), query).await?;
    // The server's error comes first: it is the reason for an archive that is cut off.
    let received = async { Ok::<_, CliError>(socket.receive(parts).await?) };
    tokio::try_join!(biased; received, async { unpacked.await.map_err(failed(destination, "written")) })
        .map(drop)
}

async fn print(ui: &mut Ui<'_>, api: &Api, name: &str, query: &CopyQuery) -> Result<(), CliError> {
    if io::stdout().is_terminal() {
        return Err(CliError::usage("refusing to write a tar archive to a terminal")
            .hint("pipe it into `tar -x`, or name a destination"));
    }
    let (sender, mut parts) = mpsc::channel(1);
    let socket = api.archive(COPY, &name.to_owned(), query).await?;
    let written = async {
        while let Some(part) = parts.recv().await {
            ui.data.write_all(AsRef::<[u8]>::as_ref(&part))?;
        }
        Ok::<_, CliError>(ui.data.flush()?)
    };
    tokio::try_join!(async { Ok(socket.receive(sender).await?) }, written).map(drop)
}

fn failed(path: &str, doing: &str) -> impl FnOnce(io::Error) -> CliError {
    let message = format!("{path} can't be {doing}");
    |error| {
        CliError::new(Exit::Failed, message)
            .source(&error)
            .hint("files that were copied completely stay; all others are unchanged")
    }
}
