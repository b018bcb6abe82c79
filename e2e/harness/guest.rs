//! Runs a node in User-Mode Linux, for kernel features that the test machine may lack, such as device-mapper.
//!
//! The guest's kernel is a process of the scenario, and needs no KVM. It sees the scenario's files read-only, and has `/var/lib` on
//! a disk of its own. It has no BTF, so its services need the host's network. Debian builds it only for x86.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use serde_json::Value;

use super::cli::Mill;
use super::hosts::{WIRE, mac_address, start_bridge};
use super::json::Fields as _;
use super::registry::Registry;
use super::tool::Tool;
use super::{Context as _, Failed, Machine, PollResult, until};

const PACKAGE: &str = "user-mode-linux";
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
const TAP: &str = "guest1";
const DISK_SIZE: &str = "6G";

/// The port of a root shell, which only the scenario's own network reaches.
const SHELL_PORT: u16 = 23;

/// Time limit for a boot or a shell command. Every system call of the guest is traced, so it is slow on a busy machine.
const WITHIN: Duration = Duration::from_secs(120);

/// The guest's first process. The kernel passes the parameters that it doesn't know as environment variables.
const INIT: &str = r#"#!/bin/sh
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/run TMPDIR=/var/lib/tmp
busybox mount -t proc proc /proc
mount -t sysfs sysfs /sys; mount -t cgroup2 cgroup2 /sys/fs/cgroup; mount -t tmpfs run /run
mkdir -p /dev/pts /dev/shm /run/host; mount -t devpts devpts /dev/pts; mount -t tmpfs shm /dev/shm
mount /dev/ubda /var/lib; mkdir -p "$TMPDIR"
busybox mount -t hostfs -o "$FOLDER" host /run/host

printf '#!/bin/sh\nexec /sbin/modprobe --dirname %s "$@"\n' "$KERNEL" >/run/modprobe; chmod +x /run/modprobe
echo /run/modprobe >/proc/sys/kernel/modprobe
/run/modprobe -a loop overlay tun ipv6 dm-mod

busybox hostname node-1
ip link set lo up; ip address add "$MILL_ADVERTISE/24" dev vec0; ip link set vec0 up

# As under systemd, so that a busy container doesn't starve the daemon's helpers, which have a low priority.
echo +cpu >/sys/fs/cgroup/cgroup.subtree_control; mkdir /sys/fs/cgroup/system; echo $$ >/sys/fs/cgroup/system/cgroup.procs

printf 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\n' >/run/containerd.toml
containerd --config /run/containerd.toml >>/run/host/containerd.log 2>&1 &
while true; do
    "$BINARY" daemon >>/run/host/mill.log 2>&1 &
    echo $! >/run/daemon.pid; wait $!; sleep 1
done &
exec busybox nc -ll -p 23 -e /bin/sh
"#;

/// A running guest that is the only node of a cluster.
pub struct Guest {
    /// An admin's command line, which runs outside of the guest.
    pub mill: Mill,
    folder: PathBuf,
    kernel: PathBuf,
    process: KernelProcess,
    registry: Registry,
}

/// The kernel and its helper processes. They are killed when this value is dropped.
struct KernelProcess(Child);

/// Unpacks Debian's package below `parent`, unless it is there, and returns its directory. This machine gets no package.
///
/// # Errors
/// It can't be downloaded.
pub fn prepare_kernel(parent: &Path) -> Result<PathBuf, Failed> {
    let root = parent.join(PACKAGE);
    if root.join("done").exists() {
        return Ok(root);
    }

    let _ = fs::remove_dir_all(&root);
    fs::create_dir_all(root.join("lib")).or_fail("a directory for the guests' kernel")?;
    let unpack = r#"apt-get download -o APT::Sandbox::User=root --quiet=2 "$0" && dpkg-deb --extract ./*.deb . && rm ./*.deb"#;
    Tool::new("sh").args(["-c", unpack, PACKAGE]).within(&root).run()?;
    symlink("../usr/lib/uml/modules", root.join("lib/modules")).or_fail("a link to the kernel's modules")?;
    fs::write(root.join("done"), "").or_fail("a directory for the guests' kernel")?;
    Ok(root)
}

