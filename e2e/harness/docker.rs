//! Runs Docker's daemon in a test host, on that host's containerd.

use std::fs;
use std::net::SocketAddr;

use serde_json::json;

use crate::harness::containerd;
use crate::harness::hosts::Host;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, PollResult, Running, until};

/// Each test host has its own `/run`.
pub(crate) const SOCKET: &str = "unix:///run/docker.sock";

/// Starts dockerd and waits until it responds. `registry` also stands in for Docker Hub.
pub(crate) fn start(host: &Host, registry: SocketAddr) -> Result<Running, Failed> {
    start_with(host, registry, false)
}

/// The same with Docker's default bridge and firewall rules.
pub(crate) fn start_with_networks(host: &Host, registry: SocketAddr) -> Result<Running, Failed> {
    start_with(host, registry, true)
}

fn start_with(host: &Host, registry: SocketAddr, has_networks: bool) -> Result<Running, Failed> {
    // Below the cgroup of Mill's containers, its programs would keep listening sockets off the network.
    let cgroup = if has_networks { "-docker" } else { "/docker" };
    let mut config = json!({
        "hosts": [SOCKET],
        "containerd": containerd::SOCKET,
        "data-root": host.folder.join("docker"),
        "exec-root": "/run/docker",
        "pidfile": "/run/docker.pid",
        "cgroup-parent": format!("{}{cgroup}", host.cgroup_parent()?),
        "exec-opts": ["native.cgroupdriver=cgroupfs"],
        "insecure-registries": [registry.to_string()],
        "registry-mirrors": [format!("http://{registry}")],
        "bridge": if has_networks { "" } else { "none" },
        "iptables": has_networks,
    });
    if host.run("dockerd --version")?.contains("version 20.") {
        // It would write this key to the machine's /etc/docker.
        config["deprecated-key-path"] = json!(host.folder.join("docker-key.json"));
    } else {
        config["features"] = json!({"containerd-snapshotter": true});
    }

    let file = host.folder.join("docker.json");
    fs::write(&file, config.to_string()).or_fail(file.display())?;
    let mut command = host.command("dockerd");
    command.arg("--config-file").arg(file);
    let daemon = Running::start(command)?;
    until("dockerd responds", SETTLES_WITHIN, || {
        Ok(PollResult::at(run(host, "version").is_ok(), daemon.said()))
    })?;
    Ok(daemon)
}

/// Runs `docker` with space-separated arguments and without the user's contexts. Returns its trimmed output.
pub(crate) fn run(host: &Host, arguments: &str) -> Result<String, Failed> {
    let output = host.run(&format!("docker --config /run/docker-client --host {SOCKET} {arguments}"))?;
    Ok(output.trim().to_owned())
}
