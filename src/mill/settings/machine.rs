//! Reads the settings of a daemon from this machine: its environment, its file and its host name.

use std::path::PathBuf;

use mill_cli::{CONFIG_FILE, CliError, DaemonArgs, DevArgs, read_text};
use mill_drivers_system::host::hostname;

use super::{NodeConfig, RunMode, Sources};

impl NodeConfig {
    pub(crate) fn of_daemon(args: &DaemonArgs) -> Result<Self, CliError> {
        let env = |name: &str| std::env::var(name).ok();
        let file = settings_file(args.config.as_ref(), &env)?;
        let file = file.as_ref().map(|(text, path)| (text.as_str(), path.as_path()));
        Self::resolve(&args.node, RunMode::Daemon, &Sources { env: &env, file, hostname: &hostname() })
    }

    pub(crate) fn of_dev(args: &DevArgs) -> Result<Self, CliError> {
        let env = |name: &str| std::env::var(name).ok();
        Self::resolve(&args.node, RunMode::Dev, &Sources { env: &env, file: None, hostname: &hostname() })
    }
}

/// The settings file and where it is: the one that was asked for, or the usual one if it is there.
pub(super) fn settings_file(
    asked: Option<&PathBuf>,
    env: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<(String, PathBuf)>, CliError> {
    let asked = asked.cloned().or_else(|| env("MILL_NODE_CONFIG").map(PathBuf::from));
    let path = asked.clone().unwrap_or_else(|| CONFIG_FILE.into());
    match read_text(&path) {
        Ok(text) => Ok(Some((text, path))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound && asked.is_none() => Ok(None),
        Err(error) => Err(CliError::usage(format!("{} can't be read", path.display()))
            .source(&error)
            .hint("check the path given to `--config FILE`; the default, /etc/mill/node.kdl, is optional")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mill_cli::NodeArgs;

    #[test]
    fn a_settings_file_that_was_asked_for_must_be_there() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node.kdl");
        let args = DaemonArgs { config: Some(path.clone()), node: NodeArgs::default() };
        let error = NodeConfig::of_daemon(&args).unwrap_err();
        assert!(error.message.contains("can't be read") && error.hint.is_some());
        std::fs::write(&path, "\u{feff}name \"from-the-file\"\r\n").unwrap();
        assert_eq!(NodeConfig::of_daemon(&args).unwrap().name.as_str(), "from-the-file");
    }
}
