//! The real hands of a node, in one.

use std::path::Path;
use std::sync::Arc;

use mill_model::Timings;

use crate::acme::AcmeClient;
use crate::cdi::HostDevices;
use crate::clock::SystemClock;
use crate::cloud::HttpCloud;
use crate::containers::{ContainerError, Runtime, RuntimeConfig};
use crate::datapath::KernelDatapath;
use crate::disk::RealDisk;
use crate::images::{RegistrySettings, Store};
use crate::logs::FileLogs;
use crate::mesh::KernelMesh;
use crate::net::TlsNet;
use crate::node_drivers::{Drivers, NodeDriverSet};
use crate::notify::NetworkNotifier;
use crate::probes::NetProbes;
use crate::process::Starter;
use crate::random::KernelRandom;
use crate::records::DiskRecords;
use crate::seal::ClusterSeal;
use crate::ship::NetworkShipper;
use crate::sockets::ProcSockets;
use crate::store::{self, StoreWorkers};
use crate::volumes::{self, LocalVolumes, LoopScratch};

/// All real drivers of a node.
pub type HostNodeDrivers =
    NodeDriverSet<HostDrivers, RealDisk, KernelRandom, FileLogs, Starter, TlsNet, KernelMesh, AcmeClient>;

/// Drivers that a node uses in production.
#[derive(Debug, Clone)]
pub struct HostDrivers {
    containers: Runtime,
    devices: HostDevices,
    images: Store,
    scratch: LoopScratch,
    volumes: LocalVolumes,
    stores: StoreWorkers,
    cloud: HttpCloud,
    notifier: NetworkNotifier,
    shipper: NetworkShipper,
    sockets: ProcSockets,
    probes: NetProbes,
    clock: SystemClock,
    records: DiskRecords,
    seal: ClusterSeal,
}

impl HostDrivers {
    /// The machine with its data under `data`, its containers at `runtime`, and images from `registries`.
    ///
    /// # Errors
    /// The machine's cgroups can't be used, or nothing can be mounted.
    pub fn new(
        data: &Path,
        runtime: &RuntimeConfig,
        registries: RegistrySettings,
        seal: ClusterSeal,
        timings: &Arc<Timings>,
    ) -> Result<Self, ContainerError> {
        let containers = Runtime::new(runtime, Arc::clone(timings))?;
        containers.prepare()?;
        Ok(Self {
            containers,
            devices: HostDevices::of_node(),
            images: Store::new(&runtime.socket, registries, Arc::clone(timings)),
            scratch: LoopScratch::new(data.join("scratch")),
            volumes: LocalVolumes::new(data.join(volumes::DIRECTORY), Arc::clone(timings)),
            stores: StoreWorkers {
                patience: timings.store_stalled_after,
                cache: data.join(store::DIRECTORY).join("files"),
            },
            cloud: HttpCloud::new(Arc::clone(timings)),
            notifier: NetworkNotifier { timings: Arc::clone(timings) },
            shipper: NetworkShipper::new(Arc::clone(timings)),
            sockets: ProcSockets::with_containers(&runtime.cgroup_parent),
            probes: NetProbes,
            clock: SystemClock,
            records: DiskRecords::new(data.join("allocs")),
            seal,
        })
    }
}

impl Drivers for HostDrivers {
    type Containers = Runtime;
    type Devices = HostDevices;
    type Images = Store;
    type Scratch = LoopScratch;
    type Volumes = LocalVolumes;
    type Stores = StoreWorkers;
    type Cloud = HttpCloud;
    type Notifier = NetworkNotifier;
    type Shipper = NetworkShipper;
    type Sockets = ProcSockets;
    type Probes = NetProbes;
    type Clock = SystemClock;
    type Records = DiskRecords;
    type Datapath = KernelDatapath;
    type Seal = ClusterSeal;

    fn containers(&self) -> &Runtime {
        &self.containers
    }

    fn devices(&self) -> &HostDevices {
        &self.devices
    }

    fn images(&self) -> &Store {
        &self.images
    }

    fn scratch(&self) -> &LoopScratch {
        &self.scratch
    }

    fn volumes(&self) -> &LocalVolumes {
        &self.volumes
    }

    fn stores(&self) -> &StoreWorkers {
        &self.stores
    }

    fn notifier(&self) -> &NetworkNotifier {
        &self.notifier
    }

    fn shipper(&self) -> &NetworkShipper {
        &self.shipper
    }

    fn cloud(&self) -> &HttpCloud {
        &self.cloud
    }

    fn sockets(&self) -> &ProcSockets {
        &self.sockets
    }

    fn probes(&self) -> &NetProbes {
        &self.probes
    }

    fn clock(&self) -> &SystemClock {
        &self.clock
    }

    fn records(&self) -> &DiskRecords {
        &self.records
    }

    fn datapath(&self) -> &KernelDatapath {
        self.containers.datapath()
    }

    fn seal(&self) -> &ClusterSeal {
        &self.seal
    }
}
