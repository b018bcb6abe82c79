//! Keeps Docker from starting the containers of a project, by blocking their networks.
//!
//! A blocked network is replaced by a configuration-only network of the same name, to which Docker connects no container. A second
//! one, the backup, has the definition in a label.
//!
//! # Why
//! - **It stops new containers too**, such as those of `docker compose run`, before their programs run. A restart policy doesn't.
//! - **It changes none of the user's files**, and outlasts `docker compose down`, `docker network prune` and reboots.
//! - **The backup is created first and removed last**, so each step can be repeated after a crash.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::objects::{Endpoint, or_empty};
use super::{DockerError, containers, inspect, run};

/// Label of a blocked network and of its backup: the ID of the cluster. A machine may have two.
const CLUSTER: &str = "mill.cluster";
/// Label of a backup: the [`Network`] as JSON.
const DEFINITION: &str = "mill.network";
const BACKUP_PREFIX: &str = "mill-blocked-";

#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Network {
    name: String,
    id: String,
    driver: String,
    internal: bool,
    attachable: bool,
    config_only: bool,
    #[serde(rename = "EnableIPv6")]
    has_ipv6: bool,
    #[serde(rename = "IPAM")]
    addresses: AddressSettings,
    #[serde(deserialize_with = "or_empty")]
    options: BTreeMap<String, String>,
    #[serde(deserialize_with = "or_empty")]
    labels: BTreeMap<String, String>,
}

#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct AddressSettings {
    #[serde(deserialize_with = "or_empty")]
    config: Vec<Subnet>,
}

#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Subnet {
    #[serde(rename = "Subnet")]
    range: String,
    gateway: String,
    #[serde(rename = "IPRange")]
    ip_range: String,
    #[serde(deserialize_with = "or_empty")]
    auxiliary_addresses: BTreeMap<String, String>,
}

/// The engine's networks by name, as one cluster sees them.
pub struct Networks<'a> {
    cluster: &'a str,
    all: BTreeMap<String, Network>,
}

impl<'a> Networks<'a> {
    /// Lists them.
    ///
    /// # Errors
    /// Docker fails.
    pub async fn list(cluster: &'a str) -> Result<Self, DockerError> {
        let ids = run(&["network", "ls", "--quiet"]).await?;
        let all: Vec<Network> = inspect("network", ids.lines().collect()).await?;
        Ok(Self { cluster, all: all.into_iter().map(|network| (network.name.clone(), network)).collect() })
    }

    /// Returns true if the network is a bridge, or is blocked already. Others may be shared with further machines.
    pub fn can_block(&self, name: &str) -> bool {
        self.all.get(name).is_some_and(|network| network.driver == "bridge") || self.is_blocked(name)
    }

    pub fn is_blocked(&self, name: &str) -> bool {
        self.all.get(name).is_some_and(|network| self.is_own(network))
    }

    /// Lists the networks that are blocked, also in part.
    pub fn touched(&self) -> BTreeSet<String> {
        let own = self.all.values().filter(|network| self.is_own(network));
        own.map(|network| network.name.strip_prefix(BACKUP_PREFIX).unwrap_or(&network.name).to_owned())
            .collect()
    }

    /// Blocks a network. Compose prints `message` when it finds the block.
    ///
    /// # Errors
    /// A container runs on the network, or Docker fails.
    pub async fn block(&self, name: &str, message: &str) -> Result<(), DockerError> {
        if self.is_blocked(name) {
            return Ok(());
        }
        let owner = format!("--label={CLUSTER}={}", self.cluster);
        if let Some(network) = self.all.get(name) {
            let backup = format!("{BACKUP_PREFIX}{name}");
            if !self.all.contains_key(&backup) {
                let definition = format!("--label={DEFINITION}={}", serde_json::to_string(network)?);
                run(&["network", "create", "--config-only", &owner, &definition, "--", &backup]).await?;
            }
            run(&["network", "rm", &network.id]).await?;
        }
        let message = format!("--label=com.docker.compose.network={message}");
        run(&["network", "create", "--config-only", &owner, &message, "--", name]).await.map(drop)
    }

