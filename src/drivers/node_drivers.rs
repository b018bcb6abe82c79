//! Groups the drivers of a node. Production and tests start the same actors with different drivers.
//!
//! # Why
//!
//! The drivers are trait objects. With type parameters, every actor would be compiled again in the binary and in each test
//! program. A call costs one allocation, which is small beside the I/O that follows.

use std::sync::Arc;

use mill_drivers_network::acme::Acme;
use mill_drivers_network::datapath::Datapath;
use mill_drivers_network::dns_provider::DnsRecords;
use mill_drivers_network::mesh::Mesh;
use mill_drivers_network::net::Net;
use mill_drivers_network::probes::Probes;
use mill_drivers_pki::seal::Seal;
use mill_drivers_runtime::cdi::Devices;
use mill_drivers_runtime::containers::Containers;
use mill_drivers_runtime::images::Images;
use mill_drivers_runtime::records::Records;
use mill_drivers_storage::cloud::Cloud;
use mill_drivers_storage::disk::Disk;
use mill_drivers_storage::store::Stores;
use mill_drivers_storage::volumes::{EphemeralVolumes, Volumes};
use mill_drivers_system::clock::Clock;
use mill_drivers_system::launcher::Launcher;
use mill_drivers_system::random::Random;
use mill_drivers_system::sockets::Sockets;
use mill_drivers_telemetry::gauges::Gauges;
use mill_drivers_telemetry::logs::Logs;
use mill_drivers_telemetry::notify::Notifier;
use mill_drivers_telemetry::ship::Shipper;

/// All drivers of the daemon.
#[derive(Clone)]
pub struct NodeDrivers {
    pub drivers: Drivers,
    /// Stores the Raft log.
    pub disk: Arc<dyn Disk>,
    pub random: Arc<dyn Random>,
    pub logs: Arc<dyn Logs>,
    /// Starts the plane's process.
    pub plane: Arc<dyn Launcher>,
    /// Connects to other nodes.
    pub net: Arc<dyn Net>,
    /// The kernel's WireGuard. If the kernel has none, the plane runs the mesh.
    pub mesh: Arc<dyn Mesh>,
    pub acme: Arc<dyn Acme>,
}

/// The drivers that allocs, volumes and the API use.
#[derive(Clone)]
pub struct Drivers {
    pub containers: Arc<dyn Containers>,
    pub devices: Arc<dyn Devices>,
    pub gauges: Arc<dyn Gauges>,
    pub images: Arc<dyn Images>,
    pub scratch: Arc<dyn EphemeralVolumes>,
    pub volumes: Arc<dyn Volumes>,
    pub stores: Arc<dyn Stores>,
    pub cloud: Arc<dyn Cloud>,
    pub dns_records: Arc<dyn DnsRecords>,
    pub notifier: Arc<dyn Notifier>,
    pub shipper: Arc<dyn Shipper>,
    pub sockets: Arc<dyn Sockets>,
    /// Runs health checks over the network.
    pub probes: Arc<dyn Probes>,
    pub clock: Arc<dyn Clock>,
    /// Stores the records of allocs.
    pub records: Arc<dyn Records>,
    pub datapath: Arc<dyn Datapath>,
    /// Encrypts and decrypts secrets.
    pub seal: Arc<dyn Seal>,
}
