//! Chooses a container's address, name server and ports by its network mode.

use std::net::{IpAddr, Ipv4Addr};

use mill_alloc::Assignment;
use mill_drivers::datapath::{Attachment, Datapath as _, Mapping};
use mill_drivers::host::resolvers::Resolver;
use mill_drivers::node_drivers::Drivers;
use mill_model::Timings;
use mill_model::spec::NetworkMode;
use tokio::time::timeout;
use tracing::warn;

use super::AllocContext;
use super::launch::LaunchError;

/// The network of one run of a container.
pub(super) struct ContainerNetwork {
    /// The address at which its ports are reached.
    pub(super) address: IpAddr,
    /// Its name server. `None`: those of the node.
    pub(super) resolver: Option<Resolver>,
    /// The mapping of its ports, if the kernel maps them.
    pub(super) mapping: Option<Mapping>,
    pub(super) attachment: Option<Attachment>,
}

impl ContainerNetwork {
    pub(super) fn of<D: Drivers>(
        home: &AllocContext<D>,
        assignment: &Assignment,
        mapping: Option<Mapping>,
    ) -> Result<Self, LaunchError> {
        let options = &assignment.container.options;
        Ok(match options.network.mode {
            NetworkMode::Mapped => {
                // Where the kernel doesn't lead to service addresses, the node's name servers are all that there is.
                let resolver =
                    mapping.as_ref().and_then(|_| home.resolvers.in_project(&assignment.workload.project));
                Self { address: home.address, resolver, mapping, attachment: None }
            }
            NetworkMode::Host => {
                let resolver = home
                    .resolvers
                    .in_project(&assignment.workload.project)
                    .filter(|_| home.drivers.datapath().mode().is_kernel());
                Self { address: home.address, resolver, mapping: None, attachment: None }
            }
            NetworkMode::Private => {
                let address = assignment.container_address.ok_or(LaunchError::NoAddress)?;
                Self {
                    address: address.into(),
                    resolver: Some(Resolver::embedded(&options.network)),
                    mapping: None,
                    attachment: Some(Attachment::new(address, options)),
                }
            }
            NetworkMode::None => {
                Self { address: Ipv4Addr::LOCALHOST.into(), resolver: None, mapping: None, attachment: None }
            }
        })
    }
}

/// Waits until the node's kernel and name server know a container in private mode. Its first connections would fail otherwise.
pub(super) async fn until_known<D>(home: &AllocContext<D>, assignment: &Assignment, timings: &Timings) {
    let Some(address) = assignment.container_address else { return };
    let mut known = home.known_addresses.clone();
    if timeout(timings.ask_deadline, known.wait_for(|all| all.contains(&address))).await.is_err() {
        // It starts all the same: if the node can't set up the network, the start tells why.
        warn!(alloc = %assignment.alloc, %address, "the node's tables lack a container's address; its first connections may fail");
    }
}
