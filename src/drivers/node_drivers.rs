//! All that a node's actors touch, in one parameter: [`Drivers`] is what its allocs work with, [`NodeDrivers`] is that and
//! the rest of the world. Production and tests start the same tree over another one.

use mill_model::Timestamp;

use crate::acme::Acme;
use crate::cdi::{Devices, FakeDevices};
use crate::clock::{Clock, FakeClock};
use crate::cloud::{Cloud, FakeCloud};
use crate::containers::{Containers, FakeContainers};
use crate::datapath::{Datapath, FakeDatapath};
use crate::disk::Disk;
use crate::images::{FakeImages, Images};
use crate::logs::Logs;
use crate::mesh::Mesh;
use crate::net::Net;
use crate::notify::{FakeNotifier, Notifier};
use crate::probes::{FakeProbes, Probes};
use crate::process::Launcher;
use crate::random::Random;
use crate::records::{FakeRecords, Records};
use crate::seal::{FakeSeal, Seal};
use crate::ship::{FakeShipper, Shipper};
use crate::sockets::{FakeSockets, Sockets};
use crate::store::{FakeStores, Stores};
use crate::volumes::{EphemeralVolumes, FakeScratch, FakeVolumes, Volumes};

/// Everything outside a node's tree of actors.
pub trait NodeDrivers: Clone + Send + Sync + 'static {
    /// Drivers that the node's allocs use.
    type Drivers: Drivers;
    /// Disk that stores the node's log.
    type Disk: Disk;
    /// Random source for ids and keys.
    type Random: Random + Clone;
    type Logs: Logs;
    /// The plane's process.
    type Plane: Launcher;
    /// Connections to other nodes.
    type Net: Net;
    /// The kernel's end of the mesh. Where it has none the plane carries it.
    type Mesh: Mesh;
    /// Certificates of hosts.
    type Acme: Acme;

    /// Drivers that the node's allocs use.
    fn drivers(&self) -> &Self::Drivers;
    /// Disk that stores the node's log.
    fn disk(&self) -> &Self::Disk;
    /// Random source for ids and keys.
    fn random(&self) -> &Self::Random;
    fn logs(&self) -> &Self::Logs;
    /// The plane's process.
    fn plane(&self) -> &Self::Plane;
    /// Connections to other nodes.
    fn net(&self) -> &Self::Net;
    /// The kernel's end of the mesh.
    fn mesh(&self) -> &Self::Mesh;
    /// Certificates of hosts.
    fn acme(&self) -> &Self::Acme;
}

/// An outside of these parts.
#[derive(Debug, Clone)]
pub struct NodeDriverSet<D, K, R, L, P, N, M, A> {
    pub drivers: D,
    /// Disk that stores the log.
    pub disk: K,
    /// Random source for ids and keys.
    pub random: R,
    pub logs: L,
    /// The plane's process.
    pub plane: P,
    /// Connections to other nodes.
    pub net: N,
    /// The kernel's end of the mesh.
    pub mesh: M,
    /// Certificates of hosts.
    pub acme: A,
}

impl<D, K, R, L, P, N, M, A> NodeDrivers for NodeDriverSet<D, K, R, L, P, N, M, A>
where
    D: Drivers,
    K: Disk,
    R: Random + Clone,
    L: Logs,
    P: Launcher,
    N: Net,
    M: Mesh,
    A: Acme,
{
    type Drivers = D;
    type Disk = K;
    type Random = R;
    type Logs = L;
    type Plane = P;
    type Net = N;
    type Mesh = M;
    type Acme = A;

    fn drivers(&self) -> &D {
        &self.drivers
    }

    fn disk(&self) -> &K {
        &self.disk
    }

    fn random(&self) -> &R {
        &self.random
    }

    fn logs(&self) -> &L {
        &self.logs
    }

    fn plane(&self) -> &P {
        &self.plane
    }

    fn net(&self) -> &N {
        &self.net
    }

    fn mesh(&self) -> &M {
        &self.mesh
    }

    fn acme(&self) -> &A {
        &self.acme
    }
}

