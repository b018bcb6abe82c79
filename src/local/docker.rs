//! Inspects, stops and starts the Compose projects of this machine's Docker Engine, with its command line.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use thiserror::Error;
use tokio::process::Command;

use crate::image::{ArchiveError, temporary_file};

/// The user's context may name another machine, whose paths mean nothing here.
const HOST: &str = "--host=unix:///run/docker.sock";

/// The files by which a running engine is known. A connection to its socket would make systemd start a stopped one.
const PID_FILES: [&str; 2] = ["/run/docker.pid", "/run/snap.docker/docker.pid"];

const TCP_LISTEN: &str = "0A";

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

/// A part of the output of `docker container inspect`.
#[derive(Debug, Default, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Container {
    pub id: String,
    /// With a leading `/`.
    pub name: String,
    /// The ID of its image.
    pub image: String,
    pub created: String,
    pub state: ContainerState,
    pub config: ContainerConfig,
    pub host_config: HostConfig,
    #[serde(deserialize_with = "or_empty")]
    pub mounts: Vec<Mount>,
    pub network_settings: NetworkSettings,
}

#[derive(Debug, Default, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ContainerState {
    /// Also true while it is paused or restarting.
    pub running: bool,
    pub paused: bool,
    #[serde(default)]
    pub pid: u32,
    pub started_at: String,
}

#[derive(Debug, Default, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ContainerConfig {
    #[serde(default, deserialize_with = "or_empty")]
    pub env: Vec<String>,
    #[serde(default, deserialize_with = "or_empty")]
    pub cmd: Vec<String>,
    #[serde(default, deserialize_with = "or_empty")]
    pub labels: Labels,
}

#[derive(Debug, Default, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct HostConfig {
    pub restart_policy: RestartPolicy,
    pub auto_remove: bool,
    /// By the container's port: `80/tcp`.
    #[serde(default, deserialize_with = "or_empty")]
    pub port_bindings: BTreeMap<String, Option<Vec<PortBinding>>>,
}

#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RestartPolicy {
    name: String,
    maximum_retry_count: u32,
}

#[derive(Debug, Default, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct PortBinding {
    pub host_ip: String,
    pub host_port: String,
}

#[derive(Debug, Default, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Mount {
    /// `volume`, `bind` or `tmpfs`.
    #[serde(rename = "Type")]
    pub kind: String,
    /// The name of a volume.
    pub name: Option<String>,
    pub source: String,
    pub destination: String,
    #[serde(rename = "RW")]
    pub is_writable: bool,
}

#[derive(Debug, Default, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NetworkSettings {
    #[serde(default, deserialize_with = "or_empty")]
    pub networks: BTreeMap<String, serde::de::IgnoredAny>,
}

#[derive(Debug, Default, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Volume {
    pub name: String,
    pub driver: String,
    pub mountpoint: PathBuf,
    #[serde(default, deserialize_with = "or_empty")]
    pub labels: Labels,
    #[serde(default, deserialize_with = "or_empty")]
    pub options: BTreeMap<String, String>,
}

#[derive(Debug, Default, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Image {
    #[serde(default, deserialize_with = "or_empty")]
    pub repo_digests: Vec<String>,
    #[serde(default, deserialize_with = "or_empty")]
    pub config: ContainerConfig,
}

#[derive(Debug, Default, Clone, Deserialize)]
pub struct Labels(pub BTreeMap<String, String>);

impl Labels {
    /// Returns a label that Compose sets, such as `project`, unless it is empty.
    pub fn compose(&self, name: &str) -> Option<&str> {
        self.0
            .get(&format!("com.docker.compose.{name}"))
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }
}

impl Container {
    pub fn name(&self) -> &str {
        self.name.trim_start_matches('/')
    }

    pub fn label(&self, name: &str) -> Option<&str> {
        self.config.labels.compose(name)
    }

    /// Lists the TCP ports on which its network namespace listens (`proc_net`(5)).
    pub fn listening_ports(&self) -> BTreeSet<u16> {
        let tables = ["tcp", "tcp6"].map(|name| {
            std::fs::read_to_string(format!("/proc/{}/net/{name}", self.state.pid)).unwrap_or_default()
        });
        let port = |line: &str| match line.split_whitespace().collect::<Vec<_>>().as_slice() {
            [_, local, _, TCP_LISTEN, ..] => u16::from_str_radix(local.split_once(':')?.1, 16).ok(),
            _ => None,
        };
        tables.iter().flat_map(|table| table.lines()).filter_map(port).collect()
    }

    /// Lists its published ports, each with the container's port.
    pub fn bindings(&self) -> impl Iterator<Item = (&str, &PortBinding)> {
        self.host_config
            .port_bindings
            .iter()
            .flat_map(|(port, all)| all.iter().flatten().map(move |binding| (port.as_str(), binding)))
    }
}

impl PortBinding {
    pub fn is_loopback(&self) -> bool {
        self.host_ip.parse().is_ok_and(|address: std::net::IpAddr| address.is_loopback())
    }
}

impl Volume {
    /// Returns true if its files are in [`Self::mountpoint`] even while no container has it mounted.
    pub fn is_plain(&self) -> bool {
        self.driver == "local" && self.options.is_empty()
    }

    pub fn is_anonymous(&self) -> bool {
        self.name.len() == 64 && self.name.bytes().all(|digit| digit.is_ascii_hexdigit())
    }
}

impl RestartPolicy {
    /// Returns it as an option of `docker update`.
    pub fn option(&self) -> String {
        match (self.name.as_str(), self.maximum_retry_count) {
            ("", _) => "--restart=no".to_owned(),
            (name, 0) => format!("--restart={name}"),
            (name, count) => format!("--restart={name}:{count}"),
        }
    }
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

/// Describes an image.
///
/// # Errors
/// Docker doesn't have it.
pub async fn image(id: &str) -> Result<Image, DockerError> {
    Ok(serde_json::from_str(&run(&["image", "inspect", "--format={{json .}}", id]).await?)?)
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
    if !output.status.success() && !errors.lines().all(|line| line.contains(&format!("no such {kind}"))) {
        return Err(failure(&["inspect"], &output.stderr));
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}

fn command(arguments: &[&str]) -> Command {
    let mut command = Command::new("docker");
    command.arg(HOST).args(arguments).env_remove("DOCKER_TLS_VERIFY");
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

/// Docker writes `null` for empty lists and maps.
fn or_empty<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(from: D) -> Result<T, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}
