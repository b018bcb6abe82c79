//! Makes the files of a release in `target/dist`: archives, packages, checksums and the install script.
//!
//! # Why
//! File names have no version: the download location has it. So scripts can name a file without knowing the version.

mod script;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::deb;
use crate::install;
use crate::shell::{CommandError, PathContext as _, Shell, say};
use crate::workspace::{Profile, Workspace, host};

/// Rust's targets, and their names in files. `install.sh` derives the same names from `uname`.
const PLATFORMS: [(&str, &str); 5] = [
    ("x86_64-unknown-linux-gnu", "linux-amd64"),
    ("aarch64-unknown-linux-gnu", "linux-arm64"),
    ("x86_64-apple-darwin", "macos-amd64"),
    ("aarch64-apple-darwin", "macos-arm64"),
    ("x86_64-pc-windows-msvc", "windows-amd64"),
];

const USAGE: &str = "usage: cargo xtask dist [--url URL] [--binaries DIR]";

#[derive(Default)]
struct Options<'a> {
    /// The directory from which users will download the files.
    url: &'a str,
    /// Has `TARGET/mill` or `TARGET/mill.exe`. Without it, this machine's binary is built.
    binaries: Option<&'a Path>,
}

struct Build {
    target: &'static str,
    platform: &'static str,
    binary: PathBuf,
}

pub(crate) fn run(house: &Workspace, words: &[&str]) -> Result<(), CommandError> {
    let options = parse(words)?;
    script::check_url(options.url)?;
    let builds = match options.binaries {
        Some(directory) => find_builds(directory)?,
        None => vec![build_here(house, options.url)?],
    };
    // An interrupted run leaves nothing in `dist` that looks like a release.
    let work = house.target.join("dist-work");
    let output = house.target.join("dist");
    [&work, &output]
        .into_iter()
        .filter(|old| old.exists())
        .try_for_each(|old| fs::remove_dir_all(old).about(old))?;
    let files = work.join("files");
    fs::create_dir_all(&files).about(&files)?;
    for build in &builds {
        say(&format!("packing {}", build.platform));
        let scratch = work.join(build.target);
        let file = |ending: &str| files.join(format!("mill-{}.{ending}", build.platform));
        archive(house, build, &scratch, &file("tar.gz"))?;
        if build.target.contains("linux") {
            for format in ["deb", "rpm"] {
                deb::pack(&scratch.join("mill"), build.target, &file(format))?;
            }
        }
    }
    script::write_with_checksums(&files, options.url)?;
    fs::rename(&files, &output).about(&output)?;
    say(&format!("the release is in {}", output.display()));
    fs::remove_dir_all(&work).about(&work)
}

fn parse<'a>(words: &[&'a str]) -> Result<Options<'a>, CommandError> {
    let mut options = Options::default();
    for pair in words.chunks(2) {
        match *pair {
            ["--url", url] => options.url = url,
            ["--binaries", directory] => options.binaries = Some(Path::new(directory)),
            _ => return Err(CommandError::Usage(USAGE)),
        }
    }
    Ok(options)
}

/// The binary takes the packages for its nodes from `url`.
fn build_here(house: &Workspace, url: &str) -> Result<Build, CommandError> {
    let (target, platform) = platform_of(&host()?)?;
    install::to_build()?;
    house.release_build().env("MILL_RELEASE_URL", url).run()?;
    Ok(Build { target, platform, binary: house.mill(Profile::Release) })
}

fn find_builds(directory: &Path) -> Result<Vec<Build>, CommandError> {
    let mut builds = vec![];
    for entry in fs::read_dir(directory).about(directory)? {
        let entry = entry.about(directory)?;
        let (target, platform) = platform_of(&entry.file_name().to_string_lossy())?;
        let program = if target.contains("windows") { "mill.exe" } else { "mill" };
        builds.push(Build { target, platform, binary: entry.path().join(program) });
    }
    if builds.is_empty() {
        return Err(CommandError::Unexpected {
            what: "TARGET/mill in --binaries",
            seen: "nothing".to_owned(),
        });
    }
    Ok(builds)
}

fn platform_of(target: &str) -> Result<(&'static str, &'static str), CommandError> {
    let unknown = || CommandError::Unexpected {
        what: "a target of a release, such as x86_64-unknown-linux-gnu",
        seen: target.to_owned(),
    };
    PLATFORMS.into_iter().find(|(known, _)| *known == target).ok_or_else(unknown)
}

/// Packs the binary with the licence and the README. They stay in `directory`.
fn archive(house: &Workspace, build: &Build, directory: &Path, output: &Path) -> Result<(), CommandError> {
    fs::create_dir_all(directory).about(directory)?;
    let mut names = vec![];
    // A binary that was downloaded from another job has lost its mode.
    for (file, mode) in [
        (build.binary.clone(), 0o755),
        (house.top.join("LICENSE"), 0o644),
        (house.top.join("README.md"), 0o644),
    ] {
        let name = file.file_name().ok_or(CommandError::Lost)?.to_owned();
        let copy = directory.join(&name);
        fs::copy(&file, &copy).about(&file)?;
        fs::set_permissions(&copy, fs::Permissions::from_mode(mode)).about(&copy)?;
        names.push(name);
    }
    let tar =
        Shell::new("tar").within(directory).args(["--create", "--gzip", "--owner=0", "--group=0", "--file"]);
    tar.args([output]).args(names).run()
}
