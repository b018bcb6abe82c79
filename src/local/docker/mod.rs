//! Inspects, stops and starts the Compose projects of this machine's Docker Engine, with its command line.

pub mod networks;
mod objects;

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::path::Path;
use std::process::Stdio;

use serde::de::DeserializeOwned;
use thiserror::Error;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

pub use self::objects::{
    Container, ContainerConfig, Image, Labels, Mount, PortBinding, RestartPolicy, Volume,
};
use crate::image::{ArchiveError, temporary_file};

/// The user's context may name another machine, whose paths mean nothing here.
const HOST: &str = "unix:///run/docker.sock";

/// The files by which a running engine is known. A connection to its socket would make systemd start a stopped one.
const PID_FILES: [&str; 2] = ["/run/docker.pid", "/run/snap.docker/docker.pid"];

#[derive(Debug, Error)]
pub enum DockerError {
    #[error("`docker` can't be run")]
    Program(#[from] io::Error),
    #[error("`docker {command}` failed: {message}")]
    Failed { command: String, message: String },
    #[error("the output of `docker inspect` can't be read")]
    Output(#[from] serde_json::Error),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
}

pub fn is_running() -> bool {
    PID_FILES.iter().any(|path| Path::new(path).exists())
}

/// Lists all containers, also the stopped ones.
///
/// # Errors
/// Docker fails.
pub async fn containers() -> Result<Vec<Container>, DockerError> {
    inspect("container", run(&["ps", "--all", "--quiet"]).await?.lines().collect()).await
}

/// Lists all volumes.
///
/// # Errors
/// Docker fails.
pub async fn volumes() -> Result<Vec<Volume>, DockerError> {
    inspect("volume", run(&["volume", "ls", "--quiet"]).await?.lines().collect()).await
}

/// Describes the image of a container.
///
/// With the containerd store, a rebuild without changes gives the same image another ID, and deletes the old one. The image is
/// then found by its name, if it still has the manifest that the container runs.
///
/// # Errors
/// Docker doesn't have it.
pub async fn image_of(container: &Container) -> Result<Image, DockerError> {
    let inspect = async |arguments: &[&str]| {
        let output = run(&[&["image", "inspect", "--format={{json .}}"], arguments].concat()).await?;
        Ok::<Image, DockerError>(serde_json::from_str(&output)?)
    };
    let error = match inspect(&[&container.image]).await {
        Ok(image) => return Ok(image),
        Err(error) => error,
    };
    let Some(running) = &container.image_manifest_descriptor else { return Err(error) };
    let name = &container.config.image;
    let platform = format!("--platform={}/{}", running.platform.os, running.platform.architecture);
    match inspect(&[&platform, "--", name]).await {
        Ok(image) if image.descriptor.as_ref().is_some_and(|it| it.digest == running.digest) => {
            Ok(Image { id: name.clone(), ..image })
        }
        _ => Err(error),
    }
}

/// Returns the archive of an image.
///
/// # Errors
/// Docker doesn't have it, or the disk is full.
pub async fn save(id: &str) -> Result<File, DockerError> {
    let archive = temporary_file()?;
    run_into(&["save", id], archive.try_clone()?.into()).await?;
    Ok(archive)
}

/// Runs `docker`, and returns its output.
///
/// # Errors
/// It fails.
pub async fn run(arguments: &[&str]) -> Result<String, DockerError> {
    run_into(arguments, Stdio::piped()).await
}

/// Runs Docker Compose, as the plugin or else as its own program.
///
/// # Errors
/// It isn't installed, or fails.
pub async fn compose(
    directory: &Path,
    arguments: &[&str],
    variables: impl IntoIterator<Item = (impl AsRef<OsStr>, impl AsRef<OsStr>)>,
) -> Result<(), DockerError> {
    let has_plugin = run(&["compose", "version"]).await.is_ok();
    let mut command = if has_plugin { command(&["compose"]) } else { program("docker-compose", &[]) };
    let output =
        command.args(arguments).current_dir(directory).env("PWD", directory).envs(variables).output().await?;
    if output.status.success() { Ok(()) } else { Err(failure(&["compose"], &output.stderr)) }
}

/// The starts and ends of containers, and the removals of networks.
pub struct Events {
    lines: Lines<BufReader<ChildStdout>>,
    _process: Child,
}

impl Events {
    /// Begins to follow them.
    ///
    /// # Errors
    /// `docker` can't be run.
    pub fn follow() -> Result<Self, DockerError> {
        let filters = ["--filter=event=start", "--filter=event=die", "--filter=event=destroy"];
        let mut command = command(&["events", "--format={{.Action}}"]);
        let mut process = command.args(filters).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let output = process.stdout.take().ok_or_else(|| io::Error::from(io::ErrorKind::BrokenPipe))?;
        Ok(Self { lines: BufReader::new(output).lines(), _process: process })
    }

    /// Waits for the next one. Returns false if the engine has ended the stream. It is safe to cancel.
    pub async fn next(&mut self) -> bool {
        matches!(self.lines.next_line().await, Ok(Some(_)))
    }
}

async fn run_into(arguments: &[&str], stdout: Stdio) -> Result<String, DockerError> {
    let output = command(arguments).stdout(stdout).spawn()?.wait_with_output().await?;
    if !output.status.success() {
        return Err(failure(arguments, &output.stderr));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Leaves out the objects that were removed since they were listed.
async fn inspect<T: DeserializeOwned>(kind: &str, names: Vec<&str>) -> Result<Vec<T>, DockerError> {
    if names.is_empty() {
        return Ok(vec![]);
    }
    let output = command(&[kind, "inspect", "--"]).args(names).output().await?;
    let errors = String::from_utf8_lossy(&output.stderr).to_lowercase();
    let is_gone = |line: &str| {
        line.contains(&format!("no such {kind}")) || line.ends_with("not found") || line == "exit status 1"
    };
    if !output.status.success() && !errors.lines().all(is_gone) {
        return Err(failure(&["inspect"], &output.stderr));
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}

fn command(arguments: &[&str]) -> Command {
    program("docker", arguments)
}

fn program(name: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(name);
    command
        .args(arguments)
        .env("DOCKER_HOST", HOST)
        .env_remove("DOCKER_TLS_VERIFY")
        .env_remove("DOCKER_CONTEXT");
    command.stdin(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    // A second Ctrl-C must not interrupt the command that starts the containers again.
    #[cfg(unix)]
    command.process_group(0);
    command
}

fn failure(arguments: &[&str], stderr: &[u8]) -> DockerError {
    let message = String::from_utf8_lossy(stderr).split_whitespace().collect::<Vec<_>>().join(" ");
    DockerError::Failed { command: arguments.first().copied().unwrap_or_default().to_owned(), message }
}
