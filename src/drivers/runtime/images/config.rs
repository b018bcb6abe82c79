//! Reads an image's settings for running it.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use mill_model::ports::Protocol;
use mill_model::spec::{HealthCheck, Probe};
use mill_model::{ContainerSpec, Digest, ImageRef, Template, limits};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

use super::PullError;
use super::manifest::{Platform, not_json};

/// Settings of an image for running it (its config blob, as OCI and Docker write it).
#[derive(Debug, Default, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageConfig {
    /// Its program, or what comes before the command.
    pub entrypoint: Option<Vec<String>>,
    /// Arguments of the entrypoint, or the program.
    pub cmd: Option<Vec<String>>,
    pub env: Option<Vec<String>>,
    /// `user`, `user:group`, by name or number; empty: root.
    pub user: Option<String>,
    /// Working directory of the program. Empty for `/`.
    pub working_dir: Option<String>,
    /// Signal that asks the container to stop.
    pub stop_signal: Option<String>,
    /// Ports that the Dockerfile's `EXPOSE` names: `80/tcp`, `53/udp`, `8080`.
    pub exposed_ports: Option<BTreeMap<String, serde_json::Value>>,
    /// Paths that the Dockerfile's `VOLUME` names.
    pub volumes: Option<BTreeMap<String, serde_json::Value>>,
    pub healthcheck: Option<ImageHealthCheck>,
    /// Program that runs commands in shell form.
    pub shell: Option<Vec<String>>,
}

/// A Dockerfile's `HEALTHCHECK`. 0 stands for Docker's default.
#[derive(Debug, Default, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageHealthCheck {
    /// `NONE`; `CMD` and a program with its arguments; `CMD-SHELL` and a command.
    pub test: Option<Vec<String>>,
    /// In nanoseconds, as are the other times.
    pub interval: u64,
    pub timeout: u64,
    pub start_period: u64,
    pub retries: u32,
}

/// Docker's defaults for a `HEALTHCHECK`.
const DOCKERS_TIME: Duration = Duration::from_secs(30);
const DOCKERS_RETRIES: u32 = 3;

impl ImageConfig {
    /// Returns the health check of the image. A container has as much time to become healthy as Docker gives it.
    pub fn health(&self) -> Option<HealthCheck> {
        let check = self.healthcheck.as_ref()?;
        let (kind, words) = check.test.as_deref()?.split_first()?;
        let command = match (kind.as_str(), words) {
            ("CMD", [_, ..]) => words.to_vec(),
            ("CMD-SHELL", [command]) => {
                let shell = self.shell.clone().filter(|shell| !shell.is_empty());
                let shell = shell.unwrap_or_else(|| ["/bin/sh", "-c"].map(str::to_owned).to_vec());
                shell.into_iter().chain([command.clone()]).collect()
            }
            _ => return None,
        };
        let time = |nanos| match Duration::from_nanos(nanos) {
            Duration::ZERO => DOCKERS_TIME,
            time => time.clamp(limits::HEALTH_INTERVAL_MIN, limits::DURATION_MAX),
        };
        let interval = time(check.interval);
        let retries = if check.retries == 0 { DOCKERS_RETRIES } else { check.retries };
        let retries = retries.min(limits::HEALTH_RETRIES_MAX);
        // Nodes below level 12 count each of the hurried checks before the first success.
        let start_period = Duration::from_nanos(check.start_period) + interval * retries;
        Some(HealthCheck {
            probe: Probe::Exec { command: command.into_iter().map(Template::text).collect() },
            interval,
            timeout: time(check.timeout),
            retries,
            start_period: start_period.min(limits::DURATION_MAX),
            on_failure: Default::default(),
        })
    }

    /// Returns the lowest ports that the image exposes in a protocol, as many as a container may have.
    pub fn exposed(&self, protocol: Protocol) -> BTreeSet<NonZeroU16> {
        let port = |text: &String| {
            let (number, spoken) = text.split_once('/').unwrap_or((text, "tcp"));
            spoken.eq_ignore_ascii_case(&protocol.to_string()).then(|| number.parse().ok())?
        };
        let all: BTreeSet<NonZeroU16> =
            self.exposed_ports.iter().flat_map(BTreeMap::keys).filter_map(port).collect();
        all.into_iter().take(limits::PORTS_MAX).collect()
    }

