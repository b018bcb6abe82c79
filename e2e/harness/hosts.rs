//! Several machines in one scenario: each has a network, mounts and a `/run` of its own, and all are on one bridge.
//!
//! They share the scenario's processes, so that a daemon that is started on one is the scenario's own child: a host is where it
//! looks around, not what it is.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::cli::Mill;
use super::containerd::{Containerd, SOCKET};
use super::disk::{SmallDisk, shut_down};
use super::json::Fields as _;
use super::namespaces;
use super::node::Node;
use super::processes::{self, Process};
use super::registry::Registry;
use super::tool::Tool;
use super::world::SETTLES_WITHIN;
use super::{Context as _, Failed, Machine, PollResult, until};

/// The bridge's own address, where the registry is that all hosts reach.
pub const BRIDGE: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 254);

/// A host's own `mill`, in its folder.
const BINARY: &str = "mill-binary";

/// Time limit for a host's containerd to answer.
const READY_WITHIN: Duration = Duration::from_secs(20);

/// Name of the bridge in `ip link`.
pub const WIRE: &str = "hosts";

/// Machines on a bridge.
pub struct Hosts {
    /// Host 1 and so on.
    pub all: Vec<Host>,
    registry: Registry,
}

/// One of them, with an idle daemon on it.
pub struct Host {
    pub address: IpAddr,
    /// The command line there.
    pub mill: Mill,
    pub node: Node,
    pub folder: PathBuf,
    pub containerd: Containerd,
    number: u8,
    /// Identifies the host's network namespace.
    network: PathBuf,
    keeper: NamespaceHolder,
}

#[derive(Debug, Clone, Default)]
pub struct Inside(Vec<String>);

impl Inside {
    /// Returns the network and mount namespaces of the process `keeper`, as a place to run commands.
    fn of(keeper: u32) -> Self {
        let enter = format!("nsenter --target {keeper} --net --mount --");
        Self(enter.split(' ').map(str::to_owned).collect())
    }

    /// The same with a working directory. Entering a host's mounts leaves the one that a command had.
    #[must_use]
    pub fn within(&self, folder: &Path) -> Self {
        let change = ["env".to_owned(), format!("--chdir={}", folder.display())];
        Self(self.0.iter().cloned().chain(change.into_iter().filter(|_| !self.0.is_empty())).collect())
    }

    /// A program there, not started yet. It keeps its process id: nothing lies between.
    pub fn command(&self, program: &Path) -> Command {
        match self.0.split_first() {
            None => Command::new(program),
            Some((enter, rest)) => {
                let mut command = Command::new(enter);
                command.args(rest).arg(program);
                command
            }
        }
    }
}

struct NamespaceHolder(Child);

impl Drop for NamespaceHolder {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Hosts {
    /// So many, each with a daemon that belongs to no cluster.
    ///
    /// # Errors
    /// Something doesn't come up.
    pub fn start(machine: &Machine, count: u8) -> Result<Self, Failed> {
        Self::start_with(machine, count, machine.mill.binary())
    }

    /// The same, but the hosts share no page of their binaries in memory, as machines don't.
    ///
    /// # Errors
    /// Something doesn't come up.
    pub fn start_apart(machine: &Machine, count: u8) -> Result<Self, Failed> {
        for number in 1..=count {
            let folder = machine.folder.join(format!("hosts/host-{number}"));
            fs::create_dir_all(&folder).or_fail("a host's folder")?;
            fs::copy(machine.mill.binary(), folder.join(BINARY)).or_fail("a binary")?;
        }
        Self::start(machine, count)
    }

    /// The same with another binary, of which each has a copy of its own: [`Host::install`].
    ///
    /// # Errors
    /// Something doesn't come up.
    pub fn start_with(machine: &Machine, count: u8, binary: &Path) -> Result<Self, Failed> {
        let folder = machine.folder.join("hosts");
        let registry = start_bridge(machine, &folder)?;
        let at = registry.address();
        let host = |number| Host::start(binary, &folder.join(format!("host-{number}")), number, at);
        Ok(Self { all: (1..=count).map(host).collect::<Result<_, _>>()?, registry })
    }

