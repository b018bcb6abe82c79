//! Works on the machines of a cluster: creates the cluster, and sets machines up, upgrades and reboots them over SSH.
//!
//! Code belongs here if it concerns a machine rather than a project.
//!
//! # Why
//! - **These commands run the machine's own `mill` with `--json`.** That interface is stable, so it works with older nodes too.
//! - **They keep no record of their progress.** Each step first looks at the machine or the cluster, so a command can be
//!   repeated after any interruption.

pub(crate) mod cloud_provider;
pub(crate) mod drbd_package;
pub(crate) mod facts;
mod firewall;
pub(crate) mod init;
pub(crate) mod install;
pub(crate) mod login;
pub(crate) mod machine;
pub(crate) mod membership;
pub(crate) mod protection;
pub(crate) mod public_address;
mod remote_mill;
pub(crate) mod selection;
pub(crate) mod setup;
pub(crate) mod wait;

pub use self::install::set_release_url;
pub(crate) use self::remote_mill::RemoteMill;
pub(crate) use self::selection::SshArgs;
pub(crate) use self::setup::SetupArgs;

pub(crate) fn join_names<T: ToString>(names: impl IntoIterator<Item = T>, separator: &str) -> String {
    names.into_iter().map(|name| name.to_string()).collect::<Vec<_>>().join(separator)
}
