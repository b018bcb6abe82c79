//! Implements `mill volume import`.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;
use mill_api::Api;
use mill_api::transfers::{BEGIN, TransferKind, TransferRequest, UploadQuery};
use mill_local::tree::{Walk, archive};
use mill_model::{Bytes, NodeName};

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::name_args::VolumeArg;
use crate::storage::volumes::transfer::{finish, request};
use crate::storage::volumes::upload::upload;
use crate::ui::Ui;

/// Import a directory, tar archive or Docker volume into a volume
///
/// Neither the volume nor its project has to exist, so you can import before the first `mill up`. An existing volume
/// stays in use until the upload is complete. Its contents are then replaced and its services restart. The old data is
/// kept for a day, for `mill volume revert`. An empty source is rejected.
#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    /// The volume, as `PROJECT/NAME`, or as `NAME` in the project's directory
    volume: VolumeArg,

    /// A directory, a tar archive (optionally gzipped), or `-` for a tar archive on stdin
    #[arg(required_unless_present = "docker")]
    source: Option<PathBuf>,

    /// Import this local Docker volume. Requires root
    #[arg(long, value_name = "VOLUME", conflicts_with = "source")]
    docker: Option<String>,

    /// Set the owner of all files, and drop their set-ID bits, ACLs and extended attributes (default: keep all of these)
    #[arg(long, value_name = "UID[:GID]", value_parser = owner)]
    owner: Option<UploadQuery>,

    /// Volume size, such as 10G (default: taken from the existing volume or its config)
    #[arg(long)]
    size: Option<Bytes>,

    /// Node for a volume that has none yet (default: the eligible node with the most free memory)
    #[arg(long)]
    node: Option<NodeName>,

    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    pub(super) reach: ConnectionArgs,
}

enum Input {
    Directory(Walk),
    Archive(File),
    Stdin,
}

impl Input {
    fn open(source: &Path) -> std::io::Result<Self> {
        if source == Path::new("-") {
            Ok(Self::Stdin)
        } else if source.is_dir() {
            Walk::of_data(source, PathBuf::new()).map(Self::Directory)
        } else {
            File::open(source).map(Self::Archive)
        }
    }
}

pub(super) async fn run(
    ui: &mut Ui<'_>,
    api: &Api,
    invocation: &Invocation,
    args: &ImportArgs,
) -> Result<(), CliError> {
    let id = &args.volume.resolve(invocation)?;
    let source = match &args.docker {
        Some(name) => docker_directory(name)?,
        None => args.source.clone().unwrap_or_default(),
    };
    let unreadable = |error: std::io::Error| {
        CliError::new(Exit::Failed, format!("{} can't be read", source.display()))
            .source(&error)
            .hint(format!("{id} is unchanged"))
    };
    let input = Input::open(&source).map_err(unreadable)?;
    if api.volumes().await?.iter().any(|volume| volume.id() == *id) {
        ui.confirm(&format!("Replace all files in the volume {id}?"), args.yes)?;
    }
    let parts = match input {
        Input::Directory(walk) => archive::pack(walk),
        Input::Archive(file) => archive::read(file),
        Input::Stdin => archive::read(std::io::stdin()),
    };
    let request =
        TransferRequest { node: args.node.clone(), size: args.size, ..request(TransferKind::Import) };
    let begun = api.call(BEGIN, id, &request).await?;
    ui.say(&format!("copying to {id} on {}", begun.to))?;
    upload(api, id, args.owner.unwrap_or_default(), parts, unreadable).await?;
    finish(ui, api, id, begun).await
}

/// The directory of a Docker volume that no container is writing to.
fn docker_directory(name: &str) -> Result<PathBuf, CliError> {
    let refused = |why: String| {
        CliError::new(Exit::Failed, format!("Docker's volume `{name}` can't be read")).because(why)
    };
    let docker = |arguments: &[&str]| {
        let output = Command::new("docker").args(arguments).output();
        let output = output.map_err(|error| {
            refused(format!("`docker` can't be run: {error}")).hint("name the volume's directory instead")
        })?;
        let text =
            |bytes: &[u8]| String::from_utf8_lossy(bytes).split_whitespace().collect::<Vec<_>>().join(" ");
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
            false => Err(refused(text(&output.stderr))
                .hint("`docker volume ls` lists them; Compose calls them PROJECT_NAME")),
        }
    };
    let facts = docker(&[
        "volume",
        "inspect",
        "--format",
        "{{.Driver}} {{len .Options}} {{.Mountpoint}}",
        "--",
        name,
    ])?;
    let users = docker(&["ps", "--format", "{{.Names}}", "--filter", &format!("volume={name}")])?;
    let by_pipe = format!(
        "`docker run --rm -v {name}:/v busybox tar -C /v -c . | mill volume import PROJECT/NAME -` reads any volume"
    );
    match facts.strip_prefix("local 0 ").map(PathBuf::from) {
        _ if !users.is_empty() => Err(refused(format!("{} may be writing to it", users.replace('\n', ", ")))
            .hint("run `docker compose stop` first")),
        Some(directory) if directory.is_dir() => Ok(directory),
        Some(directory) => {
            Err(refused(format!("{} isn't on this machine, or only root may access it", directory.display()))
                .hint(by_pipe))
        }
        // Its directory is empty while no container has it mounted.
        None => Err(refused("the volume isn't a plain local directory".to_owned()).hint(by_pipe)),
    }
}

fn owner(text: &str) -> Result<UploadQuery, String> {
    let (uid, gid) = text.split_once(':').unwrap_or((text, text));
    let number = |text: &str| {
        text.parse().map(Some).map_err(|_| "expected a numeric UID or UID:GID, such as 999:999".to_owned())
    };
    Ok(UploadQuery { uid: number(uid)?, gid: number(gid)?, allow_empty: false })
}
