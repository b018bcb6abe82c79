//! Lists the programs that the demo and the tests run, with their Debian packages.
//!
//! `src/mill/tests/prerequisites.rs` includes this file, so that plain `cargo test` names what is missing.

use std::path::{Path, PathBuf};

/// The demo runs a node, and a registry with images.
pub(crate) const NEEDED_FOR_DEMO: &[(&str, &str)] = &[
    ("containerd", "containerd"),
    ("runc", "runc"),
    ("nft", "nftables"),
    ("docker-registry", "docker-registry"),
    ("skopeo", "skopeo"),
    ("umoci", "umoci"),
    ("busybox", "busybox-static"),
];

/// The tests of `cargo prove` need these in addition.
pub(crate) const NEEDED_FOR_TESTS: &[(&str, &str)] = &[
    ("git", "git"),
    ("ip", "iproute2"),
    ("iptables", "iptables"),
    ("curl", "curl"),
    ("openssl", "openssl"),
    ("buildah", "buildah"),
    ("tcpdump", "tcpdump"),
    ("pebble", "pebble"),
    ("unshare", "util-linux"),
    ("nsenter", "util-linux"),
    ("setpriv", "util-linux"),
    ("mkfs.ext4", "e2fsprogs"),
    ("mkfs.xfs", "xfsprogs"),
    ("xfs_io", "xfsprogs"),
    ("restic", "restic"),
    ("ssh", "openssh-client"),
    ("/usr/lib/openssh/sftp-server", "openssh-sftp-server"),
];

/// A path that exists, or a program in `PATH` or where root's programs are.
pub(crate) fn is_there(needed: &str) -> bool {
    if needed.starts_with('/') {
        return Path::new(needed).exists();
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain(["/usr/sbin", "/sbin"].map(PathBuf::from));
    folders.map(|folder| folder.join(needed)).any(|program| program.is_file())
}
