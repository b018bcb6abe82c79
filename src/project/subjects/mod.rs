//! Has one module for each subject of a plan, with the facts that it reads and the findings that follow from them.

pub(crate) mod choices;
pub(crate) mod commits;
pub mod containers;
pub mod data;
pub mod exited;
pub mod forecast;
pub mod identity;
pub mod links;
pub mod mounts;
pub mod moves;
pub(crate) mod passwords;
pub mod server_files;
pub mod sidecars;
pub mod twin;
