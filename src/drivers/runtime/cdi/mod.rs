//! Reads a node's specifications of the Container Device Interface (CDI): its devices, and the changes that give one to a container.
//!
//! The format is that of `SPEC.md` in cncf-tags/container-device-interface. Its `intelRdt` and `netDevices` aren't applied.

mod devices;
#[cfg(any(test, feature = "fakes"))]
mod fake;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

pub use devices::{Devices, HostDevices};
#[cfg(any(test, feature = "fakes"))]
pub use fake::FakeDevices;
use mill_model::node::device_kind;
use serde::Deserialize;
use serde_json::{Value, json};
use thiserror::Error;

/// Folders of specifications. A device in a later one replaces that in an earlier one.
const FOLDERS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

/// The devices of a node, by `KIND=NAME`.
#[derive(Debug, Default)]
pub struct Registry {
    devices: BTreeMap<String, Source>,
    /// The edits that all devices of a file share.
    files: Vec<Edits>,
}

/// Changes to a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Edits {
    /// Variables as `NAME=VALUE`.
    pub(crate) env: Vec<String>,
    pub(crate) device_nodes: Vec<DeviceNode>,
    pub(crate) additional_gids: Vec<u32>,
    mounts: Vec<Mount>,
    hooks: Vec<Hook>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeviceNode {
    /// Its path in the container, and on the node unless `host_path` says otherwise.
    pub(crate) path: String,
    pub(crate) host_path: Option<String>,
    pub(crate) file_mode: Option<u32>,
    pub(crate) uid: Option<u32>,
    pub(crate) gid: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("the node's CDI specifications don't have the device {0} any more")]
pub struct UnknownDevice(String);

impl Registry {
    /// Reads the node's specifications. One that can't be read is logged and passed over.
    pub fn of_node() -> Self {
        Self::read(&FOLDERS)
    }

    /// The devices that can be given to one container each. NVIDIA's specifications also name each card by its UUID, and all
    /// of them together as `all`.
    pub fn devices(&self) -> Vec<String> {
        let mut seen = BTreeSet::new();
        let distinct = self.devices.iter().filter(|(name, source)| {
            let nodes: BTreeSet<&str> = source.edits.device_nodes.iter().map(DeviceNode::on_node).collect();
            !name.ends_with("=all") && (nodes.is_empty() || seen.insert((device_kind(name), nodes)))
        });
        distinct.map(|(name, _)| name.clone()).collect()
    }

    /// The changes that give a container these devices.
    ///
    /// # Errors
    /// One of them isn't known.
    pub fn edits(&self, devices: &[String]) -> Result<Edits, UnknownDevice> {
        let (mut all, mut files) = (Edits::default(), BTreeSet::new());
        for name in devices {
            let source = self.devices.get(name).ok_or_else(|| UnknownDevice(name.clone()))?;
            let shared = self.files.get(source.file).filter(|_| files.insert(source.file));
            shared.into_iter().chain([&source.edits]).for_each(|edits| all.add(edits.clone()));
        }
        Ok(all)
    }

    fn read(folders: &[impl AsRef<Path>]) -> Self {
        let mut registry = Self::default();
        for folder in folders.iter().map(AsRef::as_ref) {
            let entries = fs::read_dir(folder).inspect_err(|error| {
                if error.kind() != std::io::ErrorKind::NotFound {
                    tracing::warn!(folder = %folder.display(), %error, "CDI specifications can't be listed");
                }
            });
            let paths = entries.into_iter().flatten().flatten().map(|entry| entry.path());
            let is_spec =
                |path: &PathBuf| path.extension().is_some_and(|ending| ending == "json" || ending == "yaml");
            for path in paths.filter(is_spec).collect::<BTreeSet<_>>() {
                match Specification::read(&path) {
                    Ok(specification) => registry.add(specification),
                    Err(error) => {
                        tracing::warn!(path = %path.display(), %error, "ignoring this CDI specification");
                    }
                }
            }
        }
        registry
    }

