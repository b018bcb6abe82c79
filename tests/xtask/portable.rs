//! Lints the client for macOS and Windows, so that it keeps building there. Nothing is linked or run.

use std::path::Path;

use crate::install;
use crate::shell::{CommandError, Shell};
use crate::workspace::Workspace;

pub(crate) const TARGETS: [&str; 2] = ["aarch64-apple-darwin", "x86_64-pc-windows-msvc"];

/// The newest release for which conda-forge has the standard libraries of both targets. It is older than the
/// workspace's `rust-version`.
const CONDA_RUST: &str = "1.96.0";

/// The `links` key of ring, which has its version. Overriding its build script saves a C compiler for each target.
const RING: &str = "ring_core_0_17_14_";

pub(crate) fn check(house: &Workspace) -> Result<(), CommandError> {
    install::cargo_deny(house)?;
    TARGETS.iter().try_for_each(|target| check_licences(house, target))?;
    let mut clippy =
        clippy(house)?.within(&house.top).args(["clippy", "--locked", "--quiet", "--package", "mill"]);
    for target in TARGETS {
        clippy = clippy.args([
            "--target",
            target,
            "--config",
            &format!("target.{target}.{RING}.rustc-link-lib=[]"),
        ]);
    }
    clippy
        .args(["--ignore-rust-version", "--target-dir"])
        .args([house.target.join("portable")])
        .args(["--", "-D", "warnings"])
        .run()
}

/// The client links other crates there than on Linux.
fn check_licences(house: &Workspace, target: &str) -> Result<(), CommandError> {
    install::deny(house)
        .within(&house.top)
        .args(["--locked", "--manifest-path", "src/mill/Cargo.toml", "--exclude-dev", "--target", target])
        .args(["check", "licenses", "--hide-inclusion-graph"])
        .args(["--allow", "license-not-encountered", "--allow", "license-exception-not-encountered"])
        .run()
}

/// Returns a clippy that has both standard libraries: the toolchain's, conda-forge's, or one that rustup has completed.
fn clippy(house: &Workspace) -> Result<Shell, CommandError> {
    if TARGETS.iter().all(|target| is_installed(house, target)) {
        return Ok(house.cargo());
    }
    let libraries = TARGETS.iter().map(|target| format!("rust-std-{target}={CONDA_RUST}"));
    let packages: Vec<String> = libraries.chain([format!("rust={CONDA_RUST}")]).collect();
    let Some(programs) = install::from_conda(house, &format!("rust-{CONDA_RUST}"), &packages)? else {
        Shell::new("rustup").args(["--quiet", "target", "add"]).args(TARGETS).within(&house.top).run()?;
        return Ok(house.cargo());
    };
    // `cargo clippy` would prefer rustup's proxy to any program in PATH.
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
    let cargo = programs.join("cargo");
    Ok(Shell::new(programs.join("cargo-clippy")).env("PATH", &path).env("CARGO", &cargo.to_string_lossy()))
}

fn is_installed(house: &Workspace, target: &str) -> bool {
    let rustc = Shell::new("rustc").args(["--print", "target-libdir", "--target", target]).within(&house.top);
    rustc.read().is_ok_and(|directory| Path::new(directory.trim()).exists())
}