    /// Cuts the power of the last host, whose folder is this disk, and boots it again.
    ///
    /// # Errors
    /// It doesn't come up.
    pub fn lose_power(&mut self, disk: &SmallDisk) -> Result<(), Failed> {
        let host = self.all.pop().or_fail("a host")?;
        let number = host.number;
        let folder = host.folder.clone();
        shut_down(&folder)?;
        host.kill()?;
        drop(host);
        until("its disk is free", READY_WITHIN, || disk.remount().map(PollResult::Yes))?;
        self.all.push(Host::start(&folder.join(BINARY), &folder, number, self.registry.address())?);
        Ok(())
    }

    /// Boots the host at `index` again after [`Host::kill`].
    ///
    /// # Errors
    /// The host doesn't come up.
    pub fn boot(&mut self, index: usize) -> Result<(), Failed> {
        let host = self.all.get_mut(index).or_fail("a host")?;
        *host = Host::start(&host.folder.join(BINARY), &host.folder, host.number, self.registry.address())?;
        Ok(())
    }

    /// Gives each host permanent ARP entries for the other hosts.
    ///
    /// All network namespaces share one neighbour table, by default of 1,024 entries, and 50 hosts need 2,450.
    /// Permanent entries don't count towards that limit.
    ///
    /// # Errors
    /// The kernel refuses an entry.
    pub fn pin_neighbours(&self) -> Result<(), Failed> {
        let entry = |peer: &Host| {
            let mac = mac_address(peer.number);
            format!("neighbour replace {} lladdr {mac} dev eth0 nud permanent\n", peer.address)
        };
        for host in &self.all {
            let entries: String =
                self.all.iter().filter(|peer| peer.number != host.number).map(entry).collect();
            let file = host.folder.join("neighbours");
            fs::write(&file, entries).or_fail(file.display())?;
            host.ip(&format!("-batch {}", file.display()))?;
        }
        Ok(())
    }

    /// Moves each host's daemon, plane and containerd into one CPU cgroup, like systemd's `system.slice`.
    ///
    /// Otherwise the kernel's autogroups divide the CPU by session (sched(7)). Each plane has its own session, so one
    /// plane would weigh as much as all daemons and containerds together.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn share_cpu_equally(&self) -> Result<(), Failed> {
        for host in &self.all {
            let cgroup = namespaces::create_cpu_cgroup(&format!("{}-system", host.cgroup_parent()?))?;
            // A process may end between the listing and its move.
            until("a host's processes are in its cgroup", READY_WITHIN, || {
                host.node.plane()?;
                for process in processes::all().iter().filter(|process| host.has_process(process.pid)) {
                    fs::write(cgroup.join("cgroup.procs"), process.pid.to_string())
                        .or_fail(cgroup.display())?;
                }
                Ok(PollResult::Yes(()))
            })?;
        }
        Ok(())
    }

    /// Removes the hosts with their files, cgroups and bridge, so that the scenario can start new ones.
    ///
    /// # Errors
    /// A process or a file can't be removed.
    pub fn remove(self) -> Result<(), Failed> {
        self.all.iter().try_for_each(Host::kill)?;
        for host in &self.all {
            namespaces::sweep_cgroups(&host.cgroup_parent()?);
            fs::remove_dir_all(&host.folder).or_fail(host.folder.display())?;
        }
        Tool::new("ip").args(["link", "delete", WIRE]).run().map(drop)
    }

    /// Returns the address at which all hosts reach the registry.
    pub fn registry(&self) -> SocketAddr {
        self.registry.address()
    }

    pub fn stop_registry(&mut self) {
        self.registry.stop();
    }

    /// The full name of an image, as all hosts reach it.
    pub fn image(&self, name: &str) -> String {
        format!("{}/{name}", self.registry.address())
    }
}