impl Guest {
    /// Boots a guest with an empty disk, and runs `mill init` in it.
    ///
    /// # Errors
    /// It doesn't come up.
    pub fn start(machine: &Machine, kernel: &Path) -> Result<Self, Failed> {
        let registry = start_bridge(machine, &machine.folder.join("hosts"))?;
        Tool::new("ip").args(["tuntap", "add", TAP, "mode", "tap"]).run()?;
        Tool::new("ip").args(["link", "set", TAP, "master", WIRE, "up"]).run()?;

        let folder = machine.folder.join("hosts/host-1");
        fs::create_dir_all(&folder).or_fail("a guest's directory")?;
        Tool::new("mkfs.ext4").args(["-q", "-m", "0", "disk", DISK_SIZE]).within(&folder).run()?;
        fs::write(folder.join("init"), INIT).or_fail("a guest's init")?;
        fs::set_permissions(folder.join("init"), fs::Permissions::from_mode(0o755))
            .or_fail("a guest's init")?;

        let process = KernelProcess::start(kernel, &folder, machine.mill.binary(), &registry)?;
        let mut guest =
            Self { mill: machine.mill.clone(), folder, kernel: kernel.to_owned(), process, registry };
        until("the guest's daemon answers", WITHIN, || {
            guest.shell("test -S /run/mill/mill.sock").map(PollResult::Yes)
        })?;
        let created = guest.shell(
            r#""$BINARY" init >/dev/null 2>&1 && "$BINARY" token create --role admin --name test --json 2>/dev/null"#,
        )?;
        let created: Value = serde_json::from_str(&created).or_fail(&created)?;
        let address = format!("https://{ADDRESS}:4400");
        guest.mill =
            guest.mill.with_env("MILL_ADDR", &address).with_env("MILL_TOKEN", created.text("/token")?);
        Ok(guest)
    }

    /// Returns the full name of an image of the test registry.
    pub fn image(&self, name: &str) -> String {
        format!("{}/{name}", self.registry.address())
    }

    /// Runs a shell command as root in the guest, and returns its output.
    ///
    /// # Errors
    /// The guest doesn't answer, or the command fails.
    pub fn shell(&self, command: &str) -> Result<String, Failed> {
        let mut connection = TcpStream::connect((ADDRESS, SHELL_PORT)).or_fail("the guest's shell")?;
        connection.set_read_timeout(Some(WITHIN)).or_fail("the guest's shell")?;
        writeln!(connection, "({command}) </dev/null 2>&1; printf '\\n%s' $?; exit").or_fail(command)?;
        let mut answer = String::new();
        connection.read_to_string(&mut answer).or_fail(command)?;
        match answer.rsplit_once('\n') {
            Some((output, "0")) => Ok(output.to_owned()),
            _ => Err(Failed::because(format!("`{command}` failed in the guest: {answer}"))),
        }
    }

    /// Kills the daemon with SIGKILL. A new one starts a second later.
    ///
    /// # Errors
    /// The guest doesn't answer.
    pub fn kill_daemon(&self) -> Result<(), Failed> {
        self.shell("kill -9 $(cat /run/daemon.pid)").map(drop)
    }

    /// Kills the kernel, which loses all that it hasn't written to its disk, and boots it again.
    ///
    /// # Errors
    /// It doesn't come up.
    pub fn cut_power_and_boot(&mut self) -> Result<(), Failed> {
        self.process.kill();
        // Its helper processes hold the disk and the network device until they have ended.
        until("the guest's processes have ended", WITHIN, || {
            let group = test_kill_process_group(Pid::from_child(&self.process.0));
            Ok(PollResult::at(group.is_err(), group))
        })?;
        self.process = KernelProcess::start(&self.kernel, &self.folder, self.mill.binary(), &self.registry)?;
        until("the guest's API answers", WITHIN, || self.mill.ok(&["nodes"]).map(PollResult::Yes)).map(drop)
    }
}

impl KernelProcess {
    fn start(kernel: &Path, folder: &Path, binary: &Path, registry: &Registry) -> Result<Self, Failed> {
        let console = fs::File::options().create(true).append(true).open(folder.join("../../console.log"));
        let console = console.or_fail("a guest's console")?;
        let registry = registry.address();
        let parameters = [
            "mem=1200M root=/dev/root rootfstype=hostfs ro quiet con=null con0=null,fd:1".to_owned(),
            format!("uml_dir={0} ubd0={0}/disk init={0}/init FOLDER={0}", folder.display()),
            // Without `gro`, large TCP segments are lost.
            format!("vec0:transport=tap,gro=1,ifname={TAP},mac={}", mac_address(ADDRESS.octets()[3])),
            format!("KERNEL={} BINARY={}", kernel.display(), binary.display()),
            format!(
                "MILL_ADVERTISE={ADDRESS} MILL_INSECURE_REGISTRIES={registry} MILL_REGISTRY_MIRRORS={registry}"
            ),
        ];
        let mut command = Command::new(kernel.join("usr/bin/linux.uml"));
        command.args(parameters.iter().flat_map(|line| line.split(' '))).process_group(0);
        command
            .stdin(Stdio::null())
            .stdout(console.try_clone().or_fail("a guest's console")?)
            .stderr(console);
        command.spawn().map(Self).or_fail("can't run User-Mode Linux")
    }

    fn kill(&mut self) {
        if matches!(self.0.try_wait(), Ok(None)) {
            let _ = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
            let _ = self.0.wait();
        }
    }
}

impl Drop for KernelProcess {
    fn drop(&mut self) {
        self.kill();
    }
}
