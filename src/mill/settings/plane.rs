//! Resolves the settings of `mill plane`, which are a few of the daemon's.

use std::path::{Path, PathBuf};

use super::machine::settings_file;
use super::{Log, NodeConfig, RunMode, Sources};
use mill_cli::{CliError, NodeArgs, PlaneArgs};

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

impl PlaneConfig {
    /// Resolves the arguments to the settings on this machine, as for the daemon.
    pub(crate) fn resolve(args: &PlaneArgs) -> Result<Self, CliError> {
        let env = |name: &str| std::env::var(name).ok();
        // A daemon that starts a plane says where it lives: then no file has a say.
        let file = match (&args.data_dir, &args.plane_socket) {
            (Some(_), Some(_)) => None,
            _ => settings_file(args.config.as_ref(), &env)?,
        };
        Self::resolve_with(args, &env, file.as_ref().map(|(text, path)| (text.as_str(), path.as_path())))
    }

    fn resolve_with(
        args: &PlaneArgs,
        env: &dyn Fn(&str) -> Option<String>,
        file: Option<(&str, &Path)>,
    ) -> Result<Self, CliError> {
        let node = NodeArgs {
            // A plane has no name; this one is never seen.
            name: Some("plane".into()),
            data_dir: args.data_dir.clone(),
            plane_socket: args.plane_socket.clone(),
            log: args.log.clone(),
            log_format: args.log_format.clone(),
            ..NodeArgs::default()
        };
        let config = NodeConfig::resolve(&node, RunMode::Plane, &Sources { env, file, hostname: "plane" })?;
        let config = config.resolved();
        Ok(Self {
            data_dir: config.data_dir,
            socket: config.plane_socket,
            log: config.log,
            replaces: args.replace,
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
        let config =
            PlaneConfig::resolve_with(&args, &env, Some((file, Path::new("/etc/mill/node.kdl")))).unwrap();
        assert_eq!((config.data_dir, config.socket), ("/data".into(), "/p".into()));
        assert_eq!(config.log.filter, "debug");
    }
}
