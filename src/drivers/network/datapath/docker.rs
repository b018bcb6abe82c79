//! Finds the networks of a Docker Engine on this node, so that its containers reach services.
//!
//! # Why
//! - **Only Docker's network namespaces count.** Another one may have a network of its own at the services' addresses.
//! - **The table of mounts tells of new ones.** Docker mounts each namespace below `/var/run/docker/netns` before the container's
//!   program starts (moby, `libnetwork/osl/namespace_linux.go`).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::{io, thread};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::task::spawn_blocking;

use super::layout::{BRIDGES, GUESTS};
use super::pins::Pins;
use super::{DatapathError, maps, netns};

const NAMESPACES: &str = "/var/run/docker/netns";
/// It is ready with priority when it has changed (`proc_pid_mounts`(5)).
const MOUNTS: &str = "/proc/self/mountinfo";

/// Writes the namespaces and bridges that Docker has, and again after each change. Returns only if that fails.
pub(super) async fn follow(pins: Pins) -> DatapathError {
    let failed = |source| DatapathError::System { path: MOUNTS.into(), source: Arc::new(source) };
    let mounts = match mounts() {
        Ok(mounts) => mounts,
        Err(error) => return failed(error),
    };
    loop {
        let pins = pins.clone();
        if let Err(error) =
            spawn_blocking(move || write(&pins)).await.unwrap_or(Err(DatapathError::Interrupted))
        {
            return error;
        }
        match mounts.ready(Interest::PRIORITY).await {
            Ok(mut ready) => ready.clear_ready(),
            Err(error) => return failed(error),
        }
    }
}

#[expect(unsafe_code, reason = "tokio can't know that a descriptor stays open")]
fn mounts() -> io::Result<AsyncFd<File>> {
    let file = File::open(MOUNTS)?;
    // SAFETY: the `AsyncFd` owns the file from here on, and no other code knows its descriptor. So that stays open, and stays
    // the same file, for as long as it is registered.
    Ok(unsafe { AsyncFd::register_with_interest(file, Interest::PRIORITY) }?)
}

fn write(pins: &Pins) -> Result<(), DatapathError> {
    let namespaces = namespaces();
    let bridges = if namespaces.is_empty() { BTreeMap::new() } else { bridges() };
    maps::write_all(pins, BRIDGES, &bridges)?;
    maps::write_all(pins, GUESTS, &namespaces).map(drop)
}

/// The kernel tells the number of a namespace only to a socket within it. A file that isn't mounted yet is passed over.
fn namespaces() -> BTreeMap<u64, u32> {
    let Ok(entries) = fs::read_dir(NAMESPACES) else { return BTreeMap::new() };
    let cookie = |entry: fs::DirEntry| {
        move_into_link_name_space(File::open(entry.path()).ok()?.as_fd(), Some(LinkNameSpaceType::Network))
            .ok()?;
        Some((netns::cookie().ok()?, 1))
    };
    // The thread ends in the last of them.
    let visit = thread::Builder::new().spawn(move || entries.flatten().filter_map(cookie).collect());
    visit.ok().and_then(|visit| visit.join().ok()).unwrap_or_default()
}

fn bridges() -> BTreeMap<u32, u32> {
    let Ok(interfaces) = nix::net::if_::if_nameindex() else { return BTreeMap::new() };
    let bridges = interfaces.iter().filter(|interface| interface.name().to_str().is_ok_and(is_bridge));
    bridges.map(|interface| (interface.index(), 1)).collect()
}

/// Docker calls its bridges `docker0`, and `br-` with twelve digits of the network's id. `br-lan` isn't Docker's.
pub(super) fn is_bridge(name: &str) -> bool {
    let is_id = |id: &str| id.len() == 12 && id.bytes().all(|digit| digit.is_ascii_hexdigit());
    matches!(name, "docker0" | "docker_gwbridge") || name.strip_prefix("br-").is_some_and(is_id)
}
