//! Groups the fake drivers of a node.

use std::sync::Arc;

use mill_drivers_network::datapath::FakeDatapath;
use mill_drivers_network::dns_provider::FakeDnsRecords;
use mill_drivers_network::probes::FakeProbes;
use mill_drivers_pki::seal::FakeSeal;
use mill_drivers_runtime::cdi::FakeDevices;
use mill_drivers_runtime::containers::FakeContainers;
use mill_drivers_runtime::images::FakeImages;
use mill_drivers_runtime::records::FakeRecords;
use mill_drivers_storage::cloud::FakeCloud;
use mill_drivers_storage::store::FakeStores;
use mill_drivers_storage::volumes::{FakeScratch, FakeVolumes};
use mill_drivers_system::clock::FakeClock;
use mill_drivers_system::sockets::FakeSockets;
use mill_drivers_telemetry::gauges::FakeGauges;
use mill_drivers_telemetry::notify::FakeNotifier;
use mill_drivers_telemetry::ship::FakeShipper;
use mill_model::Timestamp;

use crate::node_drivers::Drivers;

/// Fakes for all [`Drivers`]. Clones share state, which outlives the actors that use it, as a machine does.
#[derive(Debug, Clone)]
pub struct Fakes {
    pub containers: FakeContainers,
    pub devices: FakeDevices,
    pub gauges: FakeGauges,
    pub images: FakeImages,
    pub scratch: FakeScratch,
    pub volumes: FakeVolumes,
    pub cloud: FakeCloud,
    pub dns_records: FakeDnsRecords,
    pub notifier: FakeNotifier,
    pub shipper: FakeShipper,
    pub sockets: FakeSockets,
    pub probes: FakeProbes,
    pub clock: FakeClock,
    pub records: FakeRecords,
    pub datapath: FakeDatapath,
    pub seal: FakeSeal,
}

impl Default for Fakes {
    /// A machine that has nothing and fails at nothing, in the year 1970, which is where fake containers live.
    fn default() -> Self {
        Self {
            containers: FakeContainers::default(),
            devices: FakeDevices::default(),
            gauges: FakeGauges::default(),
            images: FakeImages::default(),
            scratch: FakeScratch::default(),
            volumes: FakeVolumes::default(),
            cloud: FakeCloud::default(),
            dns_records: FakeDnsRecords::default(),
            notifier: FakeNotifier::default(),
            shipper: FakeShipper::default(),
            sockets: FakeSockets::default(),
            probes: FakeProbes::default(),
            clock: FakeClock::at(Timestamp(0)),
            records: FakeRecords::default(),
            datapath: FakeDatapath::default(),
            seal: FakeSeal::default(),
        }
    }
}

impl Fakes {
    /// Returns drivers that share their state with these fakes.
    pub fn drivers(&self) -> Drivers {
        Drivers {
            containers: Arc::new(self.containers.clone()),
            devices: Arc::new(self.devices.clone()),
            gauges: Arc::new(self.gauges.clone()),
            images: Arc::new(self.images.clone()),
            scratch: Arc::new(self.scratch.clone()),
            volumes: Arc::new(self.volumes.clone()),
            stores: Arc::new(FakeStores),
            cloud: Arc::new(self.cloud.clone()),
            dns_records: Arc::new(self.dns_records.clone()),
            notifier: Arc::new(self.notifier.clone()),
            shipper: Arc::new(self.shipper.clone()),
            sockets: Arc::new(self.sockets.clone()),
            probes: Arc::new(self.probes.clone()),
            clock: Arc::new(self.clock.clone()),
            records: Arc::new(self.records.clone()),
            datapath: Arc::new(self.datapath.clone()),
            seal: Arc::new(self.seal.clone()),
        }
    }
}
