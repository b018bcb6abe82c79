//! Reads and writes entries in the maps. Maps are opened by their pins each time, because another process may have
//! removed them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::sync::Arc;

use aya::Pod;
use aya::maps::{Array, HashMap, Map, MapData, MapError};
use mill_model::ContainerName;
use mill_model::ports::{Protocol, ServiceTable};

use super::layout::{
    ENTRIES, EntryBytes, EntryValue, HOST, Kind, MESH, METADATA, MeshBytes, NODE, Net, NodeBytes,
    NumberBytes, PORTS, PROFILES, PortBytes, PortKey, ProfileBytes, ReplicaBytes, ReplicaKeyBytes, SERVICES,
    number, number_in, profile, replica, replica_key, with_profile,
};
use super::pins::Pins;
use super::{DatapathError, Entry, Mapping, OpenedPorts, Pair};

type Entries = HashMap<MapData, u64, EntryBytes>;
type Ports = HashMap<MapData, PortBytes, NumberBytes>;

/// Contents of the map of services.
pub(super) type ServiceEntries = BTreeMap<ReplicaKeyBytes, ReplicaBytes>;

/// Returns true if the maps of entries exist, which the programs need.
pub(super) fn are_there(pins: &Pins) -> bool {
    pins.map(ENTRIES).exists() && pins.map(PROFILES).exists()
}

/// Writes what is so for all containers; whether it was something else.
pub(super) fn write_node(pins: &Pins, node: &NodeBytes) -> Result<bool, DatapathError> {
    write_only(pins, NODE, node)
}

/// Writes the node's network namespace; whether it was another one.
pub(super) fn write_host(pins: &Pins, cookie: u64) -> Result<bool, DatapathError> {
    write_only(pins, HOST, &cookie.to_ne_bytes())
}

/// Writes where containers reach nothing but DNS; whether it was something else.
pub(super) fn write_metadata(pins: &Pins, services: &[IpAddr]) -> Result<bool, DatapathError> {
    let octets = |address: &IpAddr| match address {
        IpAddr::V4(v4) => v4.to_ipv6_mapped().octets(),
        IpAddr::V6(v6) => v6.octets(),
    };
    write_all(pins, METADATA, &services.iter().map(|address| (octets(address), 1_u32)).collect())
}

/// Makes a hash map hold exactly these entries; whether it held others. New ones are written before old ones go.
pub(super) fn write_all<K: Pod + Ord, V: Pod + PartialEq>(
    pins: &Pins,
    name: &'static str,
    wanted: &BTreeMap<K, V>,
) -> Result<bool, DatapathError> {
    let (failed, mut differs) = (failed(name), false);
    let mut map: HashMap<MapData, K, V> = opened(&pins.map(name)).map_err(failed)?;
    let known: Vec<K> = map.keys().collect::<Result<_, _>>().map_err(failed)?;
    for (key, value) in wanted {
        if map.get(key, 0).ok().as_ref() != Some(value) {
            map.insert(key, value, 0).map_err(failed)?;
            differs = true;
        }
    }
    for key in known.iter().filter(|key| !wanted.contains_key(key)) {
        unless_gone(map.remove(key)).map_err(failed)?;
        differs = true;
    }
    Ok(differs)
}

pub(super) fn write_one<K: Pod, V: Pod + PartialEq>(
    pins: &Pins,
    name: &'static str,
    key: K,
    value: V,
) -> Result<(), DatapathError> {
    let mut map: HashMap<MapData, K, V> = opened(&pins.map(name)).map_err(failed(name))?;
    if map.get(&key, 0).ok() == Some(value) {
        return Ok(());
    }
    map.insert(&key, &value, 0).map_err(failed(name))
}

