//! Presents machines in API answers.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use ipnet::Ipv4Net;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::Term;
use crate::keys::TlsKeyPin;
use crate::limits::LABEL_CHARS_MAX;
use crate::mesh::MeshPublicKey;
use crate::names::{NodeId, NodeName};
use crate::privileges::Privileges;
use crate::resources::Resources;

/// Facts that a node reports when it registers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeFacts {
    /// Its id, for ever.
    pub id: NodeId,
    /// Name of the node.
    pub name: NodeName,
    /// Address at which other machines reach it.
    pub advertise: std::net::IpAddr,
    /// Resources for containers: all of the node's, less the share that Mill and the system keep.
    pub capacity: Resources,
    /// Version of its binary.
    pub version: String,
    /// Roles of the node in the cluster.
    #[serde(default)]
    pub roles: Roles,
    /// Public keys that identify the node in the mesh: the current key, followed by its replacement if there is one.
    /// Empty if the node takes no part in a mesh.
    #[serde(default)]
    pub mesh_keys: Vec<MeshPublicKey>,
    /// Privileges that its settings let every deployer use.
    #[serde(default, skip_serializing_if = "Privileges::is_empty")]
    pub allowed: Privileges,
    /// Its TLS key: other nodes accept no other one from it, whichever CA has signed it. `None` below level 6.
    #[serde(default)]
    pub tls_key: Option<TlsKeyPin>,
    /// Paths and devices that it has for containers. Empty below level 12.
    #[serde(default, skip_serializing_if = "NodeOffer::is_empty")]
    pub offer: NodeOffer,
}

/// Paths, devices and addresses that a node has for containers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeOffer {
    /// Paths that containers may mount, with all below them.
    pub mounts: Vec<String>,
    /// Devices by the Container Device Interface, as `KIND=NAME`: `nvidia.com/gpu=0`.
    pub devices: Vec<String>,
    /// Networks that the node had routes to when its daemon started, and that containers therefore can't use. Empty below level 19.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<String>")]
    pub used_networks: Vec<Ipv4Net>,
    /// True if its kernel can mirror volumes. False below level 28.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub mirrors: bool,
    /// True if it can mirror volumes, and their disk has sectors of 4 KiB. False below level 29.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub large_sectors: bool,
    /// Its kind of CPU, as images name it: `amd64`. Absent below level 29.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub architecture: Option<String>,
}

impl NodeOffer {
    pub const fn is_empty(&self) -> bool {
        self.mounts.is_empty()
            && self.devices.is_empty()
            && self.used_networks.is_empty()
            && !self.mirrors
            && self.architecture.is_none()
    }
}

/// The kind of a device that is written as `KIND=NAME`.
pub fn device_kind(device: &str) -> &str {
    device.split_once('=').map_or(device, |(kind, _)| kind)
}

/// Roles of a node in the cluster: at least one of the two.
///
/// Flags, files and the API call them `primary` and `secondary`. In the code, those words are the two sides of a volume's mirror.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Roles {
    /// Takes part in consensus, runs no containers.
    Manager,
    /// Runs containers; has the state, without a vote on it.
    Worker,
    Both,
}

impl Default for Roles {
    /// Small clusters have no machine to spare for either alone.
    fn default() -> Self {
        Self::Both
    }
}

impl Roles {
    pub const fn is_manager(self) -> bool {
        matches!(self, Self::Manager | Self::Both)
    }

    pub const fn is_worker(self) -> bool {
        matches!(self, Self::Worker | Self::Both)
    }
}

/// Error of parsing roles.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("a node is `primary`, `secondary` or `primary,secondary`")]
pub struct RolesError;

impl FromStr for Roles {
    type Err = RolesError;
    fn from_str(text: &str) -> Result<Self, RolesError> {
        let (mut manager, mut worker) = (false, false);
        for word in text.split(',') {
            match word.trim() {
                "primary" => manager = true,
                "secondary" => worker = true,
                _ => return Err(RolesError),
            }
        }
        match (manager, worker) {
            (true, true) => Ok(Self::Both),
            (true, false) => Ok(Self::Manager),
            (false, true) => Ok(Self::Worker),
            (false, false) => Err(RolesError),
        }
    }
}

impl fmt::Display for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Manager => "primary",
            Self::Worker => "secondary",
            Self::Both => "primary,secondary",
        })
    }
}

