//! Enables IPv6 forwarding, without making the node a router.
//!
//! # Why
//! Before Linux 6.17, only `all/forwarding` lets the kernel forward. Writing it also sets each interface's `forwarding`, which makes
//! the interface drop its default route and ignore router advertisements (Linux's `ip-sysctl.rst`). So the routes are protected with
//! `accept_ra` 2, and both settings are then restored. A `default/forwarding` of 1 therefore means that another program wants a router.

use std::fs;
use std::path::{Path, PathBuf};

use mill_drivers_system::files;

use super::{NetworkError, at};

const SETTINGS: &str = "/proc/sys/net/ipv6/conf";
const ALL: &str = "all/forwarding";

/// The file exists if Mill has enabled forwarding. It lists the settings that aren't restored yet, as `NAME VALUE`.
#[derive(Debug)]
pub(super) struct Ipv6Forwarding(pub(super) PathBuf);

impl Ipv6Forwarding {
    pub(super) fn is_own(&self) -> bool {
        self.0.exists()
    }

    /// Returns true if the node must forward only the containers' packets.
    pub(super) fn needs_guard(&self) -> bool {
        let is_only_own = |pending: String| !pending.is_empty() || !is_on("default/forwarding");
        !is_on(ALL) || fs::read_to_string(&self.0).is_ok_and(is_only_own)
    }

    /// Must follow the rules that guard the interfaces.
    pub(super) fn enable(&self) -> Result<(), NetworkError> {
        self.restore()?;
        if is_on(ALL) {
            return Ok(());
        }

        let entries = fs::read_dir(SETTINGS).map_err(at(SETTINGS))?.flatten();
        let interfaces: Vec<String> = entries
            .filter_map(|entry| entry.file_name().into_string().ok())
            .filter(|name| name != "all")
            .collect();
        let with_value = |setting: &str, is_set: bool| -> Vec<String> {
            interfaces
                .iter()
                .map(|name| format!("{name}/{setting}"))
                .filter(|name| is_on(name) == is_set)
                .collect()
        };
        let listeners = with_value("accept_ra", true);
        let hosts = with_value("forwarding", false).into_iter().map(|name| format!("{name} 0\n"));
        let earlier: String = hosts.chain(listeners.iter().map(|name| format!("{name} 1\n"))).collect();
        self.record(&earlier)?;

        listeners.iter().try_for_each(|name| set(name, "2"))?;
        set(ALL, "1")?;
        self.restore()
    }

    pub(super) fn disable(&self) -> Result<(), NetworkError> {
        if !self.is_own() {
            return Ok(());
        }
        self.restore()?;
        if self.needs_guard() {
            set(ALL, "0")?;
        }
        fs::remove_file(&self.0).map_err(at(&self.0))
    }

    fn restore(&self) -> Result<(), NetworkError> {
        let pending = fs::read_to_string(&self.0).unwrap_or_default();
        if pending.is_empty() {
            return Ok(());
        }
        pending
            .lines()
            .filter_map(|line| line.split_once(' '))
            .try_for_each(|(name, value)| set(name, value))?;
        self.record("")
    }

    fn record(&self, pending: &str) -> Result<(), NetworkError> {
        files::replace(&self.0, &[pending.as_bytes()]).map_err(at(&self.0))
    }
}

fn is_on(name: &str) -> bool {
    fs::read_to_string(Path::new(SETTINGS).join(name)).is_ok_and(|value| value.trim() == "1")
}

/// The interface may be gone.
fn set(name: &str, value: &str) -> Result<(), NetworkError> {
    let path = Path::new(SETTINGS).join(name);
    files::unless_gone(fs::write(&path, value)).map_err(at(path))
}