/// Removes the entries of a hash map that `is_kept` doesn't select.
pub(super) fn retain<K: Pod, V: Pod>(
    pins: &Pins,
    name: &'static str,
    is_kept: impl Fn(&K, &V) -> bool,
) -> Result<(), DatapathError> {
    let mut map: HashMap<MapData, K, V> = opened(&pins.map(name)).map_err(failed(name))?;
    for (key, _) in read_all(pins, name)?.iter().filter(|(key, value)| !is_kept(key, value)) {
        unless_gone(map.remove(key)).map_err(failed(name))?;
    }
    Ok(())
}

/// All entries of a hash map.
pub(super) fn read_all<K: Pod, V: Pod>(
    pins: &Pins,
    name: &'static str,
) -> Result<Vec<(K, V)>, DatapathError> {
    let map =
        Map::from_map_data(MapData::from_pin(pins.map(name)).map_err(failed(name))?).map_err(failed(name))?;
    let map: HashMap<MapData, K, V> = map.try_into().map_err(failed(name))?;
    map.iter().collect::<Result<_, _>>().map_err(failed(name))
}

/// The containers that have entries, by the ids of their cgroups.
pub(super) fn containers(pins: &Pins) -> Result<Vec<(u64, ContainerName)>, DatapathError> {
    Ok(all(&entries(pins)?)?.into_iter().map(|(cgroup, entry)| (cgroup, entry.name)).collect())
}

/// Writes the node's end of the mesh; whether it was something else.
pub(super) fn write_mesh(pins: &Pins, mesh: &MeshBytes) -> Result<bool, DatapathError> {
    write_only(pins, MESH, mesh)
}

/// Writes the replicas behind each port of each service.
///
/// A connection that begins meanwhile finds a replica of the old or of the new table: entries of replicas are written before
/// counts that include them, and removed after counts that don't.
///
/// `known` is the result of the last write. It saves reading the map, which scans all its buckets.
pub(super) fn write_services(
    pins: &Pins,
    table: &ServiceTable,
    known: Option<ServiceEntries>,
) -> Result<ServiceEntries, DatapathError> {
    let failed = failed(SERVICES);
    let mut map: HashMap<MapData, ReplicaKeyBytes, ReplicaBytes> =
        opened(&pins.map(SERVICES)).map_err(failed)?;
    let known = match known {
        Some(known) => known,
        None => map.iter().collect::<Result<_, _>>().map_err(failed)?,
    };
    let (mut replicas, mut counts) = (vec![], vec![]);
    for (service, places) in table {
        for (number, place) in (1..).zip(places) {
            replicas.push((replica_key(service, number), replica(*place.ip(), place.port().into())));
        }
        let count = u32::try_from(places.len()).unwrap_or_default();
        counts.push((replica_key(service, 0), replica(Ipv4Addr::UNSPECIFIED, count)));
    }
    let wanted: Vec<_> = replicas.into_iter().chain(counts).collect();
    for (key, value) in &wanted {
        if known.get(key) != Some(value) {
            map.insert(key, value, 0).map_err(failed)?;
        }
    }
    let wanted: ServiceEntries = wanted.into_iter().collect();
    for key in known.keys().filter(|key| !wanted.contains_key(*key)) {
        unless_gone(map.remove(key)).map_err(failed)?;
    }
    Ok(wanted)
}

/// Writes the only value of a map; whether it was something else.
pub(super) fn write_only<const N: usize>(
    pins: &Pins,
    name: &'static str,
    value: &[u8; N],
) -> Result<bool, DatapathError>
where
    [u8; N]: Pod,
{
    let map = Map::Array(MapData::from_pin(pins.map(name)).map_err(failed(name))?);
    let mut map = Array::<_, [u8; N]>::try_from(map).map_err(failed(name))?;
    if map.get(&0, 0).map_err(failed(name))? == *value {
        return Ok(false);
    }
    map.set(0, value, 0).map_err(failed(name))?;
    Ok(true)
}

