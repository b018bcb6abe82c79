//! Finds Mill's package for a node: in a file, in the directory of a release, at its URL, or in this program.
//!
//! # Why
//! The client downloads the package and uploads it, because a fresh server may have neither `curl` nor a route to the release.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;
use thiserror::Error;
use tokio::process::Command;

/// The list of checksums that `cargo xtask dist` writes.
const CHECKSUMS: &str = "SHA256SUMS";

/// A download that stalls for a minute fails. Redirects must not leave HTTPS.
const CURL_OPTIONS: &str = "--fail --silent --show-error --globoff --location --proto-redir =https --retry 2 \
    --connect-timeout 20 --speed-limit 1 --speed-time 60";

/// The origin of packages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    Url(String),
    /// A package, or the directory of a release.
    Path(PathBuf),
}

/// A package on this machine.
#[derive(Debug)]
pub struct Package {
    pub path: PathBuf,
    /// The checksum of the file, as `sha256sum` prints it.
    pub sha256: String,
    _directory: Option<TempDir>,
}

/// The output of `mill package --json`.
#[derive(Debug, Serialize, Deserialize)]
pub struct OwnPackage {
    /// As Debian names it.
    pub architecture: String,
    /// The oldest version with which the binary runs. `None` if it is linked statically.
    pub glibc: Option<Glibc>,
    pub is_development_build: bool,
}

/// A version of the C library.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Glibc {
    major: u32,
    minor: u32,
}

#[derive(Debug, Error)]
pub enum PackageError {
    #[error("`mill package` failed: {0}")]
    Own(String),
    #[error("expected a file, a directory, or an https:// URL: the package is installed as root")]
    Scheme,
    #[error("{} can't be read", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("`curl` can't be run")]
    Curl(#[source] io::Error),
    #[error("{url} can't be downloaded: {reason}")]
    Download { url: String, reason: String },
    #[error("{} isn't a .{format} file", path.display())]
    Format { path: PathBuf, format: String },
    #[error("the release has no {0}")]
    Missing(String),
    #[error("{0} doesn't match its checksum in {CHECKSUMS}")]
    Checksum(String),
}

impl FromStr for Source {
    type Err = PackageError;

    fn from_str(text: &str) -> Result<Self, PackageError> {
        let Some((scheme, rest)) = text.split_once("://") else { return Ok(Self::Path(text.into())) };
        let authority = rest.split('/').next().unwrap_or_default();
        let host =
            authority.trim_end_matches(|c: char| c.is_ascii_digit()).strip_suffix(':').unwrap_or(authority);
        match scheme {
            "https" => {}
            "http" if ["localhost", "127.0.0.1", "[::1]"].contains(&host) => {}
            _ => return Err(PackageError::Scheme),
        }
        Ok(Self::Url(text.trim_end_matches('/').to_owned()))
    }
}

impl Glibc {
    /// Reads a version such as `2.36`. A third number is ignored.
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split('.').map(str::parse);
        Some(Self { major: numbers.next()?.ok()?, minor: numbers.next()?.ok()? })
    }
}

impl fmt::Display for Glibc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// Packs this program, on Linux, in the format `deb` or `rpm`.
pub async fn of_this_program(format: &str) -> Result<(Package, OwnPackage), PackageError> {
    let directory = tempfile::tempdir().map_err(unreadable(&std::env::temp_dir()))?;
    let path = directory.path().join(format!("mill.{format}"));
    let failed = |error: io::Error| PackageError::Own(error.to_string());
    let mut mill = Command::new(std::env::current_exe().map_err(failed)?);
    mill.args(["package", "--json"]).arg(&path).stdin(Stdio::null()).kill_on_drop(true);
    let output = mill.output().await.map_err(failed)?;
    let Ok(description) = serde_json::from_slice(&output.stdout) else {
        let answer: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let reason = answer.pointer("/error/because/0/reason").and_then(|reason| reason.as_str());
        let reason = reason.map_or_else(|| output.status.to_string(), str::to_owned);
        return Err(PackageError::Own(format!("{}: {reason}", path.display())));
    };
    Ok((Package { sha256: sha256(&path)?, path, _directory: Some(directory) }, description))
}

