//! Changes a project: the one implementation of the commands that both `mill` and `mill compose` have.
//!
//! [`planner`] reads the files, and has `mill-project` make a plan. [`review`] shows its findings and asks its question. Then
//! [`apply`] carries it out, or [`dry_run`] prints it. [`follow`] shows the deploy's progress, and [`report`] its result.
//!
//! Code belongs here if it asks, prints or changes something. Code that only reads and decides belongs in `mill-project`.

pub(crate) mod adoption;
pub(crate) mod apply;
mod changes;
pub(crate) mod down;
pub(crate) mod dry_run;
pub(crate) mod follow;
pub(crate) mod grace;
pub(crate) mod identity;
mod initial_data;
pub(crate) mod known_warnings;
mod move_data;
mod outdated_code;
pub(crate) mod planner;
pub(crate) mod readiness;
pub(crate) mod rehearsal;
pub(crate) mod report;
pub(crate) mod restart;
pub(crate) mod review;
pub(crate) mod rollback;
pub(crate) mod run_state;
pub(crate) mod stop_hooks;
mod up_options;

pub(crate) use self::up_options::{BuildArgs, PullOption, UpOptions, parse_scale};
