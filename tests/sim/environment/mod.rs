//! Simulates the parts outside of the daemon that continue without it: containers and their programs, records on the
//! disk, and the user.

pub(crate) mod database;
mod docker_lifecycle;
pub(crate) mod drbd;
mod keeper;
pub(crate) mod placement;
pub(crate) mod program;
pub(crate) mod records;
pub(crate) mod runtime;
pub(crate) mod shop;
mod spawner;
pub(crate) mod storage;
pub(crate) mod user;

pub(crate) use program::Kind;
pub(crate) use records::{FakeRecord, Space};
pub(crate) use runtime::{Container, Name, Runtime, State};