    /// Returns the paths of its `VOLUME`s at or above which the container mounts nothing, the outermost ones only.
    pub fn unmounted_volumes(&self, container: &ContainerSpec) -> Vec<String> {
        let mut taken: Vec<PathBuf> = container.mount_paths().map(PathBuf::from).collect();
        taken.extend(["/dev", "/proc", "/sys", "/etc/hosts", "/etc/resolv.conf"].map(PathBuf::from));
        let declared = self.volumes.iter().flat_map(BTreeMap::keys).map(|path| Path::new("/").join(path));
        let declared: BTreeSet<PathBuf> = declared.map(|path| path.components().collect()).collect();
        let mut paths = vec![];
        for path in declared.into_iter().take(limits::IMAGE_VOLUMES_MAX) {
            // A volume at `/etc` would hide the files that Mill writes there.
            let is_odd = path == Path::new("/etc")
                || path.parent().is_none()
                || path.components().any(|part| part == Component::ParentDir);
            if !is_odd && !taken.iter().any(|mount| path.starts_with(mount)) {
                paths.push(path.display().to_string());
                taken.push(path);
            }
        }
        paths
    }

    /// Returns the port at which the image's program most likely listens: its `PORT`, else the lowest that it exposes.
    pub fn main_port(&self) -> Option<NonZeroU16> {
        let own = self.port_variable().and_then(|port| port.parse().ok());
        own.or_else(|| self.exposed(Protocol::Tcp).pop_first())
    }

    fn port_variable(&self) -> Option<&str> {
        self.env.iter().flatten().find_map(|variable| variable.strip_prefix("PORT="))
    }

    /// Returns the image's `PORT` if Mill sets another one for this container.
    pub fn replaced_port(&self, container: &ContainerSpec) -> Option<&str> {
        let is_set = !container.follows_docker() && container.env.iter().all(|var| var.name != "PORT");
        let port = container.ports.first().filter(|_| is_set)?;
        let own = self.port_variable()?;
        (own != port.number.to_string()).then_some(own)
    }
}

/// The whole blob.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct ConfigBlob {
    #[serde(default)]
    pub(crate) os: String,
    #[serde(default)]
    pub(crate) architecture: String,
    #[serde(default)]
    pub(crate) config: Option<ImageConfig>,
    pub(crate) rootfs: RootFs,
}

impl ConfigBlob {
    /// The kind of machine that the image is made for. `None` if it doesn't say.
    pub(super) fn platform(&self) -> Option<Platform> {
        // Some tools write the names of compilers.
        let architecture = match self.architecture.as_str() {
            "" => return None,
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        let os = if self.os.is_empty() { "linux" } else { &self.os };
        // Variants are left alone: an index offers them to choose from, and here there is no choice.
        Some(Platform { os: os.to_owned(), architecture: architecture.to_owned(), variant: None })
    }
}

/// Reads a config blob.
pub(super) fn read(image: &ImageRef, blob: &[u8]) -> Result<ConfigBlob, PullError> {
    serde_json::from_slice(blob).map_err(|error| PullError::Unusable {
        image: image.clone().into(),
        subject: "the config",
        reason: not_json(&error),
    })
}

/// The layers, unpacked.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct RootFs {
    #[serde(default)]
    pub(crate) diff_ids: Vec<Digest>,
}

/// Names of the snapshots of each layer with all below it: the first is the diff id itself, the next ones hash the
/// name below and the diff id (OCI image specification, "Layer ChainID"). containerd calls them the same.
pub(super) fn chain_ids(diff_ids: &[Digest]) -> Vec<String> {
    let mut chain: Vec<String> = Vec::with_capacity(diff_ids.len());
    for diff in diff_ids {
        let next = match chain.last() {
            None => diff.to_string(),
            Some(below) => sha256(format!("{below} {diff}").as_bytes()),
        };
        chain.push(next);
    }
    chain
}

/// The digest of some bytes, as text.
pub(super) fn sha256(bytes: &[u8]) -> String {
    use std::fmt::Write as _;
    let mut text = "sha256:".to_owned();
    for byte in Sha256::digest(bytes) {
        // Writing to a string can't fail.
        let _ = write!(text, "{byte:02x}");
    }
    text
}

#[cfg(test)]
mod tests {
    use mill_model::ports::{Port, Protocol};
    use mill_model::spec::EnvVar;

    use super::*;

    #[test]
    fn volumes_of_an_image_count_unless_something_is_mounted_at_or_above_them() {
        let paths =
            ["/data/", "/data/sub", "/database", "/db/files", "cache", "/", "/a/../etc", "/proc/x", "/srv"];
        let image = ImageConfig {
            volumes: Some(paths.map(|path| (path.to_owned(), ().into())).into()),
            ..ImageConfig::default()
        };
        let mut container =
            mill_model::ServiceSpec::new("a".parse().unwrap(), "a:1".parse().unwrap()).container;
        let kind = mill_model::spec::VolumeKind::Persistent { size: None };
        container.volumes = ["/db", "/srv/uploads"]
            .map(|path| mill_model::spec::VolumeMount::new("v".parse().unwrap(), path, kind.clone()))
            .into();
        assert_eq!(image.unmounted_volumes(&container), ["/cache", "/data", "/database", "/srv"]);
    }

