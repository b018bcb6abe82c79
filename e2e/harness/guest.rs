//! Runs nodes in User-Mode Linux, for kernel features that the test machine may lack, such as device-mapper and DRBD.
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
use std::rc::Rc;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process_group};
use serde_json::Value;

use super::cli::Mill;
use super::hosts::{WIRE, mac_address, start_bridge};
use super::json::Fields as _;
use super::registry::Registry;
use super::tool::Tool;
use super::{Context as _, Failed, Machine, PollResult, until};

/// Only a benchmark uses DRBD's own tools.
const PACKAGES: [&str; 2] = ["user-mode-linux", "drbd-utils"];

const DISK_SIZE: &str = "6G";

/// The file of the disk for `/var/lib`, and that of the disk which a guest of a cluster has for its volumes.
const DISKS: [&str; 2] = ["disk", "volumes"];

/// A directory that all guests share, as a file server's would be.
pub const SHARED: &str = "/mnt";

/// The port of a root shell, which only the scenario's own network reaches.
const SHELL_PORT: u16 = 23;

/// Time limit for a boot or a shell command. Every system call of the guest is traced, so it is slow on a busy machine.
const WITHIN: Duration = Duration::from_secs(120);

/// A guest that is off doesn't refuse a connection.
const CONNECT_WITHIN: Duration = Duration::from_secs(5);

/// The guest's first process. The kernel passes the parameters that it doesn't know as environment variables.
const INIT: &str = r#"#!/bin/sh
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/run TMPDIR=/var/lib/tmp
busybox mount -t proc proc /proc
mount -t sysfs sysfs /sys; mount -t cgroup2 cgroup2 /sys/fs/cgroup; mount -t tmpfs run /run
mkdir -p /dev/pts /dev/shm /run/host; mount -t devpts devpts /dev/pts; mount -t tmpfs shm /dev/shm
mount /dev/ubda /var/lib; mkdir -p "$TMPDIR"
busybox mount -t hostfs -o "$FOLDER" host /run/host
busybox mount -t hostfs -o "$SHARED" shared /mnt
[ ! -e /var/lib/skip-flushes ] || sh /var/lib/skip-flushes

printf '#!/bin/sh\nexec /sbin/modprobe --dirname %s "$@"\n' "$KERNEL" >/run/modprobe; chmod +x /run/modprobe
echo /run/modprobe >/proc/sys/kernel/modprobe
/run/modprobe -a loop overlay tun ipv6 dm-mod

if [ -b /dev/ubdb ]; then
    export DM_DISABLE_UDEV=1
    disk=/dev/ubdb
    [ ! -e /var/lib/large-sectors ] || disk=$(losetup --find --show --direct-io=on --sector-size 4096 $disk)
    dmsetup create volumes --table "0 $(blockdev --getsz $disk) linear $disk 0"
    mkdir -p -m 700 /var/lib/mill /var/lib/mill/volumes; mount /dev/mapper/volumes /var/lib/mill/volumes
fi

busybox hostname "$NODE"
ip link set lo up; ip address add "$MILL_ADVERTISE/24" dev vec0; ip link set vec0 up

# As under systemd, so that a busy container doesn't starve the daemon's helpers, which have a low priority.
echo +cpu >/sys/fs/cgroup/cgroup.subtree_control; mkdir /sys/fs/cgroup/system; echo $$ >/sys/fs/cgroup/system/cgroup.procs

printf 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\n' >/run/containerd.toml
containerd --config /run/containerd.toml >>/run/host/containerd.log 2>&1 &
ln -s "$BINARY" /run/installed
while true; do
    "$(readlink /run/installed)" daemon >>/run/host/mill.log 2>&1 &
    echo $! >/run/daemon.pid; wait $!; sleep 1
done &
exec busybox nc -ll -p 23 -e /bin/sh
"#;

