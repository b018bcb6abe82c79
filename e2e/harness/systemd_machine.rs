//! A whole machine under real systemd, for scenarios about units, packages and reboots.
//!
//! `systemd-nspawn` boots a Debian that `mmdebstrap` has put into a directory, once for all runs. It has the scenario's
//! network, so that it reaches the scenario's registry and the scenario its services, or a network of its own. Files,
//! processes and cgroups are its own. The cgroups are below the scenario's, where the runner sweeps them; the rest ends with the scenario's first process,
//! also when runner or nspawn are killed.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::cli::FinishedCommand;
use super::failed::expect;
use super::tool::Tool;
use super::{Context as _, Failed, PollResult, namespaces, processes, until};

/// Version of the Debian build. It changes when the Debian is built differently, so that an earlier one isn't used.
pub const VERSION: u32 = 4;

/// Time limit from power-on to a prompt. An idle machine takes two seconds.
const UP_WITHIN: Duration = Duration::from_secs(120);

/// Packages of a machine: systemd, those that Mill's package expects, and those of a rented server.
const PACKAGES: &str = "systemd,systemd-sysv,dbus,containerd,runc,iproute2,e2fsprogs,nftables,init-system-helpers,\
    ca-certificates,openssh-server,sudo,ufw,cloud-init,curl";

/// nspawn shows cgroups read-only to a machine that uses the older hierarchies, and the kernel's settings to all; here
/// containers are to have cgroups, and the network is the machine's own.
const WRITABLE: &str = "\
[Unit]
DefaultDependencies=no
Before=sysinit.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -c 'for h in /sys/fs/cgroup/* /sys/fs/cgroup /proc/sys; do mount -o remount,bind,rw $h; done'
";

