//! Works on the command line as a whole: the checks before a command, its dispatch, usage errors, completion and man pages.
//!
//! Code belongs here if it needs the tree of all commands. The arguments of the commands that the `mill` crate runs are here too.

pub(crate) mod changing_commands;
pub(crate) mod complete;
pub(crate) mod dispatch;
pub(crate) mod leading_options;
pub(crate) mod man;
pub(crate) mod node;
pub(crate) mod node_args;
pub(crate) mod node_commands;
pub(crate) mod overview;
pub(crate) mod preview_check;
pub(crate) mod selection;
pub(crate) mod unknown_command;
pub(crate) mod usage_errors;
