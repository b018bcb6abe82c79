//! Implements the `mill plane` command.

use std::path::{Path, PathBuf};

use clap::Args;

use super::daemon;
use super::error::CliError;
use super::node::{self, Log, NodeArgs, RunMode};

/// Run the data plane: ingress, DNS and log collection
///
/// The data plane keeps working while the daemon is down. systemd or the daemon starts it automatically. Flags override
/// environment variables, which override the node config file.
#[derive(Debug, Args)]
pub(crate) struct PlaneArgs {
    /// Replace the running data plane without dropping connections, then run in the background
    #[arg(long)]
    replace: bool,

    /// Node config file (default: /etc/mill/node.kdl, if present) [env: MILL_NODE_CONFIG]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,

    /// Data directory, where container logs are stored [env: MILL_DATA_DIR]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,

    /// Control socket of the data plane (root only) [env: MILL_PLANE_SOCKET]
    #[arg(long, value_name = "PATH")]
    plane_socket: Option<String>,

    /// Log level, or levels per module [env: MILL_LOG]
    #[arg(long, value_name = "LEVEL")]
    log: Option<String>,

    /// Log format: `text` or `json` [env: MILL_LOG_FORMAT]
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<String>,
}

/// Settings of a plane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PlaneConfig {
    pub(crate) data_dir: PathBuf,
    /// Its control socket.
    pub(crate) socket: PathBuf,
    /// Level and format of the log.
    pub(crate) log: Log,
    /// True if it takes the place of the running one.
    pub(crate) replaces: bool,
}

impl PlaneArgs {
    /// Resolves the arguments to the settings on this machine, as for the daemon.
    pub(crate) fn resolve(&self) -> Result<PlaneConfig, CliError> {
        let env = |name: &str| std::env::var(name).ok();
        // A daemon that starts a plane says where it lives: then no file has a say.
        let file = match (&self.data_dir, &self.plane_socket) {
            (Some(_), Some(_)) => None,
            _ => daemon::settings_file(self.config.as_ref(), &env)?,
        };
        self.resolve_with(&env, file.as_ref().map(|(text, path)| (text.as_str(), path.as_path())))
    }

    fn resolve_with(
        &self,
        env: &dyn Fn(&str) -> Option<String>,
        file: Option<(&str, &Path)>,
    ) -> Result<PlaneConfig, CliError> {
        let node = NodeArgs {
            // A plane has no name; this one is never seen.
            name: Some("plane".into()),
            data_dir: self.data_dir.clone(),
            plane_socket: self.plane_socket.clone(),
            log: self.log.clone(),
            log_format: self.log_format.clone(),
            ..NodeArgs::default()
        };
        let config = node.resolve(RunMode::Plane, &node::Sources { env, file, hostname: "plane" })?;
        let config = config.resolved();
        Ok(PlaneConfig {
            data_dir: config.data_dir,
            socket: config.plane_socket,
            log: config.log,
            replaces: self.replace,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_planes_settings_are_the_daemons_and_no_others_disturb_it() {
        let env = |name: &str| match name {
            "MILL_DATA_DIR" => Some("/data".to_owned()),
            "MILL_LISTEN" => Some("nonsense that is the daemon's".to_owned()),
            _ => None,
        };
        let args = PlaneArgs {
            replace: false,
            config: None,
            data_dir: None,
            plane_socket: Some("/p".into()),
            log: None,
            log_format: None,
        };
        let file = "listen \"nonsense too\"\nlog \"debug\"\ndata-dir \"/file\"\nplane-socket \"/file\"";
        let config = args.resolve_with(&env, Some((file, Path::new("/etc/mill/node.kdl")))).unwrap();
        assert_eq!((config.data_dir, config.socket), ("/data".into(), "/p".into()));
        assert_eq!(config.log.filter, "debug");
    }
}
