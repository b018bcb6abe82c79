//! Sets `MILL_BUILD_VERSION` to the version and the Git commit, such as `0.2.0+dd137a8`.
//!
//! # Why
//! Only this crate knows the commit, so a new commit rebuilds no library. A source archive has only the version.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    reserve_stack();
    // A checkout changes HEAD, and a commit changes its reflog.
    for file in ["HEAD", "logs/HEAD"] {
        if let Some(path) = git(&["rev-parse", "--git-path", file]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    let commit = git(&["rev-parse", "--short=7", "HEAD"]).map(|commit| format!("+{commit}"));
    println!(
        "cargo::rustc-env=MILL_BUILD_VERSION={}{}",
        env!("CARGO_PKG_VERSION"),
        commit.unwrap_or_default()
    );
}

/// Gives the main thread on Windows the 8 MiB that it has on Linux and macOS, instead of 1 MiB.
fn reserve_stack() {
    const BYTES: usize = 8 << 20;
    if std::env::var_os("CARGO_CFG_WINDOWS").is_some() {
        let is_msvc = std::env::var("CARGO_CFG_TARGET_ENV").is_ok_and(|name| name == "msvc");
        let flag = if is_msvc { "/STACK:" } else { "-Wl,--stack," };
        println!("cargo::rustc-link-arg-bins={flag}{BYTES}");
    }
}

/// Runs Git in Mill's own repository, never in one that contains a copy of the source.
fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("--git-dir=../../.git").args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