/// Maps a container's ports, whose cgroup has this id.
pub(super) fn put(
    pins: &Pins,
    cgroup: u64,
    entry: &EntryValue,
    mapping: &Mapping,
) -> Result<(), DatapathError> {
    let mut ports = ports(pins)?;
    let exposed = mapping.exposed_udp.iter().map(|port| {
        (PortKey { cgroup, number: port.get(), protocol: Protocol::Udp, kind: Kind::Exposed }, port.get())
    });
    for (key, to) in mapping.ports.iter().flat_map(|pair| keys(cgroup, pair, Kind::Declared)).chain(exposed) {
        ports.insert(&key.bytes(), &number(to), 0).map_err(failed(PORTS))?;
    }
    profiles(pins)?.insert(&cgroup, &profile(mapping), 0).map_err(failed(PROFILES))?;
    // Last: from here on its ports are asked for.
    entries(pins)?.insert(&cgroup, &entry.bytes(), 0).map_err(failed(ENTRIES))
}

/// Takes away a container's entries: there are several if it had several cgroups. Answers their addresses.
pub(super) fn remove(pins: &Pins, name: &ContainerName) -> Result<Vec<EntryValue>, DatapathError> {
    let mut map = entries(pins)?;
    let mut gone = vec![];
    for (cgroup, entry) in all(&map)?.into_iter().filter(|(_, entry)| entry.name == *name) {
        unless_gone(map.remove(&cgroup)).map_err(failed(ENTRIES))?;
        unless_gone(profiles(pins)?.remove(&cgroup)).map_err(failed(PROFILES))?;
        let mut ports = ports(pins)?;
        let all = numbers(&ports)?;
        for kind in [Kind::Declared, Kind::Opened, Kind::Exposed] {
            let pairs = pairs(&all, kind).remove(&cgroup).unwrap_or_default();
            let keys = pairs.iter().flat_map(|pair| keys(cgroup, pair, kind));
            for (key, _) in keys.filter(|(key, _)| kind != Kind::Exposed || key.kind == kind) {
                unless_gone(ports.remove(&key.bytes())).map_err(failed(PORTS))?;
            }
        }
        gone.push(entry);
    }
    Ok(gone)
}

/// All entries; `current` is asked for the id of a container's cgroup.
pub(super) fn list(
    pins: &Pins,
    net: Net,
    current: impl Fn(&ContainerName) -> Option<u64>,
) -> Result<BTreeMap<ContainerName, Entry>, DatapathError> {
    let (numbers, profiles) = (numbers(&ports(pins)?)?, profiles(pins)?);
    let (mut declared, exposed) = (pairs(&numbers, Kind::Declared), pairs(&numbers, Kind::Exposed));
    let mut found: BTreeMap<ContainerName, Entry> = BTreeMap::new();
    for (cgroup, entry) in all(&entries(pins)?)? {
        let Some(loopback) = net.loopback(entry.v4) else { continue };
        let is_current = current(&entry.name) == Some(cgroup);
        let mapping = Mapping {
            ports: declared.remove(&cgroup).unwrap_or_default(),
            exposed_udp: exposed.get(&cgroup).into_iter().flatten().map(|pair| pair.declared).collect(),
            ..Mapping::new(loopback, &[])
        };
        let mapping = with_profile(mapping, &profiles.get(&cgroup, 0).unwrap_or_default());
        match found.get(&entry.name) {
            // Of a container with several cgroups the one that it has now counts.
            Some(other) if other.is_current => {}
            _ => drop(found.insert(entry.name, Entry { mapping, is_current })),
        }
    }
    Ok(found)
}

/// The ports that containers have opened.
pub(super) fn opened_ports(pins: &Pins) -> Result<OpenedPorts, DatapathError> {
    let mut opened = pairs(&numbers(&ports(pins)?)?, Kind::Opened);
    let containers = containers(pins)?.into_iter();
    Ok(containers.filter_map(|(cgroup, name)| Some((name, opened.remove(&cgroup)?))).collect())
}

