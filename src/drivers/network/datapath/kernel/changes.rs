//! The changes to programs, maps and addresses. Their caller makes one at a time, on a thread that may block.

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::num::NonZeroU16;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, PoisonError};

use aya::{Ebpf, EbpfLoader};
use mill_drivers_system::host;
use mill_model::ContainerName;
use mill_model::isolation::IsolationTable;
use mill_model::limits::MAPPED_PORTS;
use mill_model::ports::ServiceTable;
use rustix::net::netdevice::name_to_index;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use rustix::process::{Resource, Rlimit, setrlimit};

use super::{DatapathState, OBJECT};
use crate::datapath::layout::{EntryValue, GUARDS, HOSTS, MAPPERS, MAPS, MeshEnd, Node, OWN_PORTS};
use crate::datapath::programs::attached;
use crate::datapath::{
    DatapathError, DatapathRepair, Mapping, MeshNet, NodeNet, datagrams, isolation, loopback, maps, netns,
    reserved,
};

impl DatapathState {
    /// Attaches these of this version's programs and takes away all others; whether they weren't attached. Guards alone leave
    /// what maps the ports of containers that run already.
    pub(super) fn attach(&self, programs: &[&'static str]) -> Result<bool, DatapathError> {
        let (parent, id) = self.parent()?;
        self.pins.prepare()?;
        // Links die with the cgroup that they were made for: another of the same path is another generation.
        let generation = format!("{:08x}-{}-{id:x}", crc32fast::hash(OBJECT), programs.len());
        if let Some(whole) = self.pins.whole(&generation, programs) {
            self.keep_only(&whole, programs)?;
            return Ok(false);
        }
        // Before Linux 5.11 the memory of maps counts against this.
        let unlimited = Rlimit { current: None, maximum: None };
        let _ = setrlimit(Resource::Memlock, unlimited);
        self.forget_services();
        self.network().forget_programs();
        let mut object = self.load(programs.contains(&HOSTS[0]))?;
        maps::write_metadata(&self.pins, &self.metadata)?;
        let root = self.root.as_deref().unwrap_or(parent);
        let open = |path: &Path| File::open(path).map_err(of_cgroup(path));
        let (containers, everything) = (open(parent)?, open(root)?);
        let folder = self.pins.begin(&generation)?;
        for &name in programs {
            let cgroup = if HOSTS.contains(&name) { &everything } else { &containers };
            let link = attached(&mut object, name, cgroup)?;
            let pinned = link.pin(folder.join(name));
            pinned.map_err(|source| DatapathError::Pin { name, source: Arc::new(source) })?;
        }
        self.keep_only(&folder, programs)?;
        Ok(true)
    }

    fn keep_only(&self, folder: &Path, programs: &[&str]) -> Result<(), DatapathError> {
        match programs.contains(&MAPPERS[0]) {
            true => self.pins.keep_only(folder),
            false => self.pins.keep_beside(folder, &MAPPERS),
        }
    }

    fn load(&self, knows_namespaces: bool) -> Result<Ebpf, DatapathError> {
        let mut loader = EbpfLoader::new();
        let knows_namespaces = u32::from(knows_namespaces);
        loader.override_global("knows_namespaces", &knows_namespaces, true);
        for name in MAPS {
            loader.map_pin_path(name, self.pins.map(name));
        }
        loader.load(OBJECT).map_err(|source| DatapathError::Load { source: Arc::new(source) })
    }

    /// Ensures the basis of every entry: the programs are attached and know the node's addresses.
    pub(super) fn ground(&self) -> Result<Vec<DatapathRepair>, DatapathError> {
        let mut mended = self.guard()?;
        let node = self.node()?;
        if self.net.has(node.v6) {
            mended.extend(add(node.v6)?.then_some(DatapathRepair::Address(node.v6)));
        }
        let is_new_node = maps::write_node(&self.pins, &node.bytes())?;
        // Without a number only containers reach services.
        let is_new_host = maps::write_host(&self.pins, netns::cookie().unwrap_or_default())?;
        mended.extend((is_new_node || is_new_host).then_some(DatapathRepair::Node));
        Ok(mended)
    }

    /// Attaches what this kernel takes, and tells the guards what to refuse.
    fn guard(&self) -> Result<Vec<DatapathRepair>, DatapathError> {
        let programs = self.choice.get().map_or_else(for_containers, |choice| choice.programs.clone());
        if programs.is_empty() {
            return Ok(vec![]);
        }
        let mut mended = vec![];
        mended.extend(self.attach(&programs)?.then_some(DatapathRepair::Programs));
        let metadata = maps::write_metadata(&self.pins, &self.metadata)?;
        let mesh = maps::write_mesh(&self.pins, &self.mesh_end()?.bytes())?;
        mended.extend((metadata || mesh).then_some(DatapathRepair::Guards));
        Ok(mended)
    }

    fn mesh_end(&self) -> Result<MeshEnd, DatapathError> {
        let net = self.node.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let NodeNet { address, mesh, .. } = net.ok_or(DatapathError::NotSettled)?;
        Ok(match (address, mesh) {
            (IpAddr::V4(v4), Some(MeshNet { v6, interface })) => {
                MeshEnd { v4, v6, interface: index_of(&interface) }
            }
            _ => MeshEnd { v4: Ipv4Addr::UNSPECIFIED, v6: Ipv6Addr::UNSPECIFIED, interface: 0 },
        })
    }

    pub(super) fn serve(&self, table: &ServiceTable) -> Result<(), DatapathError> {
        let mut known = self.services.lock().unwrap_or_else(PoisonError::into_inner);
        *known = Some(maps::write_services(&self.pins, table, known.take())?);
        drop(known);
        if let Err(error) = datagrams::follow(&self.pins, table, &self.network()) {
            tracing::warn!(
                error = mill_drivers_system::error_chain(&error),
                "connected UDP sockets may keep sending to former replicas"
            );
        }
        Ok(())
    }

    fn forget_services(&self) {
        *self.services.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    pub(super) fn keep(&self) -> Result<Vec<DatapathRepair>, DatapathError> {
        self.forget_services();
        if self.choice.get().is_some_and(|choice| !choice.mode.is_kernel()) {
            return self.guard();
        }
        let mut mended = self.ground()?;
        let found = loopback::all().map_err(system(loopback::TABLE))?;
        let wanted = maps::addresses(&self.pins)?;
        for address in found.unwrap_or_default() {
            if self.net.has(address) && address != self.net.node() && !wanted.contains(&address) {
                loopback::remove(address).map_err(of_address(address))?;
                mended.push(DatapathRepair::Stray(address));
            }
        }
        let reserved = reserved::reserve(Path::new(reserved::SETTING), &self.kept);
        mended.extend(reserved.map_err(system(reserved::SETTING))?.then_some(DatapathRepair::Reserved));
        Ok(mended)
    }

    /// Returns the node's data for the programs.
    fn node(&self) -> Result<Node, DatapathError> {
        let net = self.node.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let net = net.ok_or(DatapathError::NotSettled)?;
        let (_, parent) = self.parent()?;
        let local = local(&net);
        let has_v6 = loopback::all().map_err(system(loopback::TABLE))?.is_some();
        let v4 = v4(local);
        let v6 = match (local, net.mesh.map(|mesh| mesh.v6)) {
            (Some(IpAddr::V6(v6)), _) if !v6.is_loopback() => v6,
            (_, mesh) if has_v6 => mesh.unwrap_or(self.net.node()),
            _ => Ipv6Addr::UNSPECIFIED,
        };
        let mut own = [0; OWN_PORTS];
        own.iter_mut().zip(net.own.iter().copied().map(NonZeroU16::get)).for_each(|(to, from)| *to = from);
        let pool = (*MAPPED_PORTS.start(), *MAPPED_PORTS.end());
        Ok(Node { parent, v4, v6, net: self.net, pool, own })
    }

    pub(super) fn put(&self, name: ContainerName, mapping: &Mapping) -> Result<(), DatapathError> {
        self.ground()?;
        let Some(cgroup) = self.cgroup_of(&name) else { return Err(DatapathError::NoCgroup { name }) };
        let (v4, mut v6) = self.net.private(mapping.loopback);
        match loopback::all().map_err(system(loopback::TABLE))? {
            Some(_) => drop(add(v6)?),
            None => v6 = Ipv6Addr::UNSPECIFIED,
        }
        maps::put(&self.pins, cgroup, &EntryValue { v4, v6, name }, mapping)?;
        let table = self.isolation.lock().unwrap_or_else(PoisonError::into_inner);
        let table = table.as_ref().filter(|table| !table.callers.is_empty());
        table.map_or(Ok(()), |table| isolation::write_callers(&self.pins, table))
    }

    pub(super) fn isolate(&self, table: IsolationTable) -> Result<(), DatapathError> {
        let mut last = self.isolation.lock().unwrap_or_else(PoisonError::into_inner);
        // Most clusters close nothing.
        if table.callers.is_empty() && table.members.is_empty() && last.as_ref() == Some(&table) {
            return Ok(());
        }
        let node = self.node()?;
        let net = self.node.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let here = net.ok_or(DatapathError::NotSettled)?.address;
        isolation::write(&self.pins, &table, here, &[node.v4.into(), node.v6.into()])?;
        *last = Some(table);
        Ok(())
    }

    pub(super) fn remove(&self, name: &ContainerName) -> Result<(), DatapathError> {
        if !maps::are_there(&self.pins) {
            return Ok(());
        }
        let gone = maps::remove(&self.pins, name)?;
        // The alloc's next run has the same, and may have begun.
        let left = maps::addresses(&self.pins)?;
        for address in gone.into_iter().map(|entry| entry.v6).filter(|address| self.net.has(*address)) {
            if !left.contains(&address) {
                loopback::remove(address).map_err(of_address(address))?;
            }
        }
        Ok(())
    }

    /// The cgroup of all containers, made if need be, and its id.
    fn parent(&self) -> Result<(&Path, u64), DatapathError> {
        let parent = self.parent.as_deref().ok_or(DatapathError::NoHierarchy)?;
        fs::create_dir_all(parent).map_err(of_cgroup(parent))?;
        let metadata = fs::metadata(parent).map_err(of_cgroup(parent))?;
        Ok((parent, metadata.ino()))
    }

    /// The id of a container's cgroup, which is its inode's number; `None`: it has none.
    pub(super) fn cgroup_of(&self, name: &ContainerName) -> Option<u64> {
        let path = self.parent.as_ref()?.join(name.to_string());
        Some(fs::metadata(path).ok()?.ino())
    }

    pub(super) fn own_addresses(&self) -> Result<Vec<Ipv6Addr>, DatapathError> {
        let found = loopback::all().map_err(system(loopback::TABLE))?.unwrap_or_default();
        Ok(found.into_iter().filter(|address| self.net.has(*address)).collect())
    }
}

/// The node's address, if it is this machine's. One that others reach by way of some translator isn't: nothing can be bound
/// there.
pub(super) fn local(net: &NodeNet) -> Option<IpAddr> {
    let is_local = |address: &IpAddr| UdpSocket::bind((*address, 0)).is_ok();
    // The mesh's interface may not be there yet: ports are bound there all the same, or not at all.
    Some(net.address).filter(|address| net.mesh.is_some() || is_local(address))
}

pub(super) fn v4(local: Option<IpAddr>) -> Ipv4Addr {
    match local.unwrap_or_else(host::default_address) {
        IpAddr::V4(v4) => v4,
        IpAddr::V6(_) => Ipv4Addr::LOCALHOST,
    }
}

/// The programs that concern containers.
pub(super) fn for_containers() -> Vec<&'static str> {
    MAPPERS.into_iter().chain(GUARDS).collect()
}

/// The index of an interface; 0: there is none of that name.
fn index_of(interface: &str) -> u32 {
    let socket = socket_with(AddressFamily::INET, SocketType::DGRAM, SocketFlags::CLOEXEC, None);
    socket.and_then(|socket| name_to_index(&socket, interface)).unwrap_or_default()
}

fn add(address: Ipv6Addr) -> Result<bool, DatapathError> {
    loopback::add(address).map_err(of_address(address))
}

pub(super) fn of_address(address: Ipv6Addr) -> impl FnOnce(std::io::Error) -> DatapathError {
    move |source| DatapathError::Address { address, source: Arc::new(source) }
}

fn of_cgroup(path: &Path) -> impl FnOnce(std::io::Error) -> DatapathError {
    move |source| DatapathError::Cgroup { path: path.to_owned(), source: Arc::new(source) }
}

pub(super) fn system(path: &'static str) -> impl FnOnce(std::io::Error) -> DatapathError {
    move |source| DatapathError::System { path: path.into(), source: Arc::new(source) }
}
