//! Chooses a container's address, name server and ports by its network mode.

use std::net::{IpAddr, Ipv4Addr};

use mill_alloc::{Assignment, Input};
use mill_drivers_network::datapath::{Attachment, Mapping};
use mill_drivers_system::host::resolvers::Resolver;
use mill_model::spec::NetworkMode;
use mill_model::{ContainerName, Incarnation, Timings};
use tokio::time::timeout;
use tracing::warn;

use super::launch::LaunchError;
use super::{Alloc, AllocContext, Msg, sidecar};
use crate::kit::ActorContext;

/// The network of one run of a container.
pub(super) struct ContainerNetwork {
    /// The address at which its ports are reached.
    pub(super) address: IpAddr,
    /// Its name server. `None`: those of the node.
    pub(super) resolver: Option<Resolver>,
    /// The mapping of its ports, if the kernel maps them.
    pub(super) mapping: Option<Mapping>,
    pub(super) attachment: Option<Attachment>,
    /// The container whose network a sidecar joins.
    pub(super) owner: Option<ContainerName>,
}

impl ContainerNetwork {
    pub(super) fn of(
        home: &AllocContext,
        assignment: &Assignment,
        mapping: Option<Mapping>,
        owner: Option<ContainerName>,
    ) -> Result<Self, LaunchError> {
        let options = &assignment.container.options;
        let at = |address: IpAddr, resolver| Self {
            address,
            resolver,
            mapping: None,
            attachment: None,
            owner: None,
        };
        let embedded = || Some(Resolver::embedded(&options.network));
        Ok(match options.network.mode {
            NetworkMode::Mapped | NetworkMode::Host => {
                // Where the kernel doesn't lead to service addresses, the node's name servers are all that there is.
                let resolver =
                    mapping.as_ref().and_then(|_| home.resolvers.in_project(&assignment.workload.project));
                Self { mapping, ..at(home.address, resolver) }
            }
            NetworkMode::Private => {
                let address = assignment.container_address.ok_or(LaunchError::NoAddress)?;
                Self { attachment: Some(Attachment::new(address, options)), ..at(address.into(), embedded()) }
            }
            NetworkMode::Service => {
                let (address, owner) = assignment.container_address.zip(owner).ok_or(LaunchError::NoOwner)?;
                Self { owner: Some(owner), ..at(address.into(), embedded()) }
            }
            NetworkMode::None => at(Ipv4Addr::LOCALHOST.into(), None),
        })
    }
}

impl Alloc {
    /// Has a sidecar restarted when its owner has been.
    pub(super) fn follow_owner(&mut self, ctx: &ActorContext<Self>, incarnation: Incarnation) {
        let assignment = self.life.assignment();
        let Some(owner) = assignment.network_of.clone().filter(|_| !assignment.is_task()) else { return };
        let name = ContainerName { alloc: assignment.alloc.clone(), incarnation };
        let (containers, timings) = (self.home.drivers.containers.clone(), ctx.timings().clone());
        let follow = async move {
            sidecar::until_separated(&*containers, &name, &owner, &timings).await;
            Input::NetworkReplaced { incarnation }
        };
        self.tasks.insert("owner", ctx.spawn_task("owner", follow, Msg::Came));
    }
}

/// Waits until a sidecar's owner runs, and returns its container.
pub(super) async fn until_owner_runs(
    home: &AllocContext,
    assignment: &Assignment,
    timings: &Timings,
) -> Option<ContainerName> {
    let running = sidecar::running(&*home.drivers.containers, assignment.network_of.as_ref()?, timings);
    // The leader stops a service whose owner has ended, but no task.
    if assignment.is_task() {
        timeout(timings.runtime_deadline, running).await.ok()
    } else {
        Some(running.await)
    }
}

/// Waits until the node's kernel and name server know a container in private mode. Its first connections would fail otherwise.
pub(super) async fn until_known(home: &AllocContext, assignment: &Assignment, timings: &Timings) {
    let Some(address) = assignment.container_address else { return };
    let mut known = home.known_addresses.clone();
    if timeout(timings.ask_deadline, known.wait_for(|all| all.contains(&address))).await.is_err() {
        // It starts all the same: if the node can't set up the network, the start tells why.
        warn!(alloc = %assignment.alloc, %address, "the node's tables lack a container's address; its first connections may fail");
    }
}
