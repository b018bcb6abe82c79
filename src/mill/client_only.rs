//! Refuses the commands of a node on macOS and Windows.

use mill_cli::{CliError, Exit, NodeCommand};

pub(crate) fn run(_: &NodeCommand) -> Result<Exit, CliError> {
    Err(CliError::usage("this command runs only on Linux")
        .because("it must run on a node, and on this system Mill is only a client")
        .hint("run it on a Linux server or virtual machine, and connect with `mill login https://HOST:4400`"))
}

/// Only a node starts processes for the backup store.
pub(crate) const fn serve_store() -> Option<Exit> {
    None
}
