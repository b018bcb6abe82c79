//! Enables IP forwarding, which the containers' packets need on their way out and back.
//!
//! # Why
//! `net.ipv4.ip_forward` stays as it is, and each interface is switched on its own. So a value of 1 there always means that another
//! program or the admin wants a router. While it is 0, Mill's table drops all else that the switched interfaces would forward.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use mill_drivers_system::files;

use super::{NetworkError, VETH_PREFIX, at};
use crate::datapath::docker;

const SETTINGS: &str = "/proc/sys/net/ipv4/conf";

/// Entries of [`SETTINGS`] that need no forwarding.
const LEFT_OUT: [&str; 5] = ["all", "default", "lo", mill_model::mesh::INTERFACE, super::super::VXLAN];

#[derive(Debug, Default)]
pub(super) struct ForwardingPlan {
    /// The node's own interfaces that forward only because of Mill.
    pub(super) guarded: BTreeSet<String>,
    pub(super) docker_bridges: BTreeSet<String>,
    /// The interfaces that don't forward yet.
    pending: Vec<String>,
}

impl ForwardingPlan {
    /// Must follow the rules that guard the interfaces.
    pub(super) fn enable(&self) -> Result<(), NetworkError> {
        self.pending.iter().try_for_each(|name| set(name, "1"))
    }
}

/// Finds the interfaces to switch on, and records them first.
pub(super) fn plan(record: &Path) -> Result<ForwardingPlan, NetworkError> {
    let mut plan = ForwardingPlan::default();
    let recorded = fs::read_to_string(record).ok();
    let is_router = forwards("all");
    let entries = fs::read_dir(SETTINGS).map_err(at(SETTINGS))?;
    for name in entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()) {
        // The name becomes part of an nftables script.
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        let is_container = name.starts_with(VETH_PREFIX);
        if is_plain && docker::is_bridge(&name) {
            plan.docker_bridges.insert(name.clone());
        }
        if !is_plain || LEFT_OUT.contains(&name.as_str()) || is_router && !is_container {
            continue;
        }
        let is_pending = !forwards(&name);
        if !is_container
            && (is_pending || recorded.iter().flat_map(|text| text.lines()).any(|line| line == name))
        {
            plan.guarded.insert(name.clone());
        }
        plan.pending.extend(is_pending.then_some(name));
    }
    let text = plan.guarded.iter().map(String::as_str).collect::<Vec<_>>().join("\n");
    if recorded.as_ref() != Some(&text) {
        files::replace(record, &[text.as_bytes()]).map_err(at(record))?;
    }
    Ok(plan)
}

pub(super) fn disable(record: &Path) -> Result<(), NetworkError> {
    if forwards("all") {
        return Ok(());
    }
    fs::read_to_string(record).map_err(at(record))?.lines().try_for_each(|name| set(name, "0"))
}

/// The interface may be gone.
fn set(interface: &str, value: &str) -> Result<(), NetworkError> {
    let path = setting(interface);
    files::unless_gone(fs::write(&path, value)).map_err(at(path))
}

fn forwards(interface: &str) -> bool {
    fs::read_to_string(setting(interface)).is_ok_and(|value| value.trim() != "0")
}

fn setting(interface: &str) -> PathBuf {
    Path::new(SETTINGS).join(interface).join("forwarding")
}
