//! The real drivers for volumes.

mod block;
mod cloud;
mod copies;
mod device_snapshot;
mod directory;
mod disk;
mod image;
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
