//! Writes `install.sh` and `SHA256SUMS`.
//!
//! # Why
//! The script contains the checksums. If it downloaded them, a mirror could replace a file together with its checksum.

use std::fs;
use std::path::Path;

use crate::shell::{CommandError, PathContext as _, Shell};

const TEMPLATE: &str = include_str!("../../../src/mill/package/install.sh");

/// Refuses a location that the script can't hold between quotes. An empty one has to be set by the script's user.
pub(super) fn check_url(url: &str) -> Result<(), CommandError> {
    let is_plain = url.chars().all(|sign| sign.is_ascii_graphic() && sign != '\'');
    if url.is_empty() || (is_plain && url.contains("://")) {
        return Ok(());
    }
    Err(CommandError::Unexpected { what: "a URL without spaces and quotes", seen: url.to_owned() })
}

pub(super) fn write_with_checksums(directory: &Path, url: &str) -> Result<(), CommandError> {
    let script = TEMPLATE.replace("@CHECKSUMS@", checksums(directory)?.trim_end()).replace("@URL@", url);
    let path = directory.join("install.sh");
    fs::write(&path, script).about(&path)?;
    let path = directory.join("SHA256SUMS");
    fs::write(&path, checksums(directory)?).about(&path)
}

fn checksums(directory: &Path) -> Result<String, CommandError> {
    let entries = fs::read_dir(directory).about(directory)?;
    let mut names =
        entries.map(|entry| Ok(entry?.file_name())).collect::<Result<Vec<_>, _>>().about(directory)?;
    names.sort_unstable();
    Shell::new("sha256sum").within(directory).args(names).read()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::super::platform_of;
    use super::*;
    use crate::workspace::host;

    /// Packs a program that stands for Mill.
    fn pack(directory: &Path, name: &str, program: &str) {
        fs::write(directory.join("mill"), format!("#!/bin/sh\n{program}\n")).unwrap();
        Shell::new("tar").within(directory).args(["-czf", name, "--remove-files", "mill"]).run().unwrap();
    }

    #[test]
    fn script_installs_only_a_binary_that_has_its_checksum_and_runs() {
        let root = std::env::temp_dir().join(format!("mill-install-{}", std::process::id()));
        let release = root.join("release");
        let bin = root.join("my bin");
        fs::create_dir_all(&release).unwrap();
        let url = format!("file://{}/", release.display());
        let name = format!("mill-{}.tar.gz", platform_of(&host().unwrap()).unwrap().1);
        let install = || {
            let output =
                Command::new("sh").arg(release.join("install.sh")).arg("--dir").arg(&bin).output().unwrap();
            assert_eq!(fs::read_dir(&bin).unwrap().count(), 1, "no draft is left");
            assert_eq!(Shell::new(bin.join("mill")).read().unwrap(), "mill 1\n");
            (output.status.success(), String::from_utf8(output.stderr).unwrap())
        };
        let is_refused = |reason: &str| matches!(install(), (false, errors) if errors.contains(reason));
        pack(&release, &name, "echo mill 1");
        write_with_checksums(&release, &url).unwrap();
        Shell::new("sha256sum").within(&release).args(["--check", "--quiet", "SHA256SUMS"]).run().unwrap();
        assert_eq!(install(), (true, String::new()));

        pack(&release, &name, "exit 1");
        assert!(is_refused("has the wrong checksum"));
        write_with_checksums(&release, &url).unwrap();
        assert!(is_refused("doesn't run here"));
        write_with_checksums(&release, "").unwrap();
        assert!(is_refused("set MILL_DOWNLOAD_URL"));
        write_with_checksums(&release, &format!("{url}none")).unwrap();
        assert!(is_refused("can't be downloaded"));
        fs::remove_dir_all(root).unwrap();
    }

    #[test]
    fn url_that_would_end_its_quotes_is_refused() {
        assert!(check_url("https://example.com/a$b").is_ok());
        for url in ["https://example.com/'", "https://example.com/a b", "example.com"] {
            assert!(check_url(url).is_err(), "{url}");
        }
    }
}
