//! Access to a node beyond what every container has: devices and further capabilities.
//!
//! # Why
//! Most of them make a program root on its node (`SYS_ADMIN`, a disk's device). So a deployer may use only those that the
//! nodes' settings allow, or that an admin has deployed.

use std::collections::BTreeSet;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::spec::{ContainerOptions, ContainerSpec, NetworkMode};

/// All capabilities of Linux (capabilities(7), as of 6.18), without `CAP_`.
pub const CAPABILITIES: [&str; 41] = [
    "AUDIT_CONTROL",
    "AUDIT_READ",
    "AUDIT_WRITE",
    "BLOCK_SUSPEND",
    "BPF",
    "CHECKPOINT_RESTORE",
    "CHOWN",
    "DAC_OVERRIDE",
    "DAC_READ_SEARCH",
    "FOWNER",
    "FSETID",
    "IPC_LOCK",
    "IPC_OWNER",
    "KILL",
    "LEASE",
    "LINUX_IMMUTABLE",
    "MAC_ADMIN",
    "MAC_OVERRIDE",
    "MKNOD",
    "NET_ADMIN",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "NET_RAW",
    "PERFMON",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYSLOG",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_CHROOT",
    "SYS_MODULE",
    "SYS_NICE",
    "SYS_PACCT",
    "SYS_PTRACE",
    "SYS_RAWIO",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "WAKE_ALARM",
];

/// Capabilities that every container has unless it drops them: Docker's defaults without `NET_RAW`, which on the node's
/// own network would let it read everybody else's packets.
pub const DEFAULT_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// Lists the capabilities that a container has unless it drops them. Except in mapped mode, those are Docker's.
pub fn default_capabilities(options: &ContainerOptions) -> impl Iterator<Item = &'static str> + use<> {
    DEFAULT_CAPABILITIES.into_iter().chain((options.network.mode != NetworkMode::Mapped).then_some("NET_RAW"))
}

/// A set of privileges.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Privileges {
    /// Paths of the node's devices, and CDI kinds.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub devices: BTreeSet<String>,
    /// Capabilities beyond the default ones, without `CAP_`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub capabilities: BTreeSet<String>,
    /// Options that no node allows to deployers: `privileged`, `metadata`, `network "host"`.
    #[serde(skip)]
    pub options: BTreeSet<String>,
}

impl Privileges {
    /// The privileges that a container asks for.
    pub fn of(container: &ContainerSpec) -> Self {
        let is_extra = |name: &&String| !default_capabilities(&container.options).any(|own| own == *name);
        let ContainerOptions {
            devices,
            cdi_devices,
            cap_add,
            ulimits,
            privileged,
            metadata,
            network,
            host_pid,
            host_ipc,
            ..
        } = &container.options;
        // These limits let a program take the processor from all others, as the capability does.
        let is_urgent = ["nice", "rtprio"].iter().any(|name| ulimits.contains_key(*name));
        let capabilities =
            cap_add.iter().filter(is_extra).cloned().chain(is_urgent.then(|| "SYS_NICE".to_owned()));
        let options = [
            ("privileged", *privileged),
            ("metadata", *metadata),
            ("network \"host\"", network.is_host()),
            ("host-pid", *host_pid),
            ("host-ipc", *host_ipc),
        ];
        let options = options.into_iter().filter(|(_, is_set)| *is_set);
        Self {
            devices: devices.iter().chain(cdi_devices.iter().map(|request| &request.kind)).cloned().collect(),
            capabilities: capabilities.collect(),
            options: options.map(|(name, _)| name.to_owned()).collect(),
        }
    }

    /// These privileges without those of `other`.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        Self {
            devices: self.devices.difference(&other.devices).cloned().collect(),
            capabilities: self.capabilities.difference(&other.capabilities).cloned().collect(),
            options: self.options.difference(&other.options).cloned().collect(),
        }
    }

    /// A capability's name as privileges have it: upper case, without `CAP_`. `None`: Linux has no such.
    pub fn capability(text: &str) -> Option<&'static str> {
        let upper = text.to_ascii_uppercase();
        let bare = upper.strip_prefix("CAP_").unwrap_or(&upper);
        CAPABILITIES.into_iter().find(|known| *known == bare)
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.devices.is_empty() && self.capabilities.is_empty() && self.options.is_empty()
    }
}

/// `devices /dev/fuse, /dev/net/tun and capability NET_ADMIN`
impl fmt::Display for Privileges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |singular: &str, plural: &str, names: &BTreeSet<String>| {
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            (!names.is_empty())
                .then(|| format!("{} {}", if names.len() == 1 { singular } else { plural }, names.join(", ")))
        };
        let devices = list("device", "devices", &self.devices);
        let capabilities = list("capability", "capabilities", &self.capabilities);
        let parts: Vec<String> =
            devices.into_iter().chain(capabilities).chain(list("option", "options", &self.options)).collect();
        f.write_str(&parts.join(" and "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_capabilities_are_no_privilege_and_the_others_are_named() {
        let texts = |words: &[&str]| words.iter().map(|&word| word.to_owned()).collect::<Vec<_>>();
        let container = ContainerSpec {
            options: ContainerOptions {
                cap_add: texts(&["CHOWN", "NET_ADMIN", "SYS_ADMIN"]),
                devices: texts(&["/dev/fuse"]),
                cdi_devices: vec![crate::spec::DeviceRequest { kind: "nvidia.com/gpu".to_owned(), count: 1 }],
                ..Default::default()
            },
            ..ContainerSpec::new("r.test/app:v1".parse().unwrap())
        };
        let asked = Privileges::of(&container);
        assert_eq!(
            asked.to_string(),
            "devices /dev/fuse, nvidia.com/gpu and capabilities NET_ADMIN, SYS_ADMIN"
        );
        let allowed = Privileges { capabilities: ["NET_ADMIN".to_owned()].into(), ..Privileges::default() };
        assert_eq!(
            asked.without(&allowed).to_string(),
            "devices /dev/fuse, nvidia.com/gpu and capability SYS_ADMIN"
        );
        assert!(asked.without(&asked).is_empty());
    }
}
