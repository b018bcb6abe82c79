//! Stock Debian servers in qemu, with their own kernels, systemd, AppArmor and sshd, and a laptop.
//!
//! Their network cards are on the scenario's bridge, which leads nowhere else. qemu needs no KVM, and ends with the scenario.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::cli::Mill;
use super::hosts::{BRIDGE, WIRE, mac_address, start_bridge};
use super::registry::Registry;
use super::servers::{address, write_ssh};
use super::tool::Tool;
use super::until::poll;
use super::{Context as _, Failed, Machine, PollResult};

/// A server's host name, and its release of Debian.
pub type Server = (&'static str, Release);

#[derive(Debug, Clone, Copy)]
pub struct Release {
    name: &'static str,
    /// The package of its firewall.
    firewall: &'static str,
}

pub const BOOKWORM: Release = Release { name: "bookworm", firewall: "iptables" };
pub const TRIXIE: Release = Release { name: "trixie", firewall: "firewalld" };

/// It changes with `image.sh`, so that earlier images aren't used.
const VERSION: u32 = 3;

/// An emulated CPU is about ten times slower.
const WITHIN: Duration = Duration::from_secs(600);

pub struct StockServers {
    pub all: Vec<StockServer>,
    pub laptop: Mill,
    pub registry: Registry,
}

pub struct StockServer {
    /// The SSH destination, such as `root@10.77.0.1`.
    pub login: String,
    qemu: Command,
    running: Child,
    ssh: PathBuf,
}

/// Builds the images below `parent` unless they exist, and returns their directory.
///
/// # Errors
/// A package can't be fetched.
pub fn prepare(parent: &Path, servers: &[Server]) -> Result<PathBuf, Failed> {
    let images = parent.join(format!("stock-{VERSION}"));
    for (_, release) in servers {
        let image = images.join(release.name);
        // The script writes this file last.
        if image.join("initrd").exists() {
            continue;
        }
        if image.exists() {
            fs::remove_dir_all(&image).or_fail("an incomplete image")?;
        }
        fs::create_dir_all(&image).or_fail("a directory for an image")?;
        Tool::isolated()
            .args(["sh", "-c", include_str!("image.sh"), "image"])
            .args([&image])
            .args([release.name, release.firewall])
            .run()?;
    }
    Ok(images)
}

/// Waits for a state without taking much of the emulated CPUs' time. An error counts as another state.
///
/// # Errors
/// The output of `read` never has the text.
pub fn until_output(wanted: &str, read: impl Fn() -> Result<String, Failed>) -> Result<(), Failed> {
    poll(Duration::from_secs(3), &format!("the output has `{wanted}`"), WITHIN, || {
        let output = read();
        Ok(PollResult::at(output.as_ref().is_ok_and(|output| output.contains(wanted)), output))
    })
}

impl StockServers {
    /// # Errors
    /// One doesn't come up.
    pub fn start(machine: &Machine, images: &Path, servers: &[Server]) -> Result<Self, Failed> {
        let folder = machine.folder.join("servers");
        let registry = start_bridge(machine, &folder)?;
        Tool::new("ssh-keygen")
            .args(["-q", "-t", "ed25519", "-N", "", "-f"])
            .args([folder.join("key")])
            .run()?;
        let roots: Vec<PathBuf> = servers.iter().map(|(_, it)| images.join(it.name).join("root")).collect();
        let roots: Vec<&Path> = roots.iter().map(PathBuf::as_path).collect();
        let bin = write_ssh(&folder, &roots, &folder.join("ssh.log"))?;

        let mut all = vec![];
        for (index, (name, release)) in (0..).zip(servers) {
            let image = images.join(release.name);
            let disk = make_disk(&image, &folder, index, name, &registry)?;
            let mut qemu = qemu(&image, &disk, index, &machine.folder.join(format!("{name}.log")))?;
            let running = qemu.spawn().or_fail("can't run qemu")?;
            all.push(StockServer {
                login: format!("root@{}", address(index)),
                qemu,
                running,
                ssh: bin.join("ssh"),
            });
        }
        for server in &all {
            until_output("booted", || server.run("systemctl is-system-running --wait || :; echo booted"))?;
        }

        let laptop = machine
            .mill
            .of_another(&machine.folder.join("laptop"))?
            .with_env("PATH", &format!("{}:/usr/bin:/bin", bin.display()))
            .with_env("TMPDIR", "/run");
        Ok(Self { all, laptop, registry })
    }
}

impl StockServer {
    /// Runs a script as root, and returns its output.
    ///
    /// # Errors
    /// A command fails.
    pub fn run(&self, script: &str) -> Result<String, Failed> {
        Tool::new(&self.ssh).args(["-oConnectTimeout=20", &self.login, &format!("set -e\n{script}")]).run()
    }

    /// Kills qemu, which loses the guest's page cache.
    ///
    /// # Errors
    /// It can't be killed.
    pub fn cut_power(&mut self) -> Result<(), Failed> {
        self.running.kill().and_then(|()| self.running.wait()).or_fail("ending qemu").map(drop)
    }

    /// # Errors
    /// qemu doesn't end.
    pub fn wait_for_power_off(&mut self) -> Result<(), Failed> {
        poll(Duration::from_secs(1), "the server is off", WITHIN, || {
            let status = self.running.try_wait().or_fail("qemu")?;
            Ok(PollResult::at(status.is_some(), status))
        })
    }

    /// Starts qemu after [`Self::cut_power`].
    ///
    /// # Errors
    /// It can't be run.
    pub fn power_on(&mut self) -> Result<(), Failed> {
        self.running = self.qemu.spawn().or_fail("can't run qemu")?;
        Ok(())
    }
}

/// Adds the files that a provider and its customer would: the name, the address, the laptop's key, and the test's registry.
fn make_disk(
    image: &Path,
    folder: &Path,
    index: u8,
    name: &str,
    registry: &Registry,
) -> Result<PathBuf, Failed> {
    let root = folder.join(format!("root-{index}"));
    Tool::new("cp").args(["--archive", "--link"]).args([&image.join("root"), &root]).run()?;
    let at = registry.address();
    for (path, text) in [
        (
            "root/.ssh/authorized_keys",
            fs::read_to_string(folder.join("key.pub")).or_fail("the laptop's key")?,
        ),
        (
            "etc/systemd/network/uplink.network",
            format!("[Match]\nName=en*\n[Network]\nAddress={}/24\nGateway={BRIDGE}\n", address(index)),
        ),
        ("etc/hostname", format!("{name}\n")),
        ("etc/hosts", format!("127.0.0.1 localhost {name}\n")),
        ("etc/mill/node.kdl", format!("insecure-registries \"{at}\"\nregistry-mirrors \"{at}\"\n")),
    ] {
        let file = root.join(path);
        file.parent()
            .map_or(Ok(()), fs::create_dir_all)
            .and_then(|()| fs::write(&file, text))
            .or_fail(path)?;
    }

    let disk = root.with_extension("img");
    Tool::new("mkfs.ext4").args(["-q", "-d"]).args([&root, &disk]).args(["10G"]).run()?;
    Ok(disk)
}

fn qemu(image: &Path, disk: &Path, index: u8, console: &Path) -> Result<Command, Failed> {
    let tap = format!("tap{index}");
    Tool::new("ip").args(["tuntap", "add", &tap, "mode", "tap"]).run()?;
    Tool::new("ip").args(["link", "set", &tap, "master", WIRE, "up"]).run()?;

    let mut qemu = Command::new("qemu-system-x86_64");
    qemu.args([
        "-accel",
        "tcg",
        "-cpu",
        "Westmere",
        "-m",
        "2G",
        "-display",
        "none",
        "-device",
        "virtio-rng-pci",
    ]);
    qemu.arg("-kernel").arg(image.join("kernel")).arg("-initrd").arg(image.join("initrd"));
    qemu.args([
        "-append",
        "root=/dev/vda console=ttyS0 quiet mitigations=off systemd.journald.forward_to_console=1",
    ]);
    qemu.args(["-drive", &format!("file={},format=raw,if=virtio", disk.display())]);
    qemu.args([
        "-nic",
        &format!(
            "tap,ifname={tap},script=no,downscript=no,model=virtio-net-pci,mac={}",
            mac_address(index + 1)
        ),
    ]);
    qemu.args([
        "-chardev",
        &format!("file,id=console,append=on,path={}", console.display()),
        "-serial",
        "chardev:console",
    ]);
    qemu.stdin(Stdio::null());
    Ok(qemu)
}