/// Moves itself into a cgroup of the scenario's in each hierarchy, and becomes the machine: `$1` is the cgroup, `$2` the
/// root directory, and `$3` the option of `nsenter` for its network.
const BOOT: &str = r#"
for hierarchy in /sys/fs/cgroup/*/; do
    for cgroup in "${1%/*}" "$1"; do
        mkdir -p "$hierarchy$cgroup" || exit
        if [ -e "$hierarchy$cgroup/cpuset.cpus" ]; then
            cat "${hierarchy}cpuset.cpus" > "$hierarchy$cgroup/cpuset.cpus"
            cat "${hierarchy}cpuset.mems" > "$hierarchy$cgroup/cpuset.mems"
        fi
    done
    echo $$ > "$hierarchy$1/cgroup.procs" || exit
done
exec nsenter "$3" systemd-nspawn --directory="$2" --register=no --keep-unit --capability=all --console=read-only --resolv-conf=off \
    --timezone=off --link-journal=no --system-call-filter='@keyring @mount bpf' --boot
"#;

/// Exit code of nspawn when the machine requests a restart (`--keep-unit`, systemd-nspawn(1)).
const REBOOTS: i32 = 133;

/// A running machine.
pub struct SystemdMachine {
    nspawn: Child,
    root: PathBuf,
    /// The file of its network namespace, unless it has the scenario's.
    network: Option<PathBuf>,
    /// Its first process, in the scenario's numbers.
    first: i32,
}

/// Builds the Debian that machines are copies of, in `folder`.
///
/// # Errors
/// A tool is missing, or a package can't be fetched.
pub fn prepare(folder: &Path) -> Result<(), Failed> {
    Tool::isolated()
        .args(["mmdebstrap", "--variant=minbase", "--quiet"])
        .args([&format!("--include={PACKAGES}"), "bookworm"])
        .args([folder])
        .run()?;
    let put = |path: &str, text: &str| fs::write(folder.join(path), text).or_fail(path);
    put("etc/hostname", "box\n")?;
    put("etc/hosts", "127.0.0.1 localhost box\n")?;
    put("etc/machine-id", "")?;
    put("etc/cloud/cloud-init.disabled", "")?;
    put("etc/systemd/system/writable.service", WRITABLE)?;
    // what its services say is seen from outside, also of one that doesn't come up
    fs::create_dir_all(folder.join("etc/systemd/journald.conf.d")).or_fail("the journal's settings")?;
    put(
        "etc/systemd/journald.conf.d/console.conf",
        "[Journal]\nForwardToConsole=yes\nTTYPath=/dev/console\n",
    )?;
    let wants = folder.join("etc/systemd/system/sysinit.target.wants");
    fs::create_dir_all(&wants).or_fail("a folder for units")?;
    symlink("../writable.service", wants.join("writable.service")).or_fail("a unit's link")
}

/// Switches the machine in `root` on. Its cgroup and its log are named after that directory.
fn power(root: &Path, network: Option<&Path>) -> Result<Child, Failed> {
    let log = fs::OpenOptions::new().create(true).append(true).open(root.with_extension("log"));
    let log = log.or_fail("the machine's log")?;
    let name = root.file_name().or_fail("the machine's name")?.display();
    Command::new("sh")
        .args(["-c", BOOT, "boot", &format!("{}/{name}", namespaces::cgroup_parent()?.trim_matches('/'))])
        .arg(root)
        .arg(format!("--net={}", network.unwrap_or(Path::new("/proc/self/ns/net")).display()))
        .stdin(Stdio::null())
        .stdout(log.try_clone().or_fail("the machine's log")?)
        .stderr(log)
        .spawn()
        .or_fail("can't run systemd-nspawn (`cargo xtask install`)")
}

impl SystemdMachine {
    /// Boots a copy of the Debian at `base`; what it says goes to `machine.log` in `folder`.
    ///
    /// # Errors
    /// It doesn't come up.
    pub fn start(folder: &Path, base: &Path) -> Result<Self, Failed> {
        let root = folder.join("machine");
        Tool::new("cp").args(["--archive"]).args([base, &root]).run()?;
        Self::boot(root, None)
    }

    /// Boots the system in `root`, in a network namespace or else in the scenario's.
    ///
    /// # Errors
    /// It doesn't come up.
    pub fn boot(root: PathBuf, network: Option<PathBuf>) -> Result<Self, Failed> {
        let nspawn = power(&root, network.as_deref())?;
        let mut machine = Self { nspawn, root, network, first: 0 };
        machine.up()?;
        Ok(machine)
    }

    /// Waits until it is up.
    fn up(&mut self) -> Result<(), Failed> {
        let nspawn = i32::try_from(self.nspawn.id()).or_fail("a process id")?;
        self.first = until("the machine boots", UP_WITHIN, || {
            // before it is nspawn it is a shell, and has other children
            let is_init = |args: &[String]| args.first().is_some_and(|program| program.ends_with("/systemd"));
            let mut living = processes::all().into_iter().filter(|process| is_init(&process.args));
            let children = processes::children(nspawn);
            let first = living.find(|process| children.contains(&process.pid));
            Ok(first.map_or_else(
                || PollResult::No("no first process".to_owned()),
                |first| PollResult::Yes(first.pid),
            ))
        })?;
        until("the machine is up", UP_WITHIN, || {
            let state = self.run(&["systemctl", "is-system-running"])?;
            Ok(PollResult::at(["running", "degraded"].contains(&state.out.trim()), state))
        })
    }

    /// A command inside, not started yet: nothing to read, no colours.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.first.to_string(), "--all", "--", "env", "--ignore-environment"]);
        command.args(["PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root", "NO_COLOR=1"]);
        command.args(args).stdin(Stdio::null());
        command
    }

    /// Runs a command inside to its end, whatever its code.
    ///
    /// # Errors
    /// It can't be started.
    pub fn run(&self, args: &[&str]) -> Result<FinishedCommand, Failed> {
        let begun = Instant::now();
        let output = self.command(args).output().or_fail("can't run nsenter (util-linux)")?;
        Ok(FinishedCommand {
            code: output.status.code().unwrap_or(255),
            out: String::from_utf8_lossy(&output.stdout).into_owned(),
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
            took: begun.elapsed(),
        })
    }

    /// Runs a command inside that must succeed; answers what it printed, both outputs.
    ///
    /// # Errors
    /// It doesn't.
    pub fn ok(&self, args: &[&str]) -> Result<String, Failed> {
        let ran = self.run(args)?;
        match ran.code {
            0 => Ok(ran.all()),
            code => Err(Failed::because(format!("`{}` ended with {code}:\n{}", args.join(" "), ran.all()))),
        }
    }

    /// Runs `mill … --json` inside; answers its document.
    ///
    /// # Errors
    /// It fails, or what it prints is no JSON.
    pub fn json(&self, args: &[&str]) -> Result<Value, Failed> {
        let ran = self.run(&[&["mill"], args, &["--json"]].concat())?;
        serde_json::from_str(&ran.out).or_fail(format_args!("`mill {}`: {}", args.join(" "), ran.all()))
    }

    /// A property of a unit.
    ///
    /// # Errors
    /// systemd doesn't answer.
    pub fn property(&self, unit: &str, name: &str) -> Result<String, Failed> {
        let shown = self.ok(&["systemctl", "show", "--value", "--property", name, unit])?;
        Ok(shown.trim().to_owned())
    }

    /// The main process of a unit that is active, in the machine's own numbers.
    ///
    /// # Errors
    /// It isn't active.
    pub fn main_pid(&self, unit: &str) -> Result<String, Failed> {
        let state = self.property(unit, "ActiveState")?;
        let pid = self.property(unit, "MainPID")?;
        match state == "active" && pid != "0" {
            true => Ok(pid),
            false => Err(Failed::because(format!("{unit} is {state}, its process {pid}"))),
        }
    }

    /// Writes a file inside.
    ///
    /// # Errors
    /// The disk's.
    pub fn write(&self, path: &str, text: &str) -> Result<(), Failed> {
        let path = self.root.join(path.trim_start_matches('/'));
        let folder = path.parent().or_fail("a path inside")?;
        fs::create_dir_all(folder).or_fail(folder.display())?;
        let mut file = fs::File::create(&path).or_fail(path.display())?;
        file.write_all(text.as_bytes()).or_fail(path.display())
    }

    /// Copies a file to `/root` inside; answers where it is there.
    ///
    /// # Errors
    /// The disk's.
    pub fn bring(&self, file: &Path) -> Result<String, Failed> {
        let name = file.file_name().and_then(|name| name.to_str()).or_fail("a file's name")?;
        fs::copy(file, self.root.join("root").join(name)).or_fail(file.display())?;
        Ok(format!("/root/{name}"))
    }

    /// Reboots it, and waits until it is up again.
    ///
    /// # Errors
    /// It doesn't come up.
    pub fn reboot(&mut self) -> Result<(), Failed> {
        // the connection may go before the answer comes
        self.run(&["systemctl", "--no-block", "reboot"])?;
        until("the machine goes down", UP_WITHIN, || Ok(PollResult::at(self.is_off()?, "it runs")))?;
        self.power_on()
    }

    /// Returns true if the machine has shut down for a reboot.
    ///
    /// # Errors
    /// It has ended in another way.
    pub fn is_off(&mut self) -> Result<bool, Failed> {
        let Some(ended) = self.nspawn.try_wait().or_fail("waiting for the machine")? else {
            return Ok(false);
        };
        expect(ended.code() == Some(REBOOTS), "the machine ends for a reboot", ended).map(|()| true)
    }

    /// Starts a machine that is off, and waits until it is up.
    ///
    /// # Errors
    /// It doesn't come up.
    pub fn power_on(&mut self) -> Result<(), Failed> {
        self.nspawn = power(&self.root, self.network.as_deref())?;
        self.up()
    }

    /// `kill -9` of nspawn, then of the first process, as if the power went; waits until nothing of the machine runs.
    ///
    /// # Errors
    /// Something goes on.
    pub fn cut_power(mut self) -> Result<(), Failed> {
        let inside = processes::below(self.first);
        expect(inside.len() > 2, "processes run on the machine", &inside)?;
        self.kill();
        until("nothing of the machine runs", UP_WITHIN, || {
            let living: Vec<_> =
                processes::all().into_iter().filter(|process| inside.contains(&process.pid)).collect();
            Ok(PollResult::at(living.is_empty(), living))
        })
    }
}

impl SystemdMachine {
    /// Kills nspawn and then the machine's first process, which nspawn leaves behind. All other processes end with
    /// that one.
    fn kill(&mut self) {
        let _ = self.nspawn.kill();
        let _ = self.nspawn.wait();
        let _ = processes::kill_9(self.first);
    }
}

impl Drop for SystemdMachine {
    fn drop(&mut self) {
        self.kill();
    }
}
