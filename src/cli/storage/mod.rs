//! Gets bytes into the cluster's storage: builds and sends images, and fills, moves and backs up volumes.
//!
//! Code belongs here if it starts such a transfer or shows its progress. `mill-project` decides which ones a deploy needs.

pub(crate) mod image;
pub(crate) mod volumes;
