//! Creates the drivers that a node uses in production.

use std::path::Path;
use std::sync::Arc;

use mill_drivers::node_drivers::Drivers;
use mill_drivers_network::datapath::KernelDatapath;
use mill_drivers_network::probes::NetProbes;
use mill_drivers_pki::seal::ClusterSeal;
use mill_drivers_runtime::cdi::HostDevices;
use mill_drivers_runtime::containers::{ContainerError, Runtime, RuntimeConfig};
use mill_drivers_runtime::images::{RegistrySettings, Store};
use mill_drivers_runtime::records::DiskRecords;
use mill_drivers_storage::store::{self, StoreWorkers};
use mill_drivers_system::clock::SystemClock;
use mill_drivers_system::data_directory;
use mill_drivers_system::sockets::ProcSockets;
use mill_drivers_telemetry::gauges::KernelGauges;
use mill_drivers_telemetry::notify::NetworkNotifier;
use mill_drivers_telemetry::ship::NetworkShipper;
use mill_drivers_volumes::{HttpCloud, LocalVolumes, LoopScratch};
use mill_model::Timings;

/// The real drivers, and the two among them that the daemon also uses directly when it starts or halts.
pub struct HostDrivers {
    pub drivers: Drivers,
    pub datapath: KernelDatapath,
    pub volumes: LocalVolumes,
}

impl HostDrivers {
    /// Creates the real drivers, which keep their data under `data`.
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
        let stores = StoreWorkers {
            patience: timings.store_stalled_after,
            cache: data.join(store::DIRECTORY).join("files"),
        };
        let datapath = containers.datapath().clone();
        let volumes = LocalVolumes::new(
            data.join(data_directory::VOLUMES),
            &runtime.cgroup_parent,
            Arc::clone(timings),
        );
        let drivers = Drivers {
            datapath: Arc::new(datapath.clone()),
            containers: Arc::new(containers),
            devices: Arc::new(HostDevices::of_node()),
            gauges: Arc::new(KernelGauges { data: data.to_owned() }),
            images: Arc::new(Store::new(&runtime.socket, registries, Arc::clone(timings))),
            scratch: Arc::new(LoopScratch::new(data.join("scratch"))),
            volumes: Arc::new(volumes.clone()),
            stores: Arc::new(stores),
            cloud: Arc::new(HttpCloud::new(Arc::clone(timings))),
            dns_records: Arc::new(mill_drivers_network::dns_provider::ProviderRecords),
            notifier: Arc::new(NetworkNotifier { timings: Arc::clone(timings) }),
            shipper: Arc::new(NetworkShipper::new(Arc::clone(timings))),
            sockets: Arc::new(ProcSockets::with_containers(&runtime.cgroup_parent)),
            probes: Arc::new(NetProbes),
            clock: Arc::new(SystemClock),
            records: Arc::new(DiskRecords::new(data.join("allocs"))),
            seal: Arc::new(seal),
        };
        Ok(Self { drivers, datapath, volumes })
    }
}
