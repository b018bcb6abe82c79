//! The storage of a node as the actors see it: the traits and fakes for volumes, and the code that copies their files.
//!
//! # Main types
//! - [`volumes::Volumes`] and [`volumes::EphemeralVolumes`] are a node's volumes. [`cloud::Cloud`] is a provider's API for block volumes.
//! - [`tree::sync`] keeps a copy of a directory up to date in passes. Moves, standby copies and backups use it.
//! - [`store::Stores`] runs requests on the backup store.
//! - [`disk::Disk`] holds the files of the Raft log, and its fake can lose power.
//!
//! # Left out
//! The real drivers are in `mill-drivers-volumes` and `mill-store`. Only the binary depends on those, so a change there compiles no
//! actor. `mill-volume` decides what happens to a volume.

pub mod cloud;
pub mod disk;
pub mod store;
pub mod tree;
pub mod volumes;
