//! Describes the process that runs a command: its working directory, its variables and its user.

use std::collections::BTreeMap;
use std::path::PathBuf;

use mill_local::builder::CHOICE;
use mill_project::images::local::ImageStores;

/// The daemon's control socket: where the CLI of this machine's root finds it.
pub const SOCKET: &str = "/run/mill/mill.sock";

/// The daemon's settings.
pub const CONFIG_FILE: &str = "/etc/mill/node.kdl";

/// The inputs of a command besides its arguments. Tests build one for each client that they simulate.
#[derive(Debug, Clone)]
pub struct Shell {
    pub directory: PathBuf,
    /// Variables whose name or value isn't UTF-8 are left out.
    pub variables: BTreeMap<String, String>,
    pub is_root: bool,
    /// The path at which a daemon on this machine would listen.
    pub node_socket: PathBuf,
}

impl Shell {
    pub fn of_process() -> Self {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Self {
            directory: std::env::current_dir().unwrap_or_else(|_| PathBuf::from("/")),
            variables: variables.collect(),
            is_root: mill_local::host::is_root(),
            node_socket: PathBuf::from(SOCKET),
        }
    }

    pub(crate) fn image_stores(&self) -> ImageStores {
        ImageStores { path: self.variable("PATH"), builder: self.variable(CHOICE) }
    }

    /// Returns the value of a variable, unless it is empty. Windows ignores the case of names.
    pub(crate) fn variable(&self, name: &str) -> Option<String> {
        let is_meant = |other: &str| other == name || cfg!(windows) && other.eq_ignore_ascii_case(name);
        let (_, value) = self.variables.iter().find(|(other, _)| is_meant(other))?;
        (!value.is_empty()).then(|| value.clone())
    }
}
