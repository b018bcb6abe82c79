//! Writes which containers may reach which services, and reads which were refused.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use mill_model::Workload;
use mill_model::isolation::{Callers, IsolationTable, RefusedAttempts};
use rustix::time::{ClockId, clock_gettime};

use super::layout::{ALLOWED, CALLERS, CLOSED, MEMBERS, REFUSALS, callers_id, replica_port};
use super::pins::Pins;
use super::{DatapathError, maps};

/// `struct caller`, `struct call` and `struct refusal`.
type Pair = [u64; 2];

/// Writes a table. Ports at the node's address `here` are closed at its `aliases`, too.
///
/// Ports are closed after their callers are allowed, and opened before these are forgotten.
pub(super) fn write(
    pins: &Pins,
    table: &IsolationTable,
    here: IpAddr,
    aliases: &[IpAddr],
) -> Result<(), DatapathError> {
    let mut closed = BTreeMap::new();
    for ((address, protocol), service) in &table.ports {
        let aliases = aliases
            .iter()
            .filter(|_| address.ip() == here)
            .map(|alias| SocketAddr::new(*alias, address.port()));
        closed
            .extend(aliases.chain([*address]).map(|address| (replica_port(address, *protocol), id(service))));
    }
    let calls = table
        .callers
        .iter()
        .flat_map(|(service, all)| all.iter().map(|callers| [id(service), callers_id(callers)]));
    let allowed: BTreeMap<Pair, u32> = calls.map(|call| (call, 1)).collect();
    let before = maps::read_all::<Pair, u32>(pins, ALLOWED)?;
    write_callers(pins, table)?;
    maps::write_all(pins, ALLOWED, &before.into_iter().chain(allowed.clone()).collect())?;
    maps::write_all(pins, CLOSED, &closed)?;
    let member = |(address, workload): (&Ipv4Addr, &Workload)| {
        let [own, project] = caller(workload);
        (address.octets(), [own, project, u64::from(!table.callers.contains_key(workload))])
    };
    maps::write_all(pins, MEMBERS, &table.members.iter().map(member).collect())?;
    maps::write_all(pins, ALLOWED, &allowed).map(drop)
}

/// Writes whose each container is. One that the table lacks stays what it was: the state may be behind.
pub(super) fn write_callers(pins: &Pins, table: &IsolationTable) -> Result<(), DatapathError> {
    let before: BTreeMap<u64, Pair> = maps::read_all(pins, CALLERS)?.into_iter().collect();
    let callers = maps::containers(pins)?.into_iter().filter_map(|(cgroup, name)| {
        Some((cgroup, table.allocs.get(&name.alloc).map(caller).or_else(|| before.get(&cgroup).copied())?))
    });
    maps::write_all(pins, CALLERS, &callers.collect()).map(drop)
}

/// Reads the refused attempts to reach any of the workloads that are `known`.
pub(super) fn refusals(pins: &Pins, known: &[Workload]) -> Result<Vec<RefusedAttempts>, DatapathError> {
    let names: BTreeMap<u64, &Workload> = known.iter().map(|workload| (id(workload), workload)).collect();
    let now = Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
    let read = |([service, caller], [count, last]): (Pair, Pair)| {
        let (to, from) = (names.get(&service).copied()?.clone(), names.get(&caller).copied().cloned());
        Some(RefusedAttempts { from, to, count, ago: now.saturating_sub(Duration::from_nanos(last)) })
    };
    Ok(maps::read_all(pins, REFUSALS)?.into_iter().filter_map(read).collect())
}

fn caller(workload: &Workload) -> Pair {
    [id(workload), callers_id(&Callers::Project(workload.project.clone()))]
}

fn id(workload: &Workload) -> u64 {
    callers_id(&Callers::One(workload.clone()))
}
