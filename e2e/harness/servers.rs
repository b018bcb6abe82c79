//! Rented servers and a laptop: systemd machines without Mill, each with its own network and sshd.
//!
//! The scenario itself is the laptop. It reaches the servers over a bridge, and has no route to anything else.

use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use super::cli::Mill;
use super::hosts::{BRIDGE, WIRE, mac_address, start_bridge};
use super::registry::Registry;
use super::tool::Tool;
use super::{Context as _, Failed, Machine, SystemdMachine};

pub struct Servers {
    pub all: Vec<SystemdMachine>,
    /// The client. Its `ssh` has a key for root and for `ops`, who may use sudo.
    pub laptop: Mill,
    /// The arguments of every `ssh` that the client has run.
    pub ssh_log: PathBuf,
    registry: Registry,
}

/// Returns the address of the server at `index`.
pub const fn address(index: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, index + 1)
}

impl Servers {
    /// Boots copies of the Debian at `base`. Like machines from one image, they share their host name.
    ///
    /// # Errors
    /// One doesn't come up.
    pub fn start(machine: &Machine, base: &Path, count: u8) -> Result<Self, Failed> {
        let folder = machine.folder.join("servers");
        let registry = start_bridge(machine, &folder)?;
        let key = folder.join("key");
        Tool::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).args([&key]).run()?;
        let public_key = fs::read_to_string(key.with_extension("pub")).or_fail("the laptop's key")?;
        let start = |index: u8| {
            let root = folder.join(format!("server-{}", index + 1));
            Tool::new("cp").args(["--archive"]).args([base, &root]).run()?;
            let server = SystemdMachine::boot(root, Some(create_network(index)?))?;
            provision(&server, &public_key, &registry).map(|()| server)
        };
        let all = (0..count).map(start).collect::<Result<_, _>>()?;
        let ssh_log = folder.join("ssh.log");
        let path = format!("{}:/usr/bin:/bin", write_ssh(&folder, &[base], &ssh_log)?.display());
        let laptop = machine.mill.of_another(&machine.folder.join("laptop"))?.with_env("PATH", &path);
        // A client that is killed leaves the sockets of its connections. `/run` ends with the scenario.
        let laptop = laptop.with_env("TMPDIR", "/run");
        Ok(Self { all, laptop, ssh_log, registry })
    }

    /// The full name of an image, as all servers reach it.
    pub fn image(&self, name: &str) -> String {
        format!("{}/{name}", self.registry.address())
    }

    /// Starts a server that is off. Like a real one, it has lost its interfaces, packet filter and connections.
    ///
    /// # Errors
    /// It doesn't come up.
    pub fn power_on(&mut self, index: u8) -> Result<(), Failed> {
        ip(&format!("link delete server{index}"))?;
        ip(&format!("netns delete server{index}"))?;
        create_network(index)?;
        self.all.get_mut(usize::from(index)).or_fail("a server")?.power_on()
    }
}

fn ip(args: &str) -> Result<(), Failed> {
    Tool::new("ip").args(args.split(' ')).run().map(drop)
}

/// Returns the file of a new network namespace on the bridge.
fn create_network(index: u8) -> Result<PathBuf, Failed> {
    let (name, mac) = (format!("server{index}"), mac_address(index + 1));
    for args in [
        format!("netns add {name}"),
        format!("link add {name} type veth peer name eth0 address {mac} netns {name}"),
        format!("link set {name} master {WIRE} up"),
        format!("-n {name} address add {}/24 dev eth0", address(index)),
        format!("-n {name} link set eth0 up"),
        format!("-n {name} route add default via {BRIDGE}"),
    ] {
        ip(&args)?;
    }
    Ok(Path::new("/run/netns").join(name))
}

/// Does what a provider and its customer do before Mill comes: accounts, keys, and the test's registry.
fn provision(server: &SystemdMachine, public_key: &str, registry: &Registry) -> Result<(), Failed> {
    server.ok(&["useradd", "--create-home", "--password", "*", "ops"])?;
    server.write("/etc/sudoers.d/ops", "ops ALL=(ALL) NOPASSWD: ALL\n")?;
    server.write("/root/.ssh/authorized_keys", public_key)?;
    server.write("/home/ops/.ssh/authorized_keys", public_key)?;
    // The package's dependencies are installed, since no mirror is reachable.
    server.write("/etc/apt/sources.list", "")?;
    let at = registry.address();
    server.write("/etc/mill/node.kdl", &format!("insecure-registries \"{at}\"\nregistry-mirrors \"{at}\"\n"))
}

/// Writes an `ssh` that logs its arguments and uses the scenario's configuration. Returns its directory.
pub(super) fn write_ssh(folder: &Path, roots: &[&Path], log: &Path) -> Result<PathBuf, Failed> {
    let entry = |root: &&Path| {
        fs::read_to_string(root.join("etc/ssh/ssh_host_ed25519_key.pub")).map(|key| format!("* {key}"))
    };
    let known_hosts: String = roots.iter().map(entry).collect::<Result<_, _>>().or_fail("a host key")?;
    let (bin, at) = (folder.join("bin"), folder.display());
    fs::create_dir_all(&bin).or_fail(bin.display())?;
    let config = format!(
        "IdentityFile {at}/key\nIdentitiesOnly yes\nUserKnownHostsFile {at}/known_hosts\nBatchMode yes\n\
         Host behind-jump\n  HostName {}\n  User root\n  ProxyJump root@{}\n",
        address(2),
        address(0)
    );
    let script =
        format!("#!/bin/sh\necho \"$@\" >>{}\nexec /usr/bin/ssh -F {at}/config \"$@\"\n", log.display());
    for (name, text) in [("config", config), ("known_hosts", known_hosts), ("bin/ssh", script)] {
        fs::write(folder.join(name), text).or_fail(name)?;
    }
    fs::set_permissions(bin.join("ssh"), fs::Permissions::from_mode(0o755)).or_fail("the laptop's ssh")?;
    Ok(bin)
}