    /// Gives a blocked network back, with its stopped containers.
    ///
    /// # Errors
    /// Docker fails.
    pub async fn unblock(&self, name: &str) -> Result<(), DockerError> {
        let mut id = self.all.get(name).map(|network| network.id.clone());
        if self.is_blocked(name)
            && let Some(block) = id.take()
        {
            run(&["network", "rm", &block]).await?;
        }
        let Some(backup) = self.all.get(&format!("{BACKUP_PREFIX}{name}")) else { return Ok(()) };
        let id = match id {
            Some(id) => id,
            None => {
                create(serde_json::from_str(backup.labels.get(DEFINITION).map_or("", String::as_str))?)
                    .await?
            }
        };

        // A stopped container remembers the ID of the network that was removed.
        for container in containers().await?.iter().filter(|container| !container.state.running) {
            if let Some(endpoint) =
                container.network_settings.networks.get(name).filter(|it| it.network_id != id)
            {
                connect(name, &container.id, endpoint).await?;
            }
        }
        run(&["network", "rm", &backup.id]).await.map(drop)
    }

    fn is_own(&self, network: &Network) -> bool {
        network.config_only && network.labels.get(CLUSTER).is_some_and(|id| id == self.cluster)
    }
}

impl Network {
    fn arguments(&self) -> Vec<String> {
        let mut words = vec!["network".to_owned(), "create".to_owned(), format!("--driver={}", self.driver)];
        let flags =
            [("--internal", self.internal), ("--attachable", self.attachable), ("--ipv6", self.has_ipv6)];
        words.extend(flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag.to_owned()));
        words.extend(self.options.iter().map(|(name, value)| format!("--opt={name}={value}")));
        words.extend(self.labels.iter().map(|(name, value)| format!("--label={name}={value}")));
        for subnet in &self.addresses.config {
            let gateway = subnet.gateway.split('/').next().unwrap_or_default();
            let values =
                [("subnet", subnet.range.as_str()), ("gateway", gateway), ("ip-range", &subnet.ip_range)];
            words.extend(
                values
                    .iter()
                    .filter(|(_, value)| !value.is_empty())
                    .map(|(flag, value)| format!("--{flag}={value}")),
            );
            words.extend(
                subnet
                    .auxiliary_addresses
                    .iter()
                    .map(|(name, value)| format!("--aux-address={name}={value}")),
            );
        }
        words.extend(["--".to_owned(), self.name.clone()]);
        words
    }
}

/// Returns the new network's ID.
async fn create(mut network: Network) -> Result<String, DockerError> {
    let mut created = run_words(&network.arguments()).await;
    if created.is_err() {
        // Docker may have given the subnet to another network meanwhile.
        network.addresses.config.clear();
        created = run_words(&network.arguments()).await;
    }
    Ok(created?.trim().to_owned())
}

async fn connect(network: &str, container: &str, endpoint: &Endpoint) -> Result<(), DockerError> {
    let mut words = vec!["network".to_owned(), "connect".to_owned()];
    words.extend(endpoint.aliases.iter().map(|alias| format!("--alias={alias}")));
    words.extend(endpoint.links.iter().map(|link| format!("--link={link}")));
    words.extend(endpoint.addresses.ipv4.iter().map(|address| format!("--ip={address}")));
    words.extend(endpoint.addresses.ipv6.iter().map(|address| format!("--ip6={address}")));
    words.extend(["--", network, container].map(str::to_owned));
    run_words(&words).await.map(drop)
}

async fn run_words(words: &[String]) -> Result<String, DockerError> {
    run(&Vec::from_iter(words.iter().map(String::as_str))).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_definition_gives_the_same_network() {
        let network: Network = serde_json::from_str(include_str!("golden/network.json")).unwrap();
        assert_eq!(
            network.arguments().join(" "),
            "network create --driver=bridge --internal --opt=com.docker.network.driver.mtu=1400 \
             --label=com.docker.compose.network=back --subnet=172.20.0.0/16 --gateway=172.20.0.1 -- shop_back"
        );
        assert_eq!(serde_json::to_string(&network).unwrap(), include_str!("golden/network.json").trim_end());
    }
}
