//! Lists the files of the package.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write as _};
use std::time::UNIX_EPOCH;

use flate2::Compression;
use flate2::write::GzEncoder;
use mill_cli::SupportedShell;
use mill_local::package::Glibc;

use super::binary::needed_glibc;

/// This program's file, also after it was replaced.
const THIS_PROGRAM: &str = "/proc/self/exe";

pub(super) const BINARY: &str = "/usr/bin/mill";
pub(super) const DOC_DIRECTORY: &str = "/usr/share/doc/mill";
pub(super) const ZSH_COMPLETION: &str = "/usr/share/zsh/vendor-completions/_mill";

pub(super) const PROGRAM_MODE: u16 = 0o755;
pub(super) const DATA_MODE: u16 = 0o644;

const FIXED_FILES: [(&str, u16, &str); 9] = [
    ("/etc/mill/node.kdl", DATA_MODE, include_str!("node.kdl")),
    ("/etc/needrestart/restart.d/mill-plane.service", PROGRAM_MODE, include_str!("needrestart")),
    ("/usr/lib/systemd/system/mill.service", DATA_MODE, include_str!("mill.service")),
    ("/usr/lib/systemd/system/mill-plane.service", DATA_MODE, include_str!("mill-plane.service")),
    ("/usr/lib/systemd/system/mill-shutdown.service", DATA_MODE, include_str!("mill-shutdown.service")),
    ("/usr/lib/systemd/system/system.slice.d/10-mill.conf", DATA_MODE, include_str!("system-slice.conf")),
    ("/usr/share/doc/mill/copyright", DATA_MODE, include_str!("../../../LICENSE")),
    ("/usr/share/mill/alerts.yml", DATA_MODE, include_str!("alerts.yml")),
    ("/usr/share/mill/grafana-dashboard.json", DATA_MODE, include_str!("grafana-dashboard.json")),
];

const COMPLETIONS: [(&str, SupportedShell); 3] = [
    ("/usr/share/bash-completion/completions/mill", SupportedShell::Bash),
    ("/usr/share/fish/vendor_completions.d/mill.fish", SupportedShell::Fish),
    (ZSH_COMPLETION, SupportedShell::Zsh),
];

/// The README, the changelog and `docs`, by their paths in the repository. `build.rs` lists them.
const MANUAL: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/manual.rs"));

pub(super) struct File {
    pub(super) path: String,
    pub(super) mode: u16,
    pub(super) content: Cow<'static, [u8]>,
}

pub(super) struct Contents {
    pub(super) files: Vec<File>,
    /// As Debian names it.
    pub(super) architecture: &'static str,
    pub(super) glibc: Option<Glibc>,
    /// The time of all files, in seconds since 1970. It is the binary's, so that each binary has one package.
    pub(super) modified: u64,
}

impl File {
    fn data(path: impl Into<String>, content: impl Into<Cow<'static, [u8]>>) -> Self {
        Self { path: path.into(), mode: DATA_MODE, content: content.into() }
    }

    /// An upgrade keeps an administrator's changes to such a file.
    pub(super) fn is_config(&self) -> bool {
        self.path.starts_with("/etc/")
    }
}

impl Contents {
    pub(super) fn of_this_program() -> io::Result<Self> {
        let modified = fs::metadata(THIS_PROGRAM)?.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
        Self::with_binary(fs::read(THIS_PROGRAM)?, modified.as_secs())
    }

    pub(super) fn with_binary(binary: Vec<u8>, modified: u64) -> io::Result<Self> {
        let glibc = needed_glibc(&binary).map_err(io::Error::other)?;
        let mut files = vec![File { mode: PROGRAM_MODE, ..File::data(BINARY, binary) }];
        files
            .extend(FIXED_FILES.map(|(path, mode, text)| File { mode, ..File::data(path, text.as_bytes()) }));
        files.extend(
            MANUAL.iter().map(|(path, content)| File::data(format!("{DOC_DIRECTORY}/{path}"), *content)),
        );

        for (path, shell) in COMPLETIONS {
            let mut script = vec![];
            shell.write_script(&mut script)?;
            files.push(File::data(path, script));
        }
        for (name, page) in mill_cli::man_pages()? {
            let mut gzip = GzEncoder::new(vec![], Compression::best());
            gzip.write_all(&page)?;
            files.push(File::data(format!("/usr/share/man/man1/{name}.1.gz"), gzip.finish()?));
        }

        let architecture = match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        Ok(Self { files, architecture, glibc, modified })
    }

    /// Returns the directories above the files, except `/`, each after its parent.
    pub(super) fn directories(&self) -> BTreeSet<&str> {
        let paths = self.files.iter().map(|file| file.path.as_str());
        paths
            .flat_map(|path| path.match_indices('/').skip(1).filter_map(|(end, _)| path.get(..end)))
            .collect()
    }
}
