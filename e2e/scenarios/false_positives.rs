//! Tests that machines with trouble of their own don't report other nodes as down: a busy processor, a slow disk, a
//! leader with a hanging disk, and a leader that was frozen until it was replaced.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use super::disks::{SYNC_LASTS, SlowSyncs};
use super::{Scenario, ScenarioSetup};
use crate::harness::failed::expect;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::until::let_pass;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, Machine, PollResult, processes, until};

pub(super) const DOUBTS: Scenario =
    Scenario { name: "nobody_is_blamed", setup: ScenarioSetup::Machine(doubts) };

const NODES: u8 = 5;
/// Programs for each core that want all of it.
const BUSY: usize = 4;
/// Ten times as long as it takes until a silent node is suspected.
const LASTS: Duration = Duration::from_secs(10);
/// Duration of a write on a disk that hangs. The scenario doesn't wait for its end.
const HANGS: Duration = Duration::from_secs(20);
/// Length of silence after which a node is down and no longer leader.
const STANDS_STILL: Duration = Duration::from_secs(6);

fn doubts(machine: &mut Machine) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, NODES)?;
    let token = hosts.all[0].mill.json(&["init"])?.text("/join_token")?.to_owned();
    for host in hosts.all.iter().skip(1) {
        host.mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], &token)?;
    }
    hosts.all[0].knows(NODES.into())?;
    let (busy, slow) = (Busy::start()?, SlowSyncs::of(hosts.all[1].node.daemon(), SYNC_LASTS)?);
    let_pass(LASTS);
    drop((busy, slow));
    disk_hangs(&hosts).or_fail("a leader whose disk hangs")?;
    for host in &hosts.all {
        expect(blamed(host)?.is_empty(), "no node is called down", blamed(host)?)?;
    }
    stands_still(&hosts).or_fail("a leader that stands still")
}

/// Its name, and which of the hosts it is.
fn leader(hosts: &Hosts) -> Result<(String, usize), Failed> {
    let leader = hosts.all[0].mill.json(&["status"])?.text("/leader")?.to_owned();
    let number = leader.strip_prefix("node-").or_fail(&leader)?.parse::<usize>().or_fail(&leader)?;
    Ok((leader, number - 1))
}

/// It can write nothing down, and gives leadership to one that can.
fn disk_hangs(hosts: &Hosts) -> Result<(), Failed> {
    let (old, at) = leader(hosts)?;
    let _slow = SlowSyncs::of(hosts.all[at].node.daemon(), HANGS)?;
    let other = &hosts.all[(at + 1) % hosts.all.len()].mill;
    let written = other.ok(&["node", "label", &old, "disk=slow"])?;
    expect(written.took < HANGS, "a write doesn't wait for the disk of one", &written)?;
    until("another leads", HANGS, || {
        let status = other.json(&["status"])?;
        Ok(PollResult::at(status.text("/leader").is_ok_and(|now| now != old), status))
    })
}

/// Freezes the leader. The other nodes report it as down and continue. After it wakes it has missed much, and reports
/// no other node as down.
fn stands_still(hosts: &Hosts) -> Result<(), Failed> {
    let (leader, at) = leader(hosts)?;
    let pid = i32::try_from(hosts.all[at].node.daemon()).or_fail("a process id")?;
    processes::stop(pid)?;
    let_pass(STANDS_STILL);
    processes::go_on(pid)?;
    until("it follows another", SETTLES_WITHIN, || {
        let status = hosts.all[at].mill.json(&["status"])?;
        let other = status.text("/leader").is_ok_and(|now| now != leader);
        Ok(PollResult::at(other, status))
    })?;
    hosts.all[at].knows(NODES.into())?;
    for (index, host) in hosts.all.iter().enumerate() {
        let expected = if index == at { BTreeSet::new() } else { [(at + 1).to_string()].into() };
        expect(blamed(host)? == expected, "only who stood still is called down", (index + 1, blamed(host)?))?;
    }
    Ok(())
}

/// The numbers of all nodes that a host's daemon has ever called down.
fn blamed(host: &Host) -> Result<BTreeSet<String>, Failed> {
    let log = fs::read_to_string(host.folder.join("mill.log")).or_fail("a daemon's log")?;
    let lines = log.lines().filter(|line| line.contains("a node's daemon is down"));
    Ok(lines.filter_map(|line| Some(line.rsplit_once("node=")?.1.trim().to_owned())).collect())
}

/// Programs that keep all cores busy.
struct Busy(Vec<Child>);

impl Busy {
    fn start() -> Result<Self, Failed> {
        let count = BUSY * thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let one = |_| Command::new("sh").args(["-c", "while :; do :; done"]).stdin(Stdio::null()).spawn();
        (0..count).map(one).collect::<Result<_, _>>().map(Self).or_fail("can't run sh")
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        for one in &mut self.0 {
            let _ = one.kill();
            let _ = one.wait();
        }
    }
}
