//! Changes a project: the one implementation of the commands that both `mill` and `mill compose` have.
//!
//! A command states its [`intent`]. [`facts`] reads the checkout and the cluster, and [`plan`] makes a value of them.
//! [`review`] shows its findings and asks as [`policy`] says. Then [`apply`] carries it out, or [`dry_run`] prints it.
//! Most other modules each have one subject's facts and findings.

pub(crate) mod apply;
mod changes;
mod choices;
mod commits;
pub(crate) mod containers;
mod data;
pub(crate) mod down;
mod dry_run;
mod exited;
pub(crate) mod facts;
pub(crate) mod finding;
pub(crate) mod follow;
pub(crate) mod forecast;
pub(crate) mod grace;
pub(crate) mod identity;
pub(crate) mod intent;
pub(crate) mod known_warnings;
pub(crate) mod links;
mod mounts;
mod moves;
mod outdated_code;
mod passwords;
pub(crate) mod plan;
pub(crate) mod planner;
pub(crate) mod policy;
pub(crate) mod readiness;
pub(crate) mod rehearsal;
pub(crate) mod report;
pub(crate) mod restart;
pub(crate) mod review;
pub(crate) mod rollback;
pub(crate) mod run_state;
pub(crate) mod server_files;
pub(crate) mod sidecars;
pub(crate) mod stop_hooks;
pub(crate) mod twin;
mod up_options;

pub(crate) use self::up_options::{UpOptions, parse_scale};