impl TryFrom<String> for Roles {
    type Error = RolesError;
    fn try_from(text: String) -> Result<Self, RolesError> {
        text.parse()
    }
}

impl From<Roles> for String {
    fn from(roles: Roles) -> Self {
        roles.to_string()
    }
}

/// Labels that users give to a node, by name: `zone=a`. `place` selects nodes by their labels.
pub type Labels = BTreeMap<LabelName, LabelValue>;

/// The label with the address at which clients reach a node behind NAT.
pub const PUBLIC_ADDRESS: &str = "public-address";

/// The label that names what fails together, such as a data centre.
pub const ZONE: &str = "zone";

/// Returns the address of a node for URLs and DNS records.
pub fn public_address(labels: &Labels, advertise: std::net::IpAddr) -> std::net::IpAddr {
    labels.get(PUBLIC_ADDRESS).and_then(|value| value.as_str().parse().ok()).unwrap_or(advertise)
}

/// Error of parsing a label, a label name or a label value.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum LabelError {
    /// There is no `=`, or nothing before it.
    #[error("a label is a name and a value: `zone=a`")]
    Form,
    /// Longer than `limits::LABEL_CHARS_MAX`.
    #[error("a label's name and its value have at most {LABEL_CHARS_MAX} characters each, this has {length}")]
    TooLong { length: usize },
    /// A character that a shell, a config or a table would stumble over.
    #[error("a label has only letters, digits, `.`, `_`, `/` and `-`, not `{character}`")]
    Character {
        /// The first offender.
        character: char,
    },
}

fn check_label(text: &str) -> Result<(), LabelError> {
    let fits = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '/' | '-');
    if text.is_empty() {
        return Err(LabelError::Form);
    }
    if let Some(character) = text.chars().find(|c| !fits(c)) {
        return Err(LabelError::Character { character });
    }
    match text.len() {
        length if length > LABEL_CHARS_MAX => Err(LabelError::TooLong { length }),
        _ => Ok(()),
    }
}

macro_rules! label_part {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(String);

        impl $name {
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = LabelError;
            fn from_str(text: &str) -> Result<Self, LabelError> {
                check_label(text).map(|()| Self(text.to_owned()))
            }
        }

        impl TryFrom<String> for $name {
            type Error = LabelError;
            fn try_from(text: String) -> Result<Self, LabelError> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(part: $name) -> Self {
                part.0
            }
        }

        /// Ordered and equal as its text, so that a map of labels is asked by a text.
        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }
    };
}

label_part! {
    /// Name of a label: `zone`.
    LabelName
}
label_part! {
    /// Value of a label on one node: `a`.
    LabelValue
}

/// Reads `zone=a`.
///
/// # Errors
/// It isn't that.
pub fn parse_label(text: &str) -> Result<(LabelName, LabelValue), LabelError> {
    let (name, value) = text.split_once('=').ok_or(LabelError::Form)?;
    Ok((name.parse()?, value.parse()?))
}

/// The leader of the cluster, as one node sees it.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Leadership {
    /// The current term.
    pub term: Term,
    /// Current leader, if known.
    pub leader: Option<NodeId>,
    /// True if this node leads and has applied all entries from before its term.
    pub is_leading: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_read_back_what_they_print_and_one_is_needed() {
        for roles in [Roles::Manager, Roles::Worker, Roles::Both] {
            assert_eq!(roles.to_string().parse(), Ok(roles));
        }
        assert_eq!("secondary, primary".parse(), Ok(Roles::Both));
        for wrong in ["", "voter", "primary;secondary"] {
            assert_eq!(wrong.parse::<Roles>(), Err(RolesError), "{wrong}");
        }
    }

    #[test]
    fn a_label_is_a_name_and_a_value() {
        let (name, value) = parse_label("topology/zone=eu-1.a").unwrap();
        assert_eq!((name.as_str(), value.as_str()), ("topology/zone", "eu-1.a"));
        let long = format!("zone={}", "a".repeat(LABEL_CHARS_MAX + 1));
        for (wrong, why) in [
            ("zone", "`zone=a`"),
            ("=a", "`zone=a`"),
            ("zone=", "`zone=a`"),
            ("zone=a b", "not ` `"),
            ("zone=a=b", "not `=`"),
            (long.as_str(), "at most"),
        ] {
            let error = parse_label(wrong).unwrap_err().to_string();
            assert!(error.contains(why), "{wrong}: {error}");
        }
    }
}
