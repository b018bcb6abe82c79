//! Decides which images a deploy has to build or upload. The caller builds and sends them.

pub mod builds;
pub mod files;
pub mod local;
pub mod order;
mod origin;
