//! Changes a project: the one implementation of the commands that both `mill` and `mill compose` have.
//!
//! The front ends read their options, choose the services and print the summary.

pub(crate) mod adoption;
pub(crate) mod changes;
pub(crate) mod choices;
pub(crate) mod containers;
mod data;
pub(crate) mod down;
pub(crate) mod dry_run;
mod exited;
pub(crate) mod identity;
pub(crate) mod known_warnings;
pub(crate) mod links;
pub(crate) mod mounts;
mod reload;
pub(crate) mod rollback;
pub(crate) mod run_state;
mod scaling;
pub(crate) mod server_files;
pub(crate) mod sidecars;
pub(crate) mod stop_hooks;
pub(crate) mod twin;
pub(crate) mod up;
mod up_options;

pub(crate) use self::up_options::{UpOptions, parse_scale};
