//! Checks whether this node can hold mirrored volumes.

use std::path::Path;

use mill_api::doctor::{Check, Finding};
use mill_drivers_volumes::{MirrorObstacle, check_mirror_support};
use mill_model::mesh;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mirrors {
    Available,
    /// The data plane carries the mesh, and therefore each write.
    InUserspace,
    Unavailable(MirrorObstacle),
}

pub(super) fn look() -> Mirrors {
    let is_tunnel = Path::new("/sys/class/net").join(mesh::INTERFACE).join("tun_flags").exists();
    match check_mirror_support() {
        Ok(()) if is_tunnel => Mirrors::InUserspace,
        Ok(()) => Mirrors::Available,
        Err(obstacle) => Mirrors::Unavailable(obstacle),
    }
}

/// A node without mirrors is no warning: most projects have none, and a deploy that needs one is refused.
pub(super) fn judge(mirrors: Mirrors) -> Finding {
    let unavailable = |cause: &str| Finding::ok(Check::Mirrors, format!("unavailable: {cause}"));
    match mirrors {
        Mirrors::Available => Finding::ok(Check::Mirrors, "available"),
        Mirrors::InUserspace => Finding::warn(
            Check::Mirrors,
            "the kernel has no WireGuard, so writes to a mirror are slower, and wait while the data plane restarts",
            "use a kernel with the module `wireguard`",
        ),
        Mirrors::Unavailable(MirrorObstacle::NoDrbd) => unavailable(
            "`modprobe drbd` finds no DRBD 8.4; remove DRBD 9 if you have it, boot Debian's own kernel, or on Ubuntu install `linux-image-extra-virtual`",
        ),
        Mirrors::Unavailable(MirrorObstacle::NoDeviceMapper) => {
            unavailable("they need device-mapper (`modprobe dm-delay`), and this check needs root")
        }
        Mirrors::Unavailable(MirrorObstacle::PanicOnWarn) => {
            unavailable("a failover can log a kernel warning, so they need `sysctl kernel.panic_on_warn=0`")
        }
    }
}
