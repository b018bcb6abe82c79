//! The real drivers for volumes: directories, ext4 images on loop devices, device-mapper snapshots, DRBD, NFS and the clouds' APIs.
//!
//! # Main types
//! - [`LocalVolumes`] keeps the persistent volumes in one directory, each with its stamp and its copies beside it.
//! - [`LoopScratch`] makes the ephemeral volumes of allocs.
//! - [`HttpCloud`] creates and attaches block volumes at Hetzner and DigitalOcean.
//!
//! # Left out
//! The traits and their fakes are in `mill-drivers-storage`. No actor depends on this crate, so a change here rebuilds only the
//! backup store and the binary. `mill-volume` decides when data moves or is removed.

mod block;
mod cloud;
mod copies;
mod device_snapshot;
mod directory;
mod disk;
mod foreign;
mod image;
mod image_file;
mod inspect;
mod loopback;
mod mapped_image;
mod mirror;
mod nfs;
mod persistent;
mod programs;
mod replaced;
mod stamp;
#[cfg(test)]
mod tests;

pub use block::has_large_sectors;
pub use cloud::HttpCloud;
pub use loopback::LoopScratch;
pub use mapped_image::is_snapshot_intact;
pub use mirror::{MirrorObstacle, check_mirror_support};
pub use persistent::LocalVolumes;