/// Everything foreign that a node's allocs touch: one set in production, one of fakes in tests.
pub trait Drivers: Clone + Send + Sync + 'static {
    type Containers: Containers;
    type Devices: Devices;
    type Images: Images;
    type Scratch: EphemeralVolumes;
    type Volumes: Volumes;
    type Stores: Stores;
    type Cloud: Cloud;
    type Notifier: Notifier;
    type Shipper: Shipper;
    type Sockets: Sockets;
    /// Health checks over the network.
    type Probes: Probes;
    type Clock: Clock;
    /// Storage for the records of allocs.
    type Records: Records;
    type Datapath: Datapath;
    /// Type that seals and opens secrets.
    type Seal: Seal;

    fn containers(&self) -> &Self::Containers;
    fn devices(&self) -> &Self::Devices;
    fn images(&self) -> &Self::Images;
    fn scratch(&self) -> &Self::Scratch;
    fn volumes(&self) -> &Self::Volumes;
    fn stores(&self) -> &Self::Stores;
    fn cloud(&self) -> &Self::Cloud;
    fn notifier(&self) -> &Self::Notifier;

    fn shipper(&self) -> &Self::Shipper;
    fn sockets(&self) -> &Self::Sockets;
    /// Health checks over the network.
    fn probes(&self) -> &Self::Probes;
    fn clock(&self) -> &Self::Clock;
    /// Storage for the records of allocs.
    fn records(&self) -> &Self::Records;
    fn datapath(&self) -> &Self::Datapath;
    /// Type that seals and opens secrets.
    fn seal(&self) -> &Self::Seal;
}

/// The fakes of all of them. Clones share state, which outlives the actors that use it, as a machine does.
#[derive(Debug, Clone)]
pub struct Fakes {
    pub containers: FakeContainers,
    pub devices: FakeDevices,
    pub images: FakeImages,
    pub scratch: FakeScratch,
    pub volumes: FakeVolumes,
    pub cloud: FakeCloud,
    pub notifier: FakeNotifier,
    pub shipper: FakeShipper,
    pub sockets: FakeSockets,
    /// Health checks over the network.
    pub probes: FakeProbes,
    pub clock: FakeClock,
    /// Storage for the records of allocs.
    pub records: FakeRecords,
    pub datapath: FakeDatapath,
    /// Type that seals and opens secrets.
    pub seal: FakeSeal,
}

impl Default for Fakes {
    /// A machine that has nothing and fails at nothing, in the year 1970, which is where fake containers live.
    fn default() -> Self {
        Self {
            containers: FakeContainers::default(),
            devices: FakeDevices::default(),
            images: FakeImages::default(),
            scratch: FakeScratch::default(),
            volumes: FakeVolumes::default(),
            cloud: FakeCloud::default(),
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

impl Drivers for Fakes {
    type Containers = FakeContainers;
    type Devices = FakeDevices;
    type Images = FakeImages;
    type Scratch = FakeScratch;
    type Volumes = FakeVolumes;
    type Stores = FakeStores;
    type Cloud = FakeCloud;
    type Notifier = FakeNotifier;
    type Shipper = FakeShipper;
    type Sockets = FakeSockets;
    type Probes = FakeProbes;
    type Clock = FakeClock;
    type Records = FakeRecords;
    type Datapath = FakeDatapath;
    type Seal = FakeSeal;

    fn containers(&self) -> &FakeContainers {
        &self.containers
    }

    fn devices(&self) -> &FakeDevices {
        &self.devices
    }

    fn images(&self) -> &FakeImages {
        &self.images
    }

    fn scratch(&self) -> &FakeScratch {
        &self.scratch
    }

    fn volumes(&self) -> &FakeVolumes {
        &self.volumes
    }

    fn stores(&self) -> &FakeStores {
        &FakeStores
    }

    fn notifier(&self) -> &FakeNotifier {
        &self.notifier
    }

    fn shipper(&self) -> &FakeShipper {
        &self.shipper
    }

    fn cloud(&self) -> &FakeCloud {
        &self.cloud
    }

    fn sockets(&self) -> &FakeSockets {
        &self.sockets
    }

    fn probes(&self) -> &FakeProbes {
        &self.probes
    }

    fn clock(&self) -> &FakeClock {
        &self.clock
    }

    fn records(&self) -> &FakeRecords {
        &self.records
    }

    fn datapath(&self) -> &FakeDatapath {
        &self.datapath
    }

    fn seal(&self) -> &FakeSeal {
        &self.seal
    }
}
