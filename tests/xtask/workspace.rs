//! Defines the paths of the workspace.

use std::path::{Path, PathBuf};

use crate::shell::{CommandError, Shell};

/// Selects the packages and features of every development build. Cargo compiles dependencies again for each other selection.
pub(crate) const SELECTION: [&str; 4] = ["--locked", "--workspace", "--features", "mill/faults"];

/// A Cargo profile.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Profile {
    /// For tests, the simulation, scenarios and the demo.
    Dev,
    /// For packages, benchmarks and `prove-long`.
    Release,
}

impl Profile {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Dev => "dev",
            Self::Release => "release",
        }
    }

    /// Its output directory below the target directory.
    pub(crate) fn directory(self) -> &'static str {
        match self {
            Self::Dev => "debug",
            Self::Release => "release",
        }
    }
}

/// Directories of the project on this machine.
#[derive(Debug)]
pub(crate) struct Workspace {
    /// The top of the project.
    pub(crate) top: PathBuf,
    /// Cargo's target directory.
    pub(crate) target: PathBuf,
    /// Tools that are built once for all clones.
    pub(crate) tools: PathBuf,
    /// This program's path, read at its start. After a build has replaced the file, the kernel adds " (deleted)" to it.
    pub(crate) xtask: PathBuf,
}

impl Workspace {
    pub(crate) fn find() -> Result<Self, CommandError> {
        let here = Path::new(env!("CARGO_MANIFEST_DIR"));
        let top = here.ancestors().nth(2).ok_or(CommandError::Lost)?.to_owned();
        // TARGET/debug/xtask: whatever told cargo where its target directory is, this binary is in it
        let xtask = std::env::current_exe().map_err(|_| CommandError::Lost)?;
        let target = xtask.ancestors().nth(2).ok_or(CommandError::Lost)?.to_owned();
        let home = std::env::var_os("HOME").map_or_else(|| PathBuf::from("/root"), PathBuf::from);
        Ok(Self { top, target, tools: home.join(".cache/mill/tools"), xtask })
    }

    /// The `mill` of a profile.
    pub(crate) fn mill(&self, profile: Profile) -> PathBuf {
        self.target.join(profile.directory()).join("mill")
    }

    /// The runner of scenarios.
    pub(crate) fn runner(&self) -> PathBuf {
        self.target.join("debug/mill-e2e")
    }

    /// The programs of test containers, which are built for a target by name and so have a folder of their own.
    pub(crate) fn apps(&self) -> Result<PathBuf, CommandError> {
        Ok(self.target.join(host()?).join("debug/apps"))
    }

    pub(crate) fn cargo(&self) -> Shell {
        Shell::new("cargo").within(&self.top)
    }

    pub(crate) fn git(&self) -> Shell {
        Shell::new("git").within(&self.top)
    }

    /// Formats the checked-out commit as `git log` does. Returns `None` outside a Git checkout.
    pub(crate) fn commit(&self, format: &str) -> Option<String> {
        if !self.top.join(".git").exists() {
            return None;
        }
        let log = self.git().args([
            "log",
            "-1",
            "--no-show-signature",
            "--abbrev=7",
            &format!("--format={format}"),
        ]);
        Some(log.read().ok()?.trim().to_owned())
    }

    /// Builds targets of the workspace, such as `--bins`.
    pub(crate) fn build(&self, targets: &[&str]) -> Result<(), CommandError> {
        self.cargo().args(["build"]).args(SELECTION).args(targets).run()
    }

    /// Builds Mill, the runner of scenarios, and the static programs for test containers.
    pub(crate) fn build_for_scenarios(&self) -> Result<(), CommandError> {
        self.build(&["--bin", "mill", "--bin", "mill-e2e"])?;
        let host = host()?;
        let flags = format!("CARGO_TARGET_{}_RUSTFLAGS", host.to_uppercase().replace('-', "_"));
        self.cargo()
            .args(["build", "--locked", "--package", "mill-e2e-apps", "--target", &host])
            .env(&flags, "-C target-feature=+crt-static")
            .run()
    }

    /// Returns the command that builds the release binary, which has no fault injection.
    pub(crate) fn release_build(&self) -> Shell {
        self.cargo().args(["build", "--locked", "--release", "--package", "mill"])
    }
}

/// The triple that rustc builds for by itself.
pub(crate) fn host() -> Result<String, CommandError> {
    let version = Shell::new("rustc").args(["-vV"]).read()?;
    version.lines().find_map(|line| line.strip_prefix("host: ")).map(str::to_owned).ok_or(CommandError::Lost)
}
