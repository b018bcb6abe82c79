//! Implements the `mill dev` command.

use clap::Args;

use super::error::CliError;
use super::node::{self, NodeArgs, NodeConfig, RunMode};

/// Run a single-node development cluster in the foreground
///
/// Stores its state in /var/lib/mill-dev, listens only on loopback, and starts its own containerd if the system has
/// none. Ctrl-C stops the daemon and leaves containers running. To remove them, run `mill undeploy` first.
#[derive(Debug, Args)]
pub(crate) struct DevArgs {
    #[command(flatten)]
    node: NodeArgs,
}

impl DevArgs {
    /// Resolves the arguments to the settings on this machine.
    pub(crate) fn resolve(&self) -> Result<NodeConfig, CliError> {
        let env = |name: &str| std::env::var(name).ok();
        let hostname = mill_drivers::host::hostname();
        self.node.resolve(RunMode::Dev, &node::Sources { env: &env, file: None, hostname: &hostname })
    }
}
