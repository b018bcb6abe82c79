//! Runs the changes of the container network and of the firewall on threads that may block.

use std::convert::Infallible;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use mill_drivers_system::{error_chain, files};
use mill_model::ContainerName;
use mill_model::container_network::NetworkTable;
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use super::changes::system;
use super::{DatapathState, KernelDatapath};
use crate::datapath::network::NodeNetwork;
use crate::datapath::network::events::Events;
use crate::datapath::network::firewall::Firewall;
use crate::datapath::{Attachment, Datapath as _, DatapathError, NetworkError};

impl KernelDatapath {
    pub(super) async fn write_network(&self, table: NetworkTable) -> Result<(), DatapathError> {
        if !self.knows_namespaces() {
            return Err(NetworkError::Unsupported.into());
        }
        let node = self.address().ok_or(DatapathError::NotSettled)?;
        let written = self.off_thread(move |shared| shared.network().set_table(table, node)).await;
        self.shared.has_network.send_replace(true);
        written
    }

    pub(super) async fn attach_namespace(
        &self,
        name: ContainerName,
        pid: u32,
        attachment: Option<Attachment>,
    ) -> Result<(), DatapathError> {
        let Some(attachment) = attachment else {
            // The programs must know the node's namespace, or they would treat this one's sockets as the node's.
            if self.knows_namespaces() {
                self.off_thread(DatapathState::ground).await?;
            }
            return Ok(());
        };
        if !self.knows_namespaces() {
            return Err(NetworkError::Unsupported.into());
        }
        let attach = move |shared: &DatapathState| {
            shared.ground()?;
            shared.network().attach(name, pid, &attachment)
        };
        self.off_thread(attach).await?;
        self.ensure_firewall(false).await
    }

    /// Repairs the network after each change of the node's interfaces or rules, and at this interval.
    pub(super) async fn keep_network(&self, every: Duration) -> Result<Infallible, DatapathError> {
        self.shared
            .has_network
            .subscribe()
            .wait_for(|has| *has)
            .await
            .map_err(|_| DatapathError::Interrupted)?;
        let events = Events::subscribe().map_err(system("netlink"))?;
        let mut due = Instant::now();
        let mut last_error = None;
        loop {
            let must_check = match timeout_at(due, events.next()).await {
                Ok(have_rules_changed) => {
                    self.shared.network_changes.send_replace(());
                    have_rules_changed.map_err(system("netlink"))?
                }
                Err(_) => true,
            };
            // Events that never stop must not put off the check.
            let must_check = must_check || Instant::now() >= due;
            if must_check {
                due = Instant::now() + every;
            }
            let interfaces = self.off_thread(|shared| shared.network().reconcile()).await;
            let error =
                interfaces.and(self.ensure_firewall(must_check).await).err().map(|error| error_chain(&error));
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                warn!(error, "the container network can't be repaired; retrying");
            }
            last_error = error;
        }
    }

    async fn ensure_firewall(&self, must_check: bool) -> Result<(), DatapathError> {
        let shared = Arc::clone(&self.shared);
        let ensure = move || {
            let mut firewall = shared.firewall();
            let spec = shared.network().firewall();
            spec.map_or(Ok(()), |spec| firewall.ensure(&spec, must_check))
        };
        Ok(files::off_thread(ensure).await.map_err(|_| DatapathError::Interrupted)??)
    }
}

impl DatapathState {
    /// The firewall stays locked, so that no repair writes its rules again.
    pub(super) fn remove_network(&self) -> Result<(), DatapathError> {
        let mut firewall = self.firewall();
        firewall.clean()?;
        self.network().clean()
    }

    pub(super) fn network(&self) -> MutexGuard<'_, NodeNetwork> {
        self.network.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn firewall(&self) -> MutexGuard<'_, Firewall> {
        self.firewall.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