impl Host {
    fn start(binary: &Path, folder: &Path, number: u8, registry: SocketAddr) -> Result<Self, Failed> {
        fs::create_dir_all(folder).or_fail("a host's folder")?;
        let own = folder.join(BINARY);
        // The link is the same file until another file is put in its place.
        if !own.exists() {
            fs::hard_link(binary, &own).or_else(|_| fs::copy(binary, &own).map(drop)).or_fail("a binary")?;
        }
        let keeper = NamespaceHolder(
            Command::new("unshare")
                .args(["--net", "--mount", "--", "sleep", "infinity"])
                .stdin(Stdio::null())
                .spawn()
                .or_fail("can't run unshare (util-linux)")?,
        );
        let inside = Inside::of(keeper.0.id());
        let address = Ipv4Addr::new(10, 77, 0, number);
        plug_in(&inside, keeper.0.id(), number, address)?;
        let containerd = Containerd::start_inside(folder, &inside)?;
        until("a host's containerd answers", READY_WITHIN, || {
            let answer = inside.command(Path::new("ctr")).args(["--address", SOCKET, "version"]).output();
            let answer = answer.or_fail("can't run ctr")?;
            Ok(PollResult::at(answer.status.success(), answer))
        })?;
        let mill = Mill::new(&own, folder)
            .on(&inside)
            .with_env("MILL_ADVERTISE", &address.to_string())
            .with_env("MILL_NODE_NAME", &format!("node-{number}"))
            .with_env("MILL_INSECURE_REGISTRIES", &registry.to_string())
            .with_env("MILL_REGISTRY_MIRRORS", &registry.to_string())
            .with_env("MILL_CGROUP_PARENT", &cgroup_parent(number)?);
        let node = Node::start_idle(&mill, folder, "mill")?;
        let (address, folder) = (address.into(), folder.to_owned());
        let network = network_of(keeper.0.id().cast_signed()).or_fail("a network namespace")?;
        Ok(Self { address, mill, node, folder, containerd, number, network, keeper })
    }

    /// Returns the parent cgroup of the host's containers.
    ///
    /// # Errors
    /// The caller isn't a scenario.
    pub fn cgroup_parent(&self) -> Result<String, Failed> {
        cgroup_parent(self.number)
    }

    /// Returns true if the process is in this host's network namespace.
    pub fn has_process(&self, pid: i32) -> bool {
        // A container in private mode has another network namespace.
        let is_container = |parent: String| {
            fs::read_to_string(format!("/proc/{pid}/cgroup"))
                .is_ok_and(|it| it.contains(&format!("{parent}/")))
        };
        let network = network_of(pid);
        network.as_ref() == Some(&self.network)
            || network.is_some() && self.cgroup_parent().is_ok_and(is_container)
    }

    /// Kills the machine. Its link is removed first, so that no peer sees a connection close.
    ///
    /// # Errors
    /// The host is already dead, or a process survives.
    pub fn kill(&self) -> Result<(), Failed> {
        Tool::new("ip").args(["link", "delete", &format!("host{}", self.number)]).run()?;
        until("nothing runs there", READY_WITHIN, || {
            let mut left = processes::all();
            left.retain(|process| self.has_process(process.pid));
            left.iter().for_each(|process| drop(processes::kill_9(process.pid)));
            namespaces::thaw(&self.cgroup_parent()?);
            Ok(PollResult::at(left.is_empty(), left))
        })
    }

    /// Has another address when its daemon, which is killed, is back.
    ///
    /// # Errors
    /// The kernel refuses it, or the daemon takes no writes there.
    pub fn move_to(&mut self, address: IpAddr) -> Result<(), Failed> {
        self.node.end_daemon()?;
        self.ip(&format!("address del {}/24 dev eth0", self.address))?;
        self.ip(&format!("address add {address}/24 dev eth0"))?;
        self.address = address;
        self.node.put_env("MILL_ADVERTISE", &address.to_string());
        self.node.start_again()
    }

    /// `kill -9` of daemon and plane; then a machine without anything of Mill's on its disk, and a new daemon on it.
    ///
    /// # Errors
    /// One of them isn't there, or the new daemon doesn't answer.
    pub fn lose_disk(&mut self) -> Result<(), Failed> {
        self.node.end_daemon()?;
        let data = self.node.data().to_owned();
        let of_it = |process: &Process| process.args.iter().any(|arg| Path::new(arg).starts_with(&data));
        processes::all()
            .iter()
            .filter(|process| of_it(process))
            .try_for_each(|it| processes::kill_9(it.pid))?;
        fs::remove_dir_all(&data).or_fail("removing a node's data")?;
        self.node = Node::start_idle(&self.mill, &self.folder, "mill")?;
        Ok(())
    }

    /// Waits until it says that so many nodes are ready.
    ///
    /// # Errors
    /// It doesn't.
    pub fn knows(&self, count: usize) -> Result<(), Failed> {
        until("all nodes are ready", SETTLES_WITHIN, || {
            let nodes = self.mill.json(&["nodes"])?;
            let ready = nodes.list("")?.iter().filter(|node| node.is("/state", "ready")).count();
            Ok(PollResult::at(ready == count, nodes))
        })
        .map(drop)
    }

