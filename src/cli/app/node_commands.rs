//! Defines the commands that work on the machine of a node. The `mill` crate implements them, on Linux only.
//!
//! # Why
//! Their arguments are here so that help, completion and the manual are the same on every system.

use std::path::PathBuf;

use clap::Args;

use super::node_args::NodeArgs;
use crate::commands::doctor::DoctorArgs;

#[derive(Debug)]
pub enum NodeCommand {
    Daemon(Box<DaemonArgs>),
    Dev(Box<DevArgs>),
    Plane(PlaneArgs),
    Halt(Box<DaemonArgs>),
    Clean(CleanArgs),
    Package(PackageArgs),
    /// `mill doctor` without a remote cluster.
    Doctor(DoctorArgs),
}

/// Run the node daemon in the foreground
///
/// systemd normally runs this command. Flags override environment variables, which override the node config file. A
/// node without a cluster waits for `mill init` or `mill join`. SIGTERM stops the daemon and leaves containers running.
#[derive(Debug, Args)]
pub struct DaemonArgs {
    /// Node config file (default: /etc/mill/node.kdl, if present) [env: MILL_NODE_CONFIG]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

    #[command(flatten)]
    pub node: NodeArgs,
}

/// Run a single-node development cluster in the foreground
///
/// Stores its state in /var/lib/mill-dev, listens only on loopback, and starts its own containerd if the system has
/// none. Ctrl-C stops the daemon and leaves containers running. To remove them, run `mill undeploy` first.
#[derive(Debug, Args)]
pub struct DevArgs {
    #[command(flatten)]
    pub node: NodeArgs,
}

/// Run the data plane: ingress, DNS and log collection
///
/// The data plane keeps working while the daemon is down. systemd or the daemon starts it automatically. Flags override
/// environment variables, which override the node config file.
#[derive(Debug, Args)]
pub struct PlaneArgs {
    /// Replace the running data plane without dropping connections, then run in the background
    #[arg(long)]
    pub replace: bool,

    /// Node config file (default: /etc/mill/node.kdl, if present) [env: MILL_NODE_CONFIG]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// Data directory, where container logs are stored [env: MILL_DATA_DIR]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,

    /// Control socket of the data plane (root only) [env: MILL_PLANE_SOCKET]
    #[arg(long, value_name = "PATH")]
    pub plane_socket: Option<String>,

    /// Log level, or levels per module [env: MILL_LOG]
    #[arg(long, value_name = "LEVEL")]
    pub log: Option<String>,

    /// Log format: `text` or `json` [env: MILL_LOG_FORMAT]
    #[arg(long, value_name = "FORMAT")]
    pub log_format: Option<String>,
}

/// Remove Mill's containers, images, mounts and logs from this machine
///
/// Use this to decommission a machine, or when its daemon can no longer start. Stop the daemon and the data plane
/// first: the command fails while either is running. It lists everything to be removed and asks for confirmation.
/// Without a terminal, `--yes` is required. Only Mill's own resources are removed.
///
/// Without `--data`, the node keeps its identity, keys and Raft log, so a restarted daemon runs its services again. The
/// command is safe to interrupt and to repeat.
#[derive(Debug, Default, Args)]
pub struct CleanArgs {
    /// Skip the confirmation prompt
    #[arg(short, long)]
    pub yes: bool,

    /// Also remove the node's identity, keys, Raft log and Mill-managed containerd. The cluster state is lost unless
    /// another node has a copy
    #[arg(long)]
    pub data: bool,

    /// Also stop the Mill-managed containerd and remove its data
    #[arg(long)]
    pub own_containerd: bool,

    /// Data directory (default: /var/lib/mill if it exists, otherwise /var/lib/mill-dev, which `mill dev` uses)
    /// [env: MILL_DATA_DIR]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,

    /// Control socket of the daemon [env: MILL_SOCKET]
    #[arg(long, value_name = "PATH")]
    pub socket: Option<String>,

    /// Control socket of the data plane [env: MILL_PLANE_SOCKET]
    #[arg(long, value_name = "PATH")]
    pub plane_socket: Option<String>,

    /// containerd socket that the node used (default: the system's, if present) [env: MILL_CONTAINERD]
    #[arg(long, value_name = "PATH")]
    pub containerd: Option<String>,

    /// Parent cgroup of the node's containers (default: /mill) [env: MILL_CGROUP_PARENT]
    #[arg(long, value_name = "PATH")]
    pub cgroup_parent: Option<String>,

    /// Node config file (default: /etc/mill/node.kdl, if present) [env: MILL_NODE_CONFIG]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// Print output as JSON
    #[arg(long)]
    pub json: bool,
}

/// Write this program as a deb or rpm package
///
/// The package has the binary, the systemd units, the settings, shell completions and the manual. You need it only to
/// install a node by hand: `mill init USER@HOST` and `mill upgrade` make it themselves.
#[derive(Debug, Args)]
pub struct PackageArgs {
    /// File to write; its name ends in .deb or .rpm
    pub file: PathBuf,

    /// Print the architecture and the required glibc as JSON
    #[arg(long)]
    pub json: bool,
}