/// A running guest.
pub struct Guest {
    /// An admin's command line, which runs outside of the guest and talks to it.
    pub mill: Mill,
    number: u8,
    folder: PathBuf,
    kernel: PathBuf,
    /// `None` while its power is off.
    process: Option<KernelProcess>,
    registry: Rc<Registry>,
}

/// The kernel and its helper processes. They are killed when this value is dropped.
struct KernelProcess(Child);

/// Unpacks Debian's packages below `parent`, unless they are there, and returns their directory. This machine gets no package.
///
/// # Errors
/// They can't be downloaded.
pub fn prepare_kernel(parent: &Path) -> Result<PathBuf, Failed> {
    let root = parent.join(PACKAGES.join("+"));
    if root.join("done").exists() {
        return Ok(root);
    }

    let _ = fs::remove_dir_all(&root);
    fs::create_dir_all(root.join("lib")).or_fail("a directory for the guests' kernel")?;
    let unpack = r#"apt-get download -o APT::Sandbox::User=root --quiet=2 "$@"
        for file in ./*.deb; do dpkg-deb --extract "$file" .; rm "$file"; done"#;
    Tool::new("sh").args(["-ec", unpack, "sh"]).args(PACKAGES).within(&root).run()?;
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
        Self::start_cluster(machine, kernel, 1, machine.mill.binary())?.pop().or_fail("a guest")
    }

    /// Boots guests with empty disks, and makes a cluster of them. Each of several has a second disk, which can fail.
    ///
    /// # Errors
    /// They don't come up.
    pub fn start_cluster(
        machine: &Machine,
        kernel: &Path,
        count: u8,
        binary: &Path,
    ) -> Result<Vec<Self>, Failed> {
        let registry = Rc::new(start_bridge(machine, &machine.folder.join("hosts"))?);
        let mut guests = vec![];
        for number in 1..=count {
            let folder = machine.folder.join(format!("hosts/host-{number}"));
            create_files(&folder, count > 1)?;
            Tool::new("ip").args(["tuntap", "add", &tap(number), "mode", "tap"]).run()?;
            Tool::new("ip").args(["link", "set", &tap(number), "master", WIRE, "up"]).run()?;
            let mill = machine.mill.clone().with_binary(binary);
            let registry = Rc::clone(&registry);
            guests
                .push_mut(Self { mill, number, folder, kernel: kernel.to_owned(), process: None, registry })
                .power_on()?;
        }
        guests.iter().try_for_each(Self::wait_for_boot)?;

        let (first, others) = guests.split_first().or_fail("a guest")?;
        let join_token = first.local_json("init")?.text("/join_token")?.to_owned();
        for other in others {
            other.shell(&format!(
                r#"echo '{join_token}' | "$BINARY" join {}:4400 --token -"#,
                first.address()
            ))?;
        }
        let created = first.local_json("token create --role admin --name test")?;
        for guest in &mut guests {
            let address = format!("https://{}:4400", guest.address());
            guest.mill = guest
                .mill
                .clone()
                .with_env("MILL_ADDR", &address)
                .with_env("MILL_TOKEN", created.text("/token")?);
        }
        Ok(guests)
    }

    pub fn name(&self) -> String {
        format!("node-{}", self.number)
    }

    pub const fn address(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, 0, self.number)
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
        let mut connection = TcpStream::connect_timeout(&(self.address(), SHELL_PORT).into(), CONNECT_WITHIN)
            .or_fail("the guest's shell")?;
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

    /// Restarts the daemon with another binary, which its command line and its later boots use too.
    ///
    /// # Errors
    /// The new daemon doesn't answer.
    pub fn upgrade(&mut self, binary: &Path) -> Result<(), Failed> {
        self.mill = self.mill.clone().with_binary(binary);
        let binary = binary.display();
        self.shell(&format!("ln -sf {binary} /run/installed && kill $(cat /run/daemon.pid)"))?;
        until("the new daemon answers", WITHIN, || {
            self.shell(&format!("test /proc/$(cat /run/daemon.pid)/exe -ef {binary}"))?;
            self.mill.ok(&["nodes"]).map(PollResult::Yes)
        })
        .map(drop)
    }

    /// Kills the kernel, which loses all that it hasn't written to its disk, and boots it again.
    ///
    /// # Errors
    /// It doesn't come up.
    pub fn cut_power_and_boot(&mut self) -> Result<(), Failed> {
        self.cut_power()?;
        self.power_on()?;
        until("the guest's API answers", WITHIN, || self.mill.ok(&["nodes"]).map(PollResult::Yes)).map(drop)
    }

    /// Kills the kernel, unless that is off.
    ///
    /// # Errors
    /// Its processes don't end.
    pub fn cut_power(&mut self) -> Result<(), Failed> {
        let Some(mut process) = self.process.take() else { return Ok(()) };
        process.kill();
        // Its helper processes hold the disk and the network device until they have ended.
        until("the guest's processes have ended", WITHIN, || {
            let group = test_kill_process_group(Pid::from_child(&process.0));
            Ok(PollResult::at(group.is_err(), group))
        })
    }

    /// Begins a boot, unless the guest runs.
    ///
    /// # Errors
    /// The kernel can't be started.
    pub fn power_on(&mut self) -> Result<(), Failed> {
        if self.process.is_none() {
            self.process = Some(KernelProcess::start(self)?);
        }
        Ok(())
    }

    pub const fn is_on(&self) -> bool {
        self.process.is_some()
    }

    /// Stops or continues the whole machine, as a hypervisor may.
    ///
    /// # Errors
    /// It is off.
    pub fn set_paused(&self, is_paused: bool) -> Result<(), Failed> {
        let process = self.process.as_ref().or_fail("a running guest")?;
        let signal = if is_paused { Signal::STOP } else { Signal::CONT };
        // The other processes of the group are traced by this one, and wait for it.
        kill_process(Pid::from_child(&process.0), signal).or_fail("a signal to the guest")
    }

    /// Drops its packets to these guests. Clients still reach it.
    ///
    /// # Errors
    /// The guest doesn't answer.
    pub fn cut_off_from(&self, guests: &[Self]) -> Result<(), Failed> {
        for other in guests.iter().filter(|other| other.number != self.number) {
            self.shell(&format!("ip route add blackhole {}", other.address()))?;
        }
        Ok(())
    }

    /// Undoes [`Self::cut_off_from`].
    ///
    /// # Errors
    /// The guest doesn't answer.
    pub fn reconnect(&self) -> Result<(), Failed> {
        self.shell("ip route flush type blackhole").map(drop)
    }

    /// # Errors
    /// Its daemon doesn't start.
    pub fn wait_for_boot(&self) -> Result<(), Failed> {
        until("the guest's daemon answers", WITHIN, || {
            self.shell("test -S /run/mill/mill.sock").map(PollResult::Yes)
        })
        .map(drop)
    }

    /// Makes the disk of its volumes fail all I/O until the next boot.
    ///
    /// # Errors
    /// The guest doesn't answer.
    pub fn fail_disk(&self) -> Result<(), Failed> {
        self.map_disk("error")
    }

    /// Gives the disk of its volumes sectors of 4 KiB, and cuts the power for that.
    ///
    /// # Errors
    /// The guest doesn't answer.
    pub fn use_large_sectors(&mut self) -> Result<(), Failed> {
        self.shell("touch /var/lib/large-sectors && sync")?;
        self.cut_power()
    }

    /// Stops its disks from waiting for this machine's disk, also after a reboot. A power cut loses no more than before, since
    /// this machine's page cache outlives the guest.
    ///
    /// # Errors
    /// The guest doesn't answer.
    pub fn skip_flushes(&self) -> Result<(), Failed> {
        let script = "echo write through | tee /sys/block/ubd*/queue/write_cache";
        self.shell(&format!("echo '{script}' >/var/lib/skip-flushes && sh /var/lib/skip-flushes && sync"))
            .map(drop)
    }

    /// Makes each flush of the disk of its volumes take this long, until the next boot.
    ///
    /// # Errors
    /// The guest doesn't answer.
    pub fn delay_flushes(&self, delay: Duration) -> Result<(), Failed> {
        self.map_disk(&format!("delay /dev/ubdb 0 0 /dev/ubdb 0 0 /dev/ubdb 0 {}", delay.as_millis()))
    }

    fn map_disk(&self, target: &str) -> Result<(), Failed> {
        let table = format!("0 $(blockdev --getsz /dev/ubdb) {target}");
        self.shell(&format!(r#"dmsetup load volumes --table "{table}" && dmsetup resume --nolockfs volumes"#))
            .map(drop)
    }

    /// Copies its disks at one instant, as a provider's snapshot does.
    ///
    /// # Errors
    /// They can't be copied.
    pub fn take_snapshot(&self) -> Result<(), Failed> {
        self.set_paused(true)?;
        for disk in DISKS {
            Tool::new("cp")
                .args(["--sparse=always", disk, &format!("{disk}.snapshot")])
                .within(&self.folder)
                .run()?;
        }
        self.set_paused(false)
    }

    /// Cuts the power, and puts the disks of [`Self::take_snapshot`] back.
    ///
    /// # Errors
    /// There is no snapshot.
    pub fn restore_snapshot(&mut self) -> Result<(), Failed> {
        self.cut_power()?;
        for disk in DISKS.map(|disk| self.folder.join(disk)) {
            fs::rename(disk.with_extension("snapshot"), disk).or_fail("a guest's snapshot")?;
        }
        Ok(())
    }

    fn local_json(&self, command: &str) -> Result<Value, Failed> {
        let answer = self.shell(&format!(r#""$BINARY" {command} --json 2>/dev/null"#))?;
        serde_json::from_str(&answer).or_fail(&answer)
    }
}

fn tap(number: u8) -> String {
    format!("guest{number}")
}

fn create_files(folder: &Path, has_second_disk: bool) -> Result<(), Failed> {
    fs::create_dir_all(folder).or_fail("a guest's directory")?;
    for disk in DISKS.iter().take(1 + usize::from(has_second_disk)) {
        Tool::new("mkfs.ext4").args(["-q", "-m", "0", disk, DISK_SIZE]).within(folder).run()?;
    }
    fs::write(folder.join("init"), INIT).or_fail("a guest's init")?;
    fs::set_permissions(folder.join("init"), fs::Permissions::from_mode(0o755)).or_fail("a guest's init")
}

impl KernelProcess {
    fn start(guest: &Guest) -> Result<Self, Failed> {
        let Guest { folder, kernel, number, .. } = guest;
        let console = fs::File::options().create(true).append(true).open(folder.join("console.log"));
        let console = console.or_fail("a guest's console")?;
        let registry = guest.registry.address();
        let shared = folder.with_file_name("shared");
        fs::create_dir_all(&shared).or_fail("the guests' shared directory")?;
        let mut parameters = vec![
            "mem=1200M root=/dev/root rootfstype=hostfs ro quiet con=null con0=null,fd:1".to_owned(),
            format!("uml_dir={0} ubd0={0}/disk init={0}/init FOLDER={0}", folder.display()),
            format!("SHARED={}", shared.display()),
            // Without `gro`, large TCP segments are lost.
            format!("vec0:transport=tap,gro=1,ifname={},mac={}", tap(*number), mac_address(*number)),
            format!("KERNEL={} BINARY={}", kernel.display(), guest.mill.binary().display()),
            format!("NODE={} MILL_ADVERTISE={}", guest.name(), guest.address()),
            format!("MILL_INSECURE_REGISTRIES={registry} MILL_REGISTRY_MIRRORS={registry}"),
        ];
        let volumes = folder.join("volumes");
        parameters.extend(volumes.exists().then(|| format!("ubd1={}", volumes.display())));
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
