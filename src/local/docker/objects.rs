//! Defines the parts of `docker inspect` that Mill reads.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Deserializer};

const TCP_LISTEN: &str = "0A";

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
    /// Only the containerd store has it.
    pub image_manifest_descriptor: Option<Descriptor>,
}

#[derive(Debug, Default, Clone, Deserialize)]
pub struct Descriptor {
    pub digest: String,
    #[serde(default)]
    pub platform: Platform,
}

#[derive(Debug, Default, Clone, Deserialize)]
#[serde(default)]
pub struct Platform {
    pub os: String,
    pub architecture: String,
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
    #[serde(default)]
    pub restarting: bool,
}

#[derive(Debug, Default, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ContainerConfig {
    /// The name by which the container was given its image.
    #[serde(default)]
    pub image: String,
    #[serde(default)]
    pub user: String,
    #[serde(default)]
    pub working_dir: String,
    #[serde(default)]
    pub hostname: String,
    #[serde(default, deserialize_with = "or_empty")]
    pub entrypoint: Vec<String>,
    #[serde(default, deserialize_with = "or_empty")]
    pub healthcheck: HealthCheck,
    /// By names such as `80/tcp`.
    #[serde(default, deserialize_with = "or_empty")]
    pub exposed_ports: BTreeMap<String, serde::de::IgnoredAny>,
    #[serde(default, deserialize_with = "or_empty")]
    pub env: Vec<String>,
    #[serde(default, deserialize_with = "or_empty")]
    pub cmd: Vec<String>,
    #[serde(default, deserialize_with = "or_empty")]
    pub labels: Labels,
}

#[derive(Debug, Default, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct HealthCheck {
    #[serde(default, deserialize_with = "or_empty")]
    pub test: Vec<String>,
}

#[derive(Debug, Default, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct HostConfig {
    pub restart_policy: RestartPolicy,
    pub auto_remove: bool,
    #[serde(default)]
    pub network_mode: String,
    /// By the container's port: `80/tcp`.
    #[serde(default, deserialize_with = "or_empty")]
    pub port_bindings: BTreeMap<String, Option<Vec<PortBinding>>>,
}

#[derive(Debug, Default, Clone, Deserialize)]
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
    pub networks: BTreeMap<String, Endpoint>,
}

/// A container's settings for one network.
#[derive(Debug, Default, Clone, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Endpoint {
    /// Empty before the container's first start.
    #[serde(rename = "NetworkID")]
    pub network_id: String,
    #[serde(deserialize_with = "or_empty")]
    pub aliases: Vec<String>,
    #[serde(deserialize_with = "or_empty")]
    pub links: Vec<String>,
    #[serde(rename = "IPAMConfig", deserialize_with = "or_empty")]
    pub addresses: FixedAddresses,
}

#[derive(Debug, Default, Clone, Deserialize)]
#[serde(default)]
pub struct FixedAddresses {
    #[serde(rename = "IPv4Address")]
    pub ipv4: Option<String>,
    #[serde(rename = "IPv6Address")]
    pub ipv6: Option<String>,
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
    /// An ID or a name by which Docker finds it.
    pub id: String,
    pub descriptor: Option<Descriptor>,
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

    /// Returns the name of its Compose project.
    pub fn project(&self) -> Option<&str> {
        // An image that Compose has built passes the labels of project and service on to any container.
        self.label("oneoff").and(self.label("project"))
    }

    /// Returns true for a container of `docker compose run`.
    pub fn is_one_off(&self) -> bool {
        self.label("oneoff") == Some("True")
    }

    /// Lists its networks, without Docker's own, on which containers don't find each other by name.
    pub fn networks(&self) -> impl Iterator<Item = &String> {
        self.network_settings
            .networks
            .keys()
            .filter(|name| !["bridge", "host", "none"].contains(&name.as_str()))
    }

    /// Lists the paths of the machine that it mounts for writing.
    pub fn written_paths(&self) -> impl Iterator<Item = &String> {
        let binds = self.mounts.iter().filter(|mount| mount.kind == "bind" && mount.is_writable);
        binds.map(|mount| &mount.source)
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
    /// Returns it as `docker update --restart` takes it.
    pub fn value(&self) -> String {
        match (self.name.as_str(), self.maximum_retry_count) {
            ("", _) => "no".to_owned(),
            (name, 0) => name.to_owned(),
            (name, count) => format!("{name}:{count}"),
        }
    }
}

/// Docker writes `null` for empty lists and maps.
pub(super) fn or_empty<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(
    from: D,
) -> Result<T, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}
