//! Resolves the cluster, the environment and the project of a command, once, before it runs.
//!
//! # Why
//! Every part of a command that reads the Compose file or asks a cluster must make the same choice. No part reads it from
//! the process, so a test can run the commands of several clients at once.

use std::path::PathBuf;

use mill_api::Api;
use mill_compose::{EnvironmentRequest, Environments};
use mill_model::ProjectName;

use super::shell::Shell;
use crate::connection::{Connection, ConnectionArgs};
use crate::error::CliError;

#[derive(Debug)]
pub(crate) struct Invocation {
    shell: Shell,
    connection: ConnectionArgs,
    selection: Selection,
}

impl Invocation {
    pub(crate) const fn new(shell: Shell, connection: ConnectionArgs, selection: Selection) -> Self {
        Self { shell, connection, selection }
    }

    pub(crate) const fn shell(&self) -> &Shell {
        &self.shell
    }

    pub(crate) fn connection(&self) -> Connection<'_> {
        let pinned = self.selection.environments.context.as_ref();
        Connection { args: &self.connection, shell: &self.shell, pinned }
    }

    pub(crate) fn api(&self) -> Result<Api, CliError> {
        self.connection().api()
    }

    /// Returns the environment that `--env` names.
    pub(crate) const fn environment(&self) -> Option<&EnvironmentRequest> {
        self.selection.environment.as_ref()
    }

    pub(crate) const fn environments(&self) -> &Environments {
        &self.selection.environments
    }

    /// Returns the project that `--project` or `--env` selects. `option` is the value of `--project`.
    pub(crate) fn project<'a>(&'a self, option: Option<&'a ProjectName>) -> Option<&'a ProjectName> {
        option.or(self.selection.project.as_ref())
    }

    /// Returns true if the working directory has a config file, which takes precedence over a Compose file.
    pub(crate) fn has_config_file(&self) -> bool {
        self.path(FILE).exists()
    }

    /// Resolves a path from the command line.
    pub(crate) fn path(&self, path: impl AsRef<std::path::Path>) -> PathBuf {
        self.shell.directory.join(path)
    }
}

#[cfg(test)]
impl Invocation {
    /// Returns the invocation of a command without options, in a shell without variables.
    pub(crate) fn in_directory(directory: &std::path::Path) -> Self {
        let shell = Shell {
            directory: directory.to_owned(),
            variables: [].into(),
            is_root: false,
            node_socket: directory.join("mill.sock"),
        };
        Self::new(shell, ConnectionArgs::default(), Selection::default())
    }
}

#[derive(Debug, Default, Clone)]
pub(crate) struct Selection {
    pub(crate) environment: Option<EnvironmentRequest>,
    /// The project of that environment.
    pub(crate) project: Option<ProjectName>,
    pub(crate) environments: Environments,
}

/// Default name of a config file.
pub(crate) const FILE: &str = "mill.kdl";
