//! Checks whether containers can run in private mode.

use mill_api::doctor::{Check, Finding};

use super::findings::version_in;
use super::host::{Host, said_by};

/// The first in which every socket program can ask for its network namespace.
const KERNEL_MIN: (u64, u64) = (5, 15);

const USE_MAPPED_MODE: &str = "write `x-mill: {network: mapped}` in Compose files";

/// The parts of a machine that only private mode needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PrivateMode {
    pub(super) has_nft: bool,
}

pub(super) async fn look() -> PrivateMode {
    PrivateMode { has_nft: said_by("nft", &["--version"]).await.is_some() }
}

pub(super) fn judge(host: &Host) -> Finding {
    let warn = |what: &str, fix: &str| {
        Finding::warn(Check::PrivateMode, what, format!("{fix}, or {USE_MAPPED_MODE}"))
    };
    if version_in(&host.kernel).is_some_and(|version| version < KERNEL_MIN) {
        warn("the kernel is too old", "upgrade to Linux 5.15 or later")
    } else if !host.mapping.is_kernel() {
        warn("it needs the BPF programs of mapped ports", "fix that check")
    } else if !host.private_mode.has_nft {
        warn("`nft` isn't installed", "`apt-get install nftables`")
    } else {
        Finding::ok(Check::PrivateMode, "available")
    }
}

#[cfg(test)]
mod tests {
    use super::super::findings::tests::well;
    use super::*;

    #[test]
    fn each_missing_part_is_named() {
        for (host, wanted) in [
            (well(), "available"),
            (Host { kernel: "5.10.0-28-amd64".into(), ..well() }, "too old"),
            (Host { private_mode: PrivateMode { has_nft: false }, ..well() }, "`nft`"),
        ] {
            assert!(judge(&host).what.contains(wanted), "{wanted}");
        }
    }
}
