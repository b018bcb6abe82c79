//! Groups the drivers of a node. Production and tests start the same actors with different drivers.
//!
//! # Why
//!
//! The drivers are trait objects. With type parameters, every actor would be compiled again in the binary and in each test
//! program. A call costs one allocation, which is small beside the I/O that follows.

use std::sync::Arc;

use crate::acme::Acme;
use crate::cdi::Devices;
use crate::clock::Clock;
use crate::cloud::Cloud;
use crate::containers::Containers;
use crate::datapath::Datapath;
use crate::disk::Disk;
use crate::dns_provider::DnsRecords;
use crate::gauges::Gauges;
use crate::images::Images;
use crate::launcher::Launcher;
use crate::logs::Logs;
use crate::mesh::Mesh;
use crate::net::Net;
use crate::notify::Notifier;
use crate::probes::Probes;
use crate::random::Random;
use crate::records::Records;
use crate::seal::Seal;
use crate::ship::Shipper;
use crate::sockets::Sockets;
use crate::store::Stores;
use crate::volumes::{EphemeralVolumes, Volumes};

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
