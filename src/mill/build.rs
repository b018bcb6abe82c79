//! Sets `MILL_BUILD_VERSION` to the version and the Git commit, such as `0.2.0+dd137a8`, and lists the manual for the package.
//!
//! # Why
//! Only this crate knows the commit, so a new commit rebuilds no library. A source archive has only the version.

use std::fs;
use std::io;
use std::path::Path;
use std::process::Command;

/// The pages that the package has, relative to the top of the repository.
const MANUAL: [&str; 3] = ["README.md", "CHANGELOG.md", "docs"];

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    reserve_stack();
    fold_identical_functions()?;
    // A checkout changes HEAD, and a commit changes its reflog.
    for file in ["HEAD", "logs/HEAD"] {
        if let Some(path) = git(&["rev-parse", "--git-path", file]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    for (variable, suffix) in [("MILL_BUILD_VERSION", "+%h"), ("MILL_PACKAGE_VERSION", "+git%ct.%h")] {
        let commit = git(&["log", "-1", "--no-show-signature", "--abbrev=7", &format!("--format={suffix}")]);
        println!("cargo::rustc-env={variable}={}{}", env!("CARGO_PKG_VERSION"), commit.unwrap_or_default());
    }

    let top = std::env::current_dir()?.join("../..");
    let mut entries = vec![];
    for path in MANUAL {
        println!("cargo::rerun-if-changed=../../{path}");
        list_files(&top, path, &mut entries)?;
    }
    entries.sort();
    let output = std::env::var_os("OUT_DIR").unwrap_or_default();
    fs::write(Path::new(&output).join("manual.rs"), format!("&[{}]", entries.join(",\n")))
}

/// Lets the linker of a Linux release keep one copy of functions with the same code. Crates that don't depend on each other compile
/// their own instances of generic functions. Rust doesn't promise that two functions have different addresses.
fn fold_identical_functions() -> io::Result<()> {
    const FLAG: &str = "-Wl,--icf=all";

    let variable = |name| std::env::var(name).unwrap_or_default();
    if variable("PROFILE") != "release" || variable("CARGO_CFG_TARGET_OS") != "linux" {
        return Ok(());
    }

    // LLD has the option and GNU ld doesn't, so an empty program is linked first, with this build's linker and flags.
    let output = variable("OUT_DIR");
    let source = Path::new(&output).join("link_test.rs");
    fs::write(&source, "fn main() {}")?;

    let mut rustc = Command::new(variable("RUSTC"));
    rustc.arg(&source).args(["--out-dir", &output, "--target", &variable("TARGET")]);
    rustc.args(variable("CARGO_ENCODED_RUSTFLAGS").split('\x1f').filter(|flag| !flag.is_empty()));
    if let Ok(linker) = std::env::var("RUSTC_LINKER") {
        rustc.arg(format!("-Clinker={linker}"));
    }

    if rustc.arg(format!("-Clink-arg={FLAG}")).output()?.status.success() {
        println!("cargo::rustc-link-arg-bins={FLAG}");
    }
    Ok(())
}

/// Adds a Rust expression with the path and the content of each file at or below `path`.
fn list_files(top: &Path, path: &str, entries: &mut Vec<String>) -> io::Result<()> {
    let file = top.join(path);
    if !file.is_dir() {
        entries.push(format!("({path:?}, include_bytes!({file:?}))"));
        return Ok(());
    }
    for entry in fs::read_dir(file)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        // Editors keep their locks and drafts in hidden files.
        if !name.starts_with('.') {
            list_files(top, &format!("{path}/{name}"), entries)?;
        }
    }
    Ok(())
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
