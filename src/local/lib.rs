//! The drivers that the command line needs: image builders and archives, backup files, directory trees, Git, packages, SSH and the terminal.
//!
//! They work on Linux, macOS and Windows. The crates in `src/drivers` have those that only a node needs, and build on these.

pub mod backup_file;
pub mod browser;
pub mod builder;
pub mod checkout;
pub mod docker;
pub mod files;
pub mod git;
pub mod host;
pub mod image;
pub mod metadata;
pub mod package;
pub mod signal;
pub mod ssh;
pub mod store;
pub mod terminal;
pub mod tls;
pub mod tree;
pub mod x25519;
