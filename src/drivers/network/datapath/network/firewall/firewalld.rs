//! Puts the containers' interfaces into firewalld's trusted zone.
//!
//! # Why
//! The layout of its rules changes between versions, so only `firewall-cmd` can tell the zone. That takes 300 ms, so it is asked
//! only after the rules have changed.

use std::path::Path;

use tracing::{info, warn};

use super::{NetworkError, VETH_PREFIX, run};

/// The directory exists once firewalld has started.
const RUN_DIRECTORY: &str = "/run/firewalld";

/// Exit codes of firewall-cmd(1).
const NO: i32 = 1;
const NOT_RUNNING: i32 = 252;

#[derive(Debug, Default)]
pub(super) struct Firewalld {
    /// The rules with which the interfaces were last seen to be trusted.
    confirmed: Option<String>,
}

impl Firewalld {
    /// `iptables_rules` has those of its older backend.
    pub(super) fn trust(&mut self, iptables_rules: String) -> Result<(), NetworkError> {
        if !Path::new(RUN_DIRECTORY).exists() {
            return Ok(());
        }
        let table = table();
        let has_table = table.is_some();
        let rules = Some(table.unwrap_or(iptables_rules));
        if rules == self.confirmed {
            return Ok(());
        }

        match trusted_zone("--query-interface") {
            Ok(()) => self.confirmed = rules,
            // It is starting.
            Err(NetworkError::Program { code: Some(NOT_RUNNING), .. }) if has_table => {}
            Err(NetworkError::Program { code: Some(NOT_RUNNING), .. }) => self.confirmed = rules,
            Err(NetworkError::Program { code: Some(NO), .. }) => {
                trusted_zone("--change-interface")?;
                info!("added the containers' interfaces to firewalld's trusted zone");
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    pub(super) fn distrust(&mut self) {
        self.confirmed = None;
        if !Path::new(RUN_DIRECTORY).exists() {
            return;
        }
        match trusted_zone("--query-interface").and_then(|()| trusted_zone("--remove-interface")) {
            Ok(()) | Err(NetworkError::Program { code: Some(NO | NOT_RUNNING), .. }) => {}
            Err(error) => warn!(%error, "the containers' interfaces are still in firewalld's trusted zone"),
        }
    }
}

/// Returns firewalld's nftables table, if it runs with that backend.
pub(super) fn table() -> Option<String> {
    if !Path::new(RUN_DIRECTORY).exists() {
        return None;
    }
    run("nft", &["--stateless", "list", "table", "inet", "firewalld"], "").ok().flatten()
}

fn trusted_zone(option: &str) -> Result<(), NetworkError> {
    run("firewall-cmd", &["--zone=trusted", &format!("{option}={VETH_PREFIX}+")], "").map(drop)
}