    #[test]
    fn chain_ids_hash_the_chain_below_with_the_next_layer() {
        let diff = |n: u8| -> Digest { format!("sha256:{}", format!("{n:02x}").repeat(32)).parse().unwrap() };
        let chain = chain_ids(&[diff(1), diff(2), diff(3)]);
        assert_eq!(chain[0], diff(1).to_string());
        assert_eq!(chain[1], sha256(format!("{} {}", diff(1), diff(2)).as_bytes()));
        assert_eq!(chain[2], sha256(format!("{} {}", chain[1], diff(3)).as_bytes()));
        assert_eq!(sha256(b""), "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855");
        assert!(chain_ids(&[]).is_empty());
    }

    #[test]
    fn health_check_of_an_image_has_its_times_and_as_long_to_start_as_with_docker() {
        let config = |text: &str| serde_json::from_str::<ImageConfig>(text).unwrap();
        let table = [
            (r#"{"Healthcheck":{"Test":["CMD","curl","-f","x"]}}"#, "curl -f x", (30, 30, 3, 90)),
            (
                r#"{"Healthcheck":{"Test":["CMD-SHELL","a b"],"Interval":5000000000,"Timeout":1000000000,"StartPeriod":7000000000,"Retries":2}}"#,
                "/bin/sh -c a b",
                (5, 1, 2, 17),
            ),
            (
                r#"{"Healthcheck":{"Test":["CMD-SHELL","a"]},"Shell":["bash","-ec"]}"#,
                "bash -ec a",
                (30, 30, 3, 90),
            ),
        ];
        for (text, command, times) in table {
            let check = config(text).health().unwrap();
            let Probe::Exec { command: found } = &check.probe else { panic!("{check:?}") };
            let words: Vec<&str> = found.iter().map(|word| word.as_text().unwrap()).collect();
            assert_eq!(words.join(" "), command);
            let found = (
                check.interval.as_secs(),
                check.timeout.as_secs(),
                check.retries,
                check.start_period.as_secs(),
            );
            assert_eq!(found, times, "{text}");
        }
        for none in [r#"{}"#, r#"{"Healthcheck":{"Test":["NONE"]}}"#, r#"{"Healthcheck":{"Test":null}}"#] {
            assert_eq!(config(none).health(), None, "{none}");
        }
    }

    #[test]
    fn port_of_an_image_is_replaced_by_another_first_port_unless_the_config_sets_it() {
        let image =
            ImageConfig { env: Some(vec!["A=1".into(), "PORT=3000".into()]), ..ImageConfig::default() };
        let port =
            |number: u16| Port { name: None, number: number.try_into().unwrap(), protocol: Protocol::Tcp };
        let with = |ports: &[u16], env: &[&str]| ContainerSpec {
            ports: ports.iter().copied().map(port).collect(),
            env: env.iter().map(|&name| EnvVar { name: name.into(), value: Template::text("1") }).collect(),
            ..ContainerSpec::new("r.test/web:v1".parse().unwrap())
        };
        for (container, replaced) in [
            (with(&[80, 3000], &["A"]), Some("3000")),
            (with(&[3000, 80], &[]), None),
            (with(&[80], &["PORT"]), None),
            (with(&[], &[]), None),
        ] {
            assert_eq!(image.replaced_port(&container), replaced);
        }
    }

    #[test]
    fn a_config_of_nulls_is_a_config() {
        let text = r#"{"config":{"Entrypoint":null,"Cmd":["sh"],"Env":null,"ExposedPorts":{}},"rootfs":{"diff_ids":null}}"#;
        assert!(serde_json::from_str::<ConfigBlob>(text).is_err(), "diff ids must be a list");
        let text = r#"{"config":{"Entrypoint":null,"Cmd":["sh"],"User":""},"rootfs":{"type":"layers","diff_ids":[]}}"#;
        let blob: ConfigBlob = serde_json::from_str(text).unwrap();
        assert_eq!(blob.config.unwrap().cmd.unwrap(), ["sh"]);
        let scratch: ConfigBlob = serde_json::from_str(r#"{"rootfs":{}}"#).unwrap();
        assert_eq!((scratch.config.clone(), scratch.platform()), (None, None));
    }
}
