//! Selects the containerd that a node uses.

use std::path::PathBuf;
use std::sync::Arc;

use mill_cli::CliError;
use mill_drivers_runtime::containers::managed_containerd::{ManagedContainerd, OwnConfig, OwnError};
use mill_drivers_system::error_chain;
use mill_model::Timings;

use super::{failed, state_dir};
use crate::settings::{Containerd, NodeConfig};

/// Socket of containerd, and the means to keep it running if it is Mill's own.
pub(super) struct ContainerdSetup {
    pub(super) socket: PathBuf,
    pub(super) own: Option<OwnConfig>,
    /// It, if it was started just now.
    pub(super) started: Option<ManagedContainerd>,
}

/// Finds containerd, or starts one.
pub(super) async fn find(config: &NodeConfig, timings: &Arc<Timings>) -> Result<ContainerdSetup, CliError> {
    match &config.containerd {
        Containerd::Socket(socket) if socket.exists() => {
            Ok(ContainerdSetup { socket: socket.clone(), own: None, started: None })
        }
        Containerd::Socket(socket) => Err(failed("containerd can't be used")
            .because(format!("{} doesn't exist", socket.display()))
            .hint("`systemctl start containerd`, or `--containerd own`")),
        Containerd::Auto(socket) if socket.exists() => {
            Ok(ContainerdSetup { socket: socket.clone(), own: None, started: None })
        }
        Containerd::Own | Containerd::Auto(_) => own(config, timings).await,
    }
}

async fn own(config: &NodeConfig, timings: &Arc<Timings>) -> Result<ContainerdSetup, CliError> {
    let own =
        OwnConfig { root: config.data_dir.join("containerd"), state: state_dir(config).join("containerd") };
    let running = ManagedContainerd::ensure(&own, Arc::clone(timings)).await.map_err(|error| {
        let hint = match &error {
            OwnError::Foreign { pid, .. } => format!(
                "remove that containerd and its data with `mill clean --own-containerd --data-dir DIR`, \
                 using its data directory; if it is empty, `kill {pid}` is enough"
            ),
            _ => "`mill doctor` says what is missing; `apt-get install containerd runc` installs both"
                .to_owned(),
        };
        failed("containerd can't be started").because(error_chain(&error)).hint(hint)
    })?;
    let socket = running.socket().to_owned();
    Ok(ContainerdSetup { socket, own: Some(own), started: running.was_started().then_some(running) })
}
