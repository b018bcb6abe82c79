//! Decides when the tags of services with `auto-update` are checked, and whether the newer images are deployed.
//!
//! # Why
//! - **The images that one check finds are one update.** They were released together, and may not work with another version of
//!   each other. So they are deployed together or not at all.
//! - **A schedule is a maintenance window.** A missed check isn't made up for in the middle of the day.
//! - **An update runs unattended.** Any doubt turns the deploy into a notification.

mod policy;
mod tags;
mod update;

pub use policy::{dependents, set_policies};
pub use tags::{WatchedTag, watched_tags};
pub use update::{Update, UpdateEffect, UpdateRefusal, pending_updates};