    fn add(&mut self, specification: Specification) {
        for Device { name, container_edits } in specification.devices {
            let source = Source { edits: container_edits, file: self.files.len() };
            self.devices.insert(format!("{}={name}", specification.kind), source);
        }
        self.files.push(specification.container_edits);
    }
}

impl Edits {
    /// The mounts, as a runtime spec has them.
    pub(crate) fn mounts(&self) -> impl Iterator<Item = Value> {
        self.mounts.iter().map(|mount| {
            json!({ "source": mount.host_path, "destination": mount.container_path, "type": mount.r#type, "options": mount.options })
        })
    }

    /// The hooks by their stage, as a runtime spec has them.
    pub(crate) fn hooks(&self) -> BTreeMap<&str, Vec<Value>> {
        let mut hooks: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
        for Hook { hook_name, path, args, env, timeout } in &self.hooks {
            hooks
                .entry(hook_name)
                .or_default()
                .push(json!({ "path": path, "args": args, "env": env, "timeout": timeout }));
        }
        hooks
    }

    fn add(&mut self, other: Self) {
        self.env.extend(other.env);
        self.device_nodes.extend(other.device_nodes);
        self.additional_gids.extend(other.additional_gids.into_iter().filter(|gid| *gid != 0));
        self.mounts.extend(other.mounts);
        self.hooks.extend(other.hooks);
    }
}

impl DeviceNode {
    pub(crate) fn on_node(&self) -> &str {
        self.host_path.as_deref().unwrap_or(&self.path)
    }
}

#[derive(Debug)]
struct Source {
    edits: Edits,
    /// Position of its file among the registry's.
    file: usize,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Specification {
    kind: String,
    devices: Vec<Device>,
    #[serde(default)]
    container_edits: Edits,
}

impl Specification {
    /// JSON is YAML too.
    fn read(path: &Path) -> Result<Self, Box<dyn std::error::Error>> {
        Ok(serde_saphyr::from_str(&fs::read_to_string(path)?)?)
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Device {
    name: String,
    #[serde(default)]
    container_edits: Edits,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Mount {
    host_path: String,
    container_path: String,
    #[serde(default)]
    r#type: String,
    #[serde(default)]
    options: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Hook {
    hook_name: String,
    path: String,
    #[serde(default)]
    args: Vec<String>,
    #[serde(default)]
    env: Vec<String>,
    timeout: Option<u32>,
}

#[cfg(test)]
mod tests {
    use super::*;

    const CARDS: &str = "
cdiVersion: 0.6.0
kind: example.com/card
devices:
- { name: \"0\", containerEdits: { deviceNodes: [{ path: /dev/card0 }] } }
- { name: CARD-a1, containerEdits: { deviceNodes: [{ path: /dev/card0 }] } }
- { name: \"1\", containerEdits: { deviceNodes: [{ path: /dev/card1 }], additionalGids: [0, 44] } }
- { name: all, containerEdits: { deviceNodes: [{ path: /dev/card0 }, { path: /dev/card1 }] } }
containerEdits:
  env: [DRIVER=1]
  hooks: [{ hookName: createContainer, path: /bin/true }]
";

    #[test]
    fn each_device_counts_once_and_shared_edits_are_applied_once() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("cards.yaml"), CARDS).unwrap();
        fs::write(folder.path().join("a.json"), r#"{"kind": "a.org/b", "devices": [{"name": "c"}]}"#)
            .unwrap();
        fs::write(folder.path().join("broken.json"), "{").unwrap();
        let registry = Registry::read(&[folder.path()]);
        let devices = registry.devices();
        assert_eq!(devices, ["a.org/b=c", "example.com/card=0", "example.com/card=1"]);
        let edits = registry.edits(&devices).unwrap();
        assert_eq!((edits.device_nodes.len(), edits.hooks()["createContainer"].len()), (2, 1));
        assert_eq!((edits.env, edits.additional_gids), (vec!["DRIVER=1".to_owned()], vec![44]));
        assert!(registry.edits(&["example.com/card=2".to_owned()]).is_err());
    }
}
