//! Builds and writes the tables that a node's kernel needs.

use std::collections::BTreeSet;
use std::net::SocketAddrV4;

use mill_control::rotation::Rotation;
use mill_control::{dns, isolation, networks, services};
use mill_drivers::node_drivers::Drivers;
use mill_drivers_network::datapath::DatapathError;
use mill_drivers_system::error_chain;
use mill_fsm::Cluster;
use mill_model::NodeId;
use mill_model::container_network::NetworkTable;
use mill_model::isolation::IsolationTable;
use mill_model::ports::ServiceTable;
use tracing::{info, warn};

#[derive(Debug, PartialEq)]
pub(super) struct KernelTables {
    pub(super) services: ServiceTable,
    pub(super) isolation: IsolationTable,
    network: Option<NetworkTable>,
}

impl KernelTables {
    pub(super) fn new(
        cluster: &Cluster,
        rotation: &Rotation,
        node: NodeId,
        name_server: Option<SocketAddrV4>,
    ) -> Self {
        let mut services = services::table(cluster, rotation);
        services.extend(dns::entries(cluster, name_server));
        let network = networks::table(cluster, node, name_server.map(|address| address.port()));
        Self { services, isolation: isolation::table(cluster, node), network }
    }

    /// Writes the tables, and then closes the connections to `lost` replicas.
    pub(super) async fn write(
        &self,
        drivers: &Drivers,
        lost: &BTreeSet<SocketAddrV4>,
    ) -> Result<(), DatapathError> {
        if let Err(error) = drivers.containers.follow_resolvers().await {
            warn!(%error, "failed to update the containers' name servers; retrying");
        }
        let datapath = &*drivers.datapath;
        // Containers in mapped mode don't depend on it, and the start of each other one reports the error.
        if let Some(network) = &self.network
            && let Err(error) = datapath.set_network(network).await
        {
            warn!(error = error_chain(&error), "the container network can't be set up; retrying");
        }
        // A new replica is closed before connections are led to it.
        let isolated = datapath.isolate(&self.isolation).await;
        let served = isolated.and(datapath.serve(&self.services).await);
        disconnect(drivers, lost).await;
        served
    }
}

async fn disconnect(drivers: &Drivers, lost: &BTreeSet<SocketAddrV4>) {
    if lost.is_empty() {
        return;
    }
    let of_node = drivers.sockets.disconnect(lost).await.map_err(|error| error_chain(&error));
    let of_containers = drivers.datapath.disconnect(lost).await.map_err(|error| error_chain(&error));
    match (of_node, of_containers) {
        (Ok(first), Ok(second)) => {
            info!(?lost, connections = first + second, "closed connections to lost replicas");
        }
        (Err(error), _) | (_, Err(error)) => warn!(?lost, error, "connections to lost replicas may hang"),
    }
}
