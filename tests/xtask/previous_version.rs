//! Builds released versions for the rolling upgrade scenarios.

use std::fs;
use std::path::{Path, PathBuf};

use crate::shell::{CommandError, PathContext as _, Shell, say};
use crate::workspace::Workspace;

/// Released commits whose nodes work together with this version's during an upgrade, newest first.
pub(crate) const RELEASES: [&str; 5] = ["bf3ebd3", "d4583ba", "2a6a27c", "071faa5", "570e751"];

/// The log level with which the upgrade scenarios last passed. With any other level, `cargo xtask ci` builds the releases and
/// runs the scenarios. Update it afterwards, which saves a new machine those builds.
const TESTED_LEVEL: u32 = 29;

/// The same for the wire schema, as `git rev-parse --short=12 HEAD:protos/mill` prints it. With any other, CI runs
/// the upgrade from the newest release.
const TESTED_SCHEMA: &str = "497bf5636f74";

const SCHEMA: &str = "protos/mill";

/// Returns the directory that holds a binary `mill-COMMIT` for each release that has been built.
pub(crate) fn directory(house: &Workspace) -> PathBuf {
    house.target.join("older")
}

/// Returns the releases from which no upgrade to this log level and this schema has passed.
pub(crate) fn untested(house: &Workspace) -> Result<&'static [&'static str], CommandError> {
    let path = house.top.join("src/fsm/level.rs");
    let source = fs::read_to_string(&path).about(&path)?;
    // Without the history, no release can be built.
    if house.commit("%h").is_none() {
        return Ok(&[]);
    }
    if !source.contains(&format!("pub const LEVEL: u32 = {TESTED_LEVEL};")) {
        return Ok(&RELEASES);
    }
    let tree = house.git().args(["rev-parse", &format!("HEAD:{SCHEMA}")]).read()?;
    let edits = house.git().args(["status", "--porcelain", SCHEMA]).read()?;
    let is_tested = tree.starts_with(TESTED_SCHEMA) && edits.trim().is_empty();
    Ok(if is_tested { &[] } else { &RELEASES[..1] })
}

/// Builds the binaries that are missing.
pub(crate) fn build(house: &Workspace, releases: &[&str]) -> Result<(), CommandError> {
    let scratch = directory(house).join("build");
    for commit in releases {
        let binary = directory(house).join(format!("mill-{commit}"));
        if !binary.exists() {
            say(&format!("building release {commit} from the Git history"));
            fs::rename(compile(house, commit, &scratch)?, &binary).about(&binary)?;
        }
    }
    if scratch.exists() {
        fs::remove_dir_all(&scratch).about(&scratch)?;
    }
    Ok(())
}

fn compile(house: &Workspace, commit: &str, scratch: &Path) -> Result<PathBuf, CommandError> {
    let source = scratch.join(commit);
    fs::create_dir_all(&source).about(&source)?;
    let archive = scratch.join("source.tar");
    house.git().args(["archive", "--output"]).args([&archive]).args([commit]).run()?;
    // The releases share compiled dependencies. With the commit's old file times, Cargo would reuse Mill's crates too.
    Shell::new("tar").args(["--extract", "--touch", "--file"]).args([&archive]).within(&source).run()?;
    // Without debug information the build is small and quick. The binary is never debugged.
    let target = scratch.join("target");
    Shell::new("cargo")
        .within(&source)
        .args(["build", "--locked", "--quiet", "--package", "mill", "--target-dir"])
        .args([&target])
        .env("CARGO_INCREMENTAL", "0")
        .env("CARGO_PROFILE_DEV_DEBUG", "0")
        .env("CARGO_PROFILE_DEV_STRIP", "true")
        .run()?;
    Ok(target.join("debug/mill"))
}