impl Source {
    /// Returns the package for an architecture such as `amd64`, in the format `deb` or `rpm`.
    pub async fn get(&self, architecture: &str, format: &str) -> Result<Package, PackageError> {
        let name = format!("mill-linux-{architecture}.{format}");
        match self {
            Self::Path(path) if path.is_dir() => {
                let expected = checksum_in(path, &name)?;
                verify(path, &name, &expected)
            }
            Self::Path(path) => {
                let sha256 = sha256(path)?;
                if path.extension().is_none_or(|ending| ending != format) {
                    return Err(PackageError::Format { path: path.clone(), format: format.to_owned() });
                }
                Ok(Package { path: path.clone(), sha256, _directory: None })
            }
            Self::Url(url) => {
                let directory = tempfile::tempdir().map_err(unreadable(&std::env::temp_dir()))?;
                download(url, CHECKSUMS, directory.path()).await?;
                let expected = checksum_in(directory.path(), &name)?;
                download(url, &name, directory.path()).await?;
                let package = verify(directory.path(), &name, &expected)?;
                Ok(Package { _directory: Some(directory), ..package })
            }
        }
    }
}

fn checksum_in(directory: &Path, name: &str) -> Result<String, PackageError> {
    let path = directory.join(CHECKSUMS);
    let list = fs::read_to_string(&path).map_err(unreadable(&path))?;
    let mut entries = list.lines().filter_map(|line| line.split_once(' '));
    // `sha256sum` marks binary mode with `*`.
    let found = entries.find(|(_, file)| file.trim().trim_start_matches('*') == name);
    found.map(|(checksum, _)| checksum.to_owned()).ok_or_else(|| PackageError::Missing(name.to_owned()))
}

fn verify(directory: &Path, name: &str, expected: &str) -> Result<Package, PackageError> {
    let path = directory.join(name);
    let sha256 = sha256(&path)?;
    if !sha256.eq_ignore_ascii_case(expected) {
        return Err(PackageError::Checksum(name.to_owned()));
    }
    Ok(Package { path, sha256, _directory: None })
}

fn sha256(path: &Path) -> Result<String, PackageError> {
    let mut file = File::open(path).map_err(unreadable(path))?;
    let (mut hasher, mut buffer) = (Sha256::new(), vec![0; 64 << 10]);
    while let count @ 1.. = file.read(&mut buffer).map_err(unreadable(path))? {
        hasher.update(&buffer[..count]);
    }
    Ok(hasher.finalize().iter().map(|byte| format!("{byte:02x}")).collect())
}

async fn download(base: &str, name: &str, directory: &Path) -> Result<(), PackageError> {
    let url = format!("{base}/{name}");
    let mut curl = Command::new("curl");
    curl.args(CURL_OPTIONS.split_whitespace())
        .arg("--output")
        .arg(directory.join(name))
        .args(["--url", &url]);
    let output = curl.stdin(Stdio::null()).kill_on_drop(true).output().await.map_err(PackageError::Curl)?;
    if output.status.success() {
        return Ok(());
    }
    let reason = String::from_utf8_lossy(&output.stderr).lines().last().unwrap_or_default().to_owned();
    Err(PackageError::Download { url, reason })
}

fn unreadable(path: &Path) -> impl Fn(io::Error) -> PackageError {
    move |source| PackageError::Read { path: path.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHA256_OF_ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

    #[test]
    fn plain_http_is_only_for_this_machine() {
        for (text, is_allowed) in [
            ("https://a.test/v1/", true),
            ("http://127.0.0.1:8000/dist", true),
            ("http://127.0.0.1", true),
            ("http://a.test/dist", false),
            ("http://localhost:80@a.test/", false),
            ("ftp://localhost", false),
        ] {
            assert_eq!(text.parse::<Source>().is_ok(), is_allowed, "{text}");
        }
    }

    #[tokio::test]
    async fn package_of_a_release_must_match_its_checksum() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("mill-linux-arm64.deb");
        fs::write(&file, "abc").unwrap();
        fs::write(directory.path().join(CHECKSUMS), format!("{SHA256_OF_ABC}  mill-linux-arm64.deb\r\n"))
            .unwrap();
        let (release, single) = (Source::Path(directory.path().to_owned()), Source::Path(file.clone()));
        assert_eq!(release.get("arm64", "deb").await.unwrap().path, file);
        assert_eq!(single.get("arm64", "deb").await.unwrap().sha256, SHA256_OF_ABC);
        assert!(matches!(release.get("amd64", "deb").await, Err(PackageError::Missing(_))));
        assert!(matches!(single.get("arm64", "rpm").await, Err(PackageError::Format { .. })));
        fs::write(&file, "ab").unwrap();
        assert!(matches!(release.get("arm64", "deb").await, Err(PackageError::Checksum(_))));
    }
}
