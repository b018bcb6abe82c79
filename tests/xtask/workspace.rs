//! Defines the paths of the workspace.

use std::path::{Path, PathBuf};

use crate::shell::{CommandError, Shell};

/// The profile that scenarios and demo build Mill with: optimized, and incremental, so that a change takes seconds.
pub(crate) const PROFILE: &str = "proof";

/// The profile of packages and benchmarks.
pub(crate) const RELEASE: &str = "release";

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
    pub(crate) fn mill(&self, profile: &str) -> PathBuf {
        self.target.join(profile).join("mill")
    }

    /// The same, whose actors panic to order.
    pub(crate) fn faulty(&self) -> PathBuf {
        self.target.join("debug/mill")
    }

    /// The runner of scenarios.
    pub(crate) fn runner(&self) -> PathBuf {
        self.target.join("debug/mill-e2e")
    }

    /// The programs of test containers, which are built for a target by name and so have a folder of their own.
    pub(crate) fn apps(&self) -> Result<PathBuf, CommandError> {
        Ok(self.target.join(host()?).join(PROFILE).join("apps"))
    }

    /// Builds Mill with a profile, the runner of scenarios, and the static programs for test containers.
    pub(crate) fn build(&self, profile: &str) -> Result<(), CommandError> {
        let host = host()?;
        let cargo = || Shell::new("cargo").within(&self.top);
        cargo().args(["build", "--locked", "--profile", profile, "--package", "mill"]).run()?;
        cargo().args(["build", "--locked", "--package", "mill-e2e"]).run()?;
        let flags = format!("CARGO_TARGET_{}_RUSTFLAGS", host.to_uppercase().replace('-', "_"));
        cargo()
            .args([
                "build",
                "--locked",
                "--profile",
                PROFILE,
                "--package",
                "mill-e2e-apps",
                "--target",
                &host,
            ])
            .env(&flags, "-C target-feature=+crt-static")
            .run()
    }

    /// Builds the Mill whose actors panic to order, which scenarios alone ask for.
    pub(crate) fn build_faulty(&self) -> Result<(), CommandError> {
        self.faults(&["--package", "mill"])
    }

    /// The same and all tests at once: tests want other features of what Mill depends on, and what builds one after the
    /// other builds all of it twice.
    pub(crate) fn build_faulty_and_tests(&self) -> Result<(), CommandError> {
        self.faults(&["--workspace", "--bins", "--tests"])
    }

    fn faults(&self, what: &[&str]) -> Result<(), CommandError> {
        let cargo = Shell::new("cargo").within(&self.top);
        cargo.args(["build", "--locked", "--features", "mill/faults"]).args(what).run()
    }
}

/// The triple that rustc builds for by itself.
pub(crate) fn host() -> Result<String, CommandError> {
    let version = Shell::new("rustc").args(["-vV"]).read()?;
    version.lines().find_map(|line| line.strip_prefix("host: ")).map(str::to_owned).ok_or(CommandError::Lost)
}
