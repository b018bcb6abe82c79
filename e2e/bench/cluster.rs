//! Three machines: how long a join takes, replicated writes beside etcd on the same disks, and how soon a node that lacks more
//! than is kept of the log has the state. Then [`scale`] measures deploys on clusters of several sizes.

use std::fs;
use std::time::{Duration, Instant};

use super::etcd::Etcd;
use super::figures::{beside, latencies, rates_beside, report, say};
use super::load::Load;
use super::{busy, scale, selection, times};
use crate::harness::hosts::{Host, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::until::closely;
use crate::harness::world::{SETTLES_WITHIN, observed};
use crate::harness::{Context as _, Failed, Machine, PollResult, until};

/// Users who write at the same time.
const OUTSTANDING: [usize; 3] = [1, 16, 256];
/// Measuring time for each side of a pair: long enough for etcd's batches, short because a disk's speed varies.
const LASTS: Duration = Duration::from_millis(500);
/// An entry of Mill's log, rounded up.
const RECORD: usize = 64;
/// The largest secret that there may be, nearly.
const SECRET_BYTES: usize = 60_000;

/// Environment variable that limits the benchmark to deploys on clusters of these sizes: `3,20`.
const SIZES_VARIABLE: &str = "MILL_BENCH_NODES";
/// From the smallest highly available cluster to the largest that Mill is designed for.
const SIZES: &[u8] = &[3, 20, 50];
/// On two cores, 50 nodes may exceed the runner's timeout for short forms.
const SIZES_SHORT: &[u8] = &[3, 20];

pub(super) fn run(machine: &mut Machine) -> Result<(), Failed> {
    if let Some(sizes) = selection(SIZES_VARIABLE) {
        let sizes: Result<Vec<u8>, _> = sizes.iter().map(|size| size.parse()).collect();
        return scale::deploys(machine, &sizes.or_fail(SIZES_VARIABLE)?);
    }
    of_three(machine)?;
    scale::deploys(machine, if machine.long { SIZES } else { SIZES_SHORT })
}

/// Creates a cluster of these hosts, and waits until all nodes are ready.
pub(super) fn form(hosts: &[Host]) -> Result<(), Failed> {
    let first = hosts.first().or_fail("a host")?;
    let token = first.mill.json(&["init"])?.text("/join_token")?.to_owned();
    for host in &hosts[1..] {
        let join = || host.mill.feed(&["join", &format!("{}:4400", first.address), "--token", "-"], &token);
        // On an overloaded machine the command times out while the join continues. A second call waits for it.
        if let Err(error) = join() {
            say(&format!("    repeating the join of {}: {error}", host.address))?;
            until("the node has joined", SETTLES_WITHIN, || {
                host.mill.ok(&["nodes"]).or_else(|_| join()).map(PollResult::Yes)
            })?;
        }
    }
    first.knows(hosts.len())
}

fn of_three(machine: &Machine) -> Result<(), Failed> {
    let mut hosts = Hosts::start(machine, 3)?;
    let token = hosts.all[0].mill.json(&["init"])?.text("/join_token")?.to_owned();
    say(&format!("a cluster of three ({})", busy(machine)))?;
    joins(&hosts, &token, times(machine, 2, 10)).or_fail("joins")?;
    writes(&hosts, times(machine, 4, 20)).or_fail("writes")?;
    catches_up(&mut hosts, times(machine, 50, 250)).or_fail("a state that is sent")?;
    hosts.remove()
}

/// Two join, one after the other, and leave again; they stay the last time.
fn joins(hosts: &Hosts, token: &str, rounds: usize) -> Result<(), Failed> {
    let (mut took, mut left) = (vec![], vec![]);
    for round in 0..rounds {
        for host in &hosts.all[1..] {
            took.push(host.mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], token)?.took);
        }
        hosts.all[0].knows(3)?;
        for host in hosts.all[1..].iter().filter(|_| round + 1 < rounds) {
            left.push(host.mill.ok(&["leave"])?.took);
        }
    }
    report("`mill join`, until it is a member and has the state", &took)?;
    report("`mill leave`", &left)
}

fn writes(hosts: &Hosts, rounds: usize) -> Result<(), Failed> {
    let leader = leader(hosts)?;
    let config = format!(
        "project \"bench\"\nservice \"none\" {{\n    image \"{}\"\n    replicas 0\n}}\n",
        hosts.image("hello:v1")
    );
    let file = leader.folder.join("bench.kdl");
    fs::write(&file, config).or_fail("a config file")?;
    leader.mill.ok(&["deploy", "-f", file.to_str().or_fail("a path that is text")?])?;
    let deploy = leader.mill.json(&["history", "bench"])?.number("/0/id")?;
    let (path, socket) = (format!("/v1/deploys/{deploy}/cancel"), leader.path("/run/mill/mill.sock"));
    let etcd = Etcd::start(hosts)?;
    for outstanding in OUTSTANDING {
        let (mut ours, mut theirs) = (vec![], vec![]);
        for _ in 0..rounds {
            theirs.push(etcd.load(outstanding, RECORD, LASTS)?);
            ours.push(Load::on(&socket, &path, outstanding, LASTS)?);
        }
        let rates = |loads: &[Load]| loads.iter().map(Load::rate).collect::<Vec<_>>();
        let what = format!("replicated writes, {outstanding} outstanding");
        rates_beside((&what, &rates(&ours)), ("etcd", &rates(&theirs)))?;
        say(&format!("    answered: {}; by etcd: {}", latencies(&ours)?, latencies(&theirs)?))?;
    }
    Ok(())
}

pub(super) fn leader(hosts: &Hosts) -> Result<&Host, Failed> {
    let status = hosts.all[0].mill.json(&["status"])?;
    let leader = status.text("/leader")?;
    let number = leader.strip_prefix("node-").and_then(|number| number.parse::<usize>().ok());
    number.and_then(|number| hosts.all.get(number.checked_sub(1)?)).or_fail(leader)
}

/// One dies, the others write so many secrets, and it comes back: beside a copy of as many bytes to the same disk.
fn catches_up(hosts: &mut Hosts, secrets: usize) -> Result<(), Failed> {
    let applied = |host: &Host| observed(&host.mill, "daemon/raft")?.number("/applied");
    let last = hosts.all.len() - 1;
    hosts.all[last].node.end_daemon()?;
    let value = "x".repeat(SECRET_BYTES);
    for number in 0..secrets {
        hosts.all[0].mill.feed(&["secret", "set", &format!("bench/k{number}"), "-"], &value)?;
    }
    let wanted = applied(&hosts.all[0])?;
    let begun = Instant::now();
    hosts.all[last].node.start_again()?;
    closely("it has what the others have", SETTLES_WITHIN, || {
        let applied = applied(&hosts.all[last])?;
        Ok(PollResult::at(applied >= wanted, (applied, wanted)))
    })?;
    let took = begun.elapsed();
    let (bytes, copied) = (vec![7; secrets * SECRET_BYTES], Instant::now());
    let file = hosts.all[last].folder.join("copied");
    fs::write(&file, &bytes).and_then(|()| fs::File::open(&file)?.sync_all()).or_fail("a copy")?;
    let what =
        format!("from its start until a node has {secrets} secrets of {SECRET_BYTES} bytes that it lacked");
    beside((&what, &[took]), ("writing and syncing as many bytes", &[copied.elapsed()]))
}