    /// Puts another binary in the place of its own, as a package does: what is started from now on is that.
    ///
    /// # Errors
    /// The disk's.
    pub fn install(&self, binary: &Path) -> Result<(), Failed> {
        let (own, new) = (self.folder.join(BINARY), self.folder.join("new"));
        fs::copy(binary, &new).or_fail("another binary")?;
        fs::rename(&new, &own).or_fail("another binary")
    }

    /// Requests a URL from within the host and returns the answer.
    ///
    /// # Errors
    /// No server answers.
    pub fn fetch(&self, url: &str) -> Result<String, Failed> {
        self.run(&format!("curl --silent --show-error --fail --max-time 10 {url}"))
    }

    /// Returns the number of containers that run on the host, regardless of its daemon's records.
    ///
    /// # Errors
    /// containerd doesn't answer.
    pub fn containers(&self) -> Result<usize, Failed> {
        let ctr = format!("ctr --address {SOCKET} --namespace mill task list --quiet");
        Ok(self.run(&ctr)?.lines().count())
    }

    /// `ip` with these arguments, there.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn ip(&self, args: &str) -> Result<(), Failed> {
        self.run(&format!("ip {args}")).map(drop)
    }

    /// Runs a program there, its arguments divided by blanks; answers its standard output.
    ///
    /// # Errors
    /// It can't be started, or fails: says its standard error.
    pub fn run(&self, command: &str) -> Result<String, Failed> {
        run(&Inside::of(self.keeper.0.id()), command)
    }

    /// A program there, not started yet.
    pub fn command(&self, program: &str) -> Command {
        Inside::of(self.keeper.0.id()).command(Path::new(program))
    }

    /// A path of its own file system, `/run/mill/mill.sock`, as others can open it.
    pub fn path(&self, path: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/root{path}", self.keeper.0.id()))
    }
}

/// Creates the bridge, and starts a registry on it whose files are in `folder`.
pub(super) fn start_bridge(machine: &Machine, folder: &Path) -> Result<Registry, Failed> {
    let ip = |args: &str| Tool::new("ip").args(args.split(' ')).run();
    // Without its own MAC address, a bridge borrows one from a port, and changes it as hosts come and go.
    ip(&format!("link add {WIRE} address {} type bridge", mac_address(BRIDGE.octets()[3])))?;
    ip(&format!("address add {BRIDGE}/24 dev {WIRE}"))?;
    ip(&format!("link set {WIRE} up"))?;
    fs::create_dir_all(folder).or_fail("the hosts' folder")?;
    Registry::start(folder, &machine.folder.join("registry"), SocketAddr::new(BRIDGE.into(), 5000))
}

/// Gives a host its `/run`, its BPF file system's place, and an address on the bridge.
fn plug_in(inside: &Inside, keeper: u32, number: u8, address: Ipv4Addr) -> Result<(), Failed> {
    // The keeper may not have left our namespaces yet.
    let own = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/net")).or_fail("a network namespace");
    until("a host has a network of its own", READY_WITHIN, || {
        Ok(PollResult::at(own(&keeper.to_string())? != own("self")?, keeper))
    })?;
    let ip = |args: String| Tool::new("ip").args(args.split(' ')).run().map(drop);
    ip(format!(
        "link add host{number} type veth peer name eth0 address {} netns {keeper}",
        mac_address(number)
    ))?;
    ip(format!("link set host{number} master {WIRE} up"))?;
    for command in [
        "mount -t tmpfs -o mode=755 tmpfs /run",
        "ip link set lo up",
        &format!("ip address add {address}/24 dev eth0"),
        "ip link set eth0 up",
    ] {
        run(inside, command)?;
    }
    Ok(())
}

/// Returns a locally administered MAC address, which a host keeps across reboots.
pub(super) fn mac_address(number: u8) -> String {
    format!("02:00:0a:4d:00:{number:02x}")
}

fn cgroup_parent(number: u8) -> Result<String, Failed> {
    Ok(format!("{}/host-{number}", namespaces::cgroup_parent()?))
}

fn network_of(pid: i32) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{pid}/ns/net")).ok()
}

fn run(inside: &Inside, command: &str) -> Result<String, Failed> {
    let (program, args) = command.split_once(' ').or_fail("a command")?;
    let ran =
        inside.command(Path::new(program)).args(args.split(' ')).output().or_fail("can't run nsenter")?;
    match ran.status.success() {
        true => Ok(String::from_utf8_lossy(&ran.stdout).into_owned()),
        false => Err(Failed::because(format!("`{command}`: {}", String::from_utf8_lossy(&ran.stderr)))),
    }
}