/// Private addresses that entries have.
pub(super) fn addresses(pins: &Pins) -> Result<BTreeSet<Ipv6Addr>, DatapathError> {
    Ok(all(&entries(pins)?)?.into_iter().map(|(_, entry)| entry.v6).collect())
}

/// Returns the keys and values to write for a port.
fn keys(cgroup: u64, pair: &Pair, kind: Kind) -> [(PortKey, u16); 3] {
    let (protocol, declared, mapped) = (pair.protocol, pair.declared.get(), pair.mapped.get());
    // The kernel takes the numbers of opened ports in TCP, whatever their protocol.
    let taken = if kind == Kind::Opened { Protocol::Tcp } else { protocol };
    [
        (PortKey { cgroup, number: declared, protocol, kind }, mapped),
        (PortKey { cgroup, number: mapped, protocol, kind: Kind::Mapped }, declared),
        (PortKey { cgroup: 0, number: mapped, protocol: taken, kind: Kind::Taken }, 1),
    ]
}

fn all(map: &Entries) -> Result<Vec<(u64, EntryValue)>, DatapathError> {
    let mut found = vec![];
    for cgroup in map.keys() {
        let cgroup = cgroup.map_err(failed(ENTRIES))?;
        match map.get(&cgroup, 0) {
            Ok(bytes) => found.extend(EntryValue::read(&bytes).map(|entry| (cgroup, entry))),
            // Removed meanwhile.
            Err(MapError::KeyNotFound) => {}
            Err(error) => return Err(failed(ENTRIES)(error)),
        }
    }
    Ok(found)
}

/// All keys of the map of ports, with the numbers that they lead to.
fn numbers(map: &Ports) -> Result<Vec<(PortBytes, u16)>, DatapathError> {
    let mut found = vec![];
    for key in map.keys() {
        let key = key.map_err(failed(PORTS))?;
        match map.get(&key, 0) {
            Ok(to) => found.push((key, number_in(&to))),
            Err(MapError::KeyNotFound) => {}
            Err(error) => return Err(failed(PORTS)(error)),
        }
    }
    Ok(found)
}

/// The ports of one kind, by cgroup.
fn pairs(numbers: &[(PortBytes, u16)], kind: Kind) -> BTreeMap<u64, BTreeSet<Pair>> {
    let mut found: BTreeMap<u64, BTreeSet<Pair>> = BTreeMap::new();
    for (key, to) in numbers.iter().filter_map(|(key, to)| Some((PortKey::read(key, kind)?, *to))) {
        found.entry(key.cgroup).or_default().extend(pair(key.protocol, key.number, to));
    }
    found
}

fn pair(protocol: Protocol, declared: u16, mapped: u16) -> Option<Pair> {
    Some(Pair { protocol, declared: declared.try_into().ok()?, mapped: mapped.try_into().ok()? })
}

fn entries(pins: &Pins) -> Result<Entries, DatapathError> {
    opened(&pins.map(ENTRIES)).map_err(failed(ENTRIES))
}

fn profiles(pins: &Pins) -> Result<HashMap<MapData, u64, ProfileBytes>, DatapathError> {
    opened(&pins.map(PROFILES)).map_err(failed(PROFILES))
}

fn ports(pins: &Pins) -> Result<Ports, DatapathError> {
    opened(&pins.map(PORTS)).map_err(failed(PORTS))
}

fn opened<K: Pod, V: Pod>(path: &Path) -> Result<HashMap<MapData, K, V>, MapError> {
    HashMap::try_from(Map::HashMap(MapData::from_pin(path)?))
}

fn unless_gone(result: Result<(), MapError>) -> Result<(), MapError> {
    match result {
        Err(MapError::KeyNotFound) => Ok(()),
        // That is what removing one that isn't there comes to.
        Err(MapError::SyscallError(error)) if error.io_error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

pub(super) fn failed(name: &'static str) -> impl Fn(MapError) -> DatapathError + Copy {
    move |source| DatapathError::Map { name, source: Arc::new(source) }
}
