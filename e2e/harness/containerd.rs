//! A containerd at its usual address, which is the scenario's own since `/run` is.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use super::hosts::Inside;
use super::tool::Tool;
use super::{Context as _, Failed, PollResult, until};

/// Time limit for containerd to answer. With a container to recover it was seen to take a second.
const READY_WITHIN: Duration = Duration::from_secs(20);

/// Socket at which Mill looks for containerd, and the name of Mill's namespace there.
pub const SOCKET: &str = "/run/containerd/containerd.sock";
const NAMESPACE: &str = "mill";

/// A running containerd.
pub struct Containerd {
    child: Child,
    config: PathBuf,
    log: PathBuf,
    inside: Inside,
}

impl Containerd {
    /// Starts one with its root in `folder` and waits until it answers.
    ///
    /// # Errors
    /// It isn't installed, or doesn't come up.
    pub fn start(folder: &Path) -> Result<Self, Failed> {
        let containerd = Self::start_inside(folder, &Inside::default())?;
        ready()?;
        Ok(containerd)
    }

    /// Starts one on another machine, and doesn't wait for it.
    ///
    /// # Errors
    /// It isn't installed.
    pub fn start_inside(folder: &Path, inside: &Inside) -> Result<Self, Failed> {
        let root = folder.join("containerd");
        fs::create_dir_all(&root).or_fail("containerd's root")?;
        let config = folder.join("containerd.toml");
        let text = format!(
            "version = 2\nroot = \"{}\"\nstate = \"/run/containerd\"\ndisabled_plugins = [\"io.containerd.grpc.v1.cri\"]\n[grpc]\naddress = \"{SOCKET}\"\n",
            root.display()
        );
        fs::write(&config, text).or_fail("containerd's config")?;
        let log = folder.join("containerd.log");
        Ok(Self { child: spawn(inside, &config, &log)?, config, log, inside: inside.clone() })
    }

    /// `kill -9`, and none in its place.
    ///
    /// # Errors
    /// It isn't there.
    pub fn kill(&mut self) -> Result<(), Failed> {
        self.child.kill().or_fail("kill -9 of containerd")?;
        self.child.wait().map(drop).or_fail("waiting for containerd")
    }

    /// Starts one where none runs, and waits until it answers.
    ///
    /// # Errors
    /// It doesn't come up.
    pub fn start_again(&mut self) -> Result<(), Failed> {
        self.child = spawn(&self.inside, &self.config, &self.log)?;
        ready()
    }

    /// `kill -9`, and a new one in its place at once, as its unit's `Restart=always` does. Doesn't wait until the
    /// new one answers.
    ///
    /// # Errors
    /// The new one can't be started.
    pub fn kill_and_restart(&mut self) -> Result<(), Failed> {
        self.kill()?;
        self.child = spawn(&self.inside, &self.config, &self.log)?;
        Ok(())
    }
}

fn spawn(inside: &Inside, config: &Path, log: &Path) -> Result<Child, Failed> {
    let log = fs::OpenOptions::new().create(true).append(true).open(log).or_fail("containerd's log")?;
    inside
        .command(Path::new("containerd"))
        .arg("--config")
        .arg(config)
        .stdin(Stdio::null())
        .stdout(log.try_clone().or_fail("containerd's log")?)
        .stderr(log)
        .spawn()
        .or_fail("can't run containerd (`cargo xtask install`)")
}

/// Waits until containerd answers.
///
/// # Errors
/// It doesn't.
pub fn ready() -> Result<(), Failed> {
    until("containerd answers", READY_WITHIN, || ctr(&["version"]).map(PollResult::Yes)).map(drop)
}

/// Returns the version of the containerd that scenarios use, the first one in `PATH`.
///
/// # Errors
/// There is none.
pub fn version() -> Result<String, Failed> {
    let line = Tool::new("containerd").args(["--version"]).run()?;
    let version = line.split_whitespace().nth(2).or_fail(format_args!("no version in {line}"))?;
    Ok(version.trim_start_matches('v').to_owned())
}

/// The process of one of Mill's containers.
///
/// # Errors
/// It doesn't run.
pub fn pid_of(container: &str) -> Result<i32, Failed> {
    let listed = ctr(&["tasks", "ls"])?;
    let mut rows = listed.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let pid = rows.find_map(|row| (row.first() == Some(&container)).then(|| row.get(1)?.parse().ok())?);
    pid.or_fail(format_args!("no task `{container}` in {listed}"))
}

/// Runs `ctr` in Mill's namespace and returns its output.
///
/// # Errors
/// `ctr` ends with an error.
pub fn ctr(args: &[&str]) -> Result<String, Failed> {
    ctr_of(NAMESPACE, args)
}

/// Runs `ctr` in another user's namespace and returns its output.
///
/// # Errors
/// `ctr` ends with an error.
pub fn ctr_of(namespace: &str, args: &[&str]) -> Result<String, Failed> {
    Tool::new("ctr").args(["--address", SOCKET, "--namespace", namespace]).args(args).run()
}
