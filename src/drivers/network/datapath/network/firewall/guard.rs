//! Restores Mill's nftables table without the daemon.
//!
//! # Why
//! The table keeps the node from routing for its neighbours. A reload of the firewall removes it, but leaves forwarding on.

use std::path::{Path, PathBuf};
use std::{fs, io};

use mill_drivers_system::files;

use super::{SCRIPT, nftables};
use crate::datapath::network::events::Events;

#[derive(Debug)]
pub struct TableGuard {
    script: PathBuf,
    events: Events,
}

impl TableGuard {
    /// `state` is the directory that the daemon's datapath has.
    ///
    /// # Errors
    /// The kernel doesn't report changes of the rules to this process.
    pub fn new(state: &Path) -> io::Result<Self> {
        Ok(Self { script: state.join(SCRIPT), events: Events::subscribe()? })
    }

    /// Waits until the firewall's rules have changed.
    ///
    /// # Errors
    /// The kernel's reports can't be read.
    pub async fn changed(&self) -> io::Result<()> {
        while !self.events.next().await? {}
        Ok(())
    }

    /// Returns true if the table was missing.
    ///
    /// # Errors
    /// `nft` fails.
    pub async fn restore(&self) -> io::Result<bool> {
        let path = self.script.clone();
        let restore = move || {
            if !path.exists() || nftables::list().is_some() {
                return Ok(false);
            }
            // A node that leaves removes the script before the table, so it must be read after the check.
            match fs::read_to_string(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
                script => nftables::apply(&script?).map(|()| true).map_err(io::Error::other),
            }
        };
        files::off_thread(restore).await?
    }
}
