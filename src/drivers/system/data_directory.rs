//! Names in a node's data directory that more than one driver uses.

/// The directory of persistent volumes.
pub const VOLUMES: &str = "volumes";

/// The directory for an image's `VOLUME`s, in the file system of a container's writable layer.
pub const IMAGE_VOLUMES: &str = "volumes";
