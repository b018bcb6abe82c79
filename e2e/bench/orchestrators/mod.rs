//! Measures deploy, rolling update and failover on three hosts, beside Docker Swarm and Nomad on three others each.
//!
//! # Why
//! - **Each step ends when `/proc` shows the wanted processes.** The CLIs can't be compared: Docker's waits five more
//!   seconds to verify a service.
//! - **The peers use the host's network**, as Mill does, so they spend no time on an overlay network.
//! - **None has a health check**, whose interval would dominate the result. Mill still waits until a new replica
//!   accepts a connection before it stops an old one.
//! - **A follower dies**, so failover includes no election.

mod mill;
mod nomad;
mod swarm;

use std::fs;
use std::ops::Range;
use std::time::{Duration, Instant};

use self::mill::MillCluster;
use self::nomad::NomadCluster;
use self::swarm::SwarmCluster;
use super::figures::{beside, say};
use super::{busy, times};
use crate::harness::hosts::Hosts;
use crate::harness::until::{let_pass, poll};
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, Machine, PollResult, processes, until};

const HOSTS: u8 = 9;
const MILL_HOSTS: Range<usize> = 0..3;
const SWARM_HOSTS: Range<usize> = 3..6;
const NOMAD_HOSTS: Range<usize> = 6..9;
const REPLICAS: usize = 3;

/// A scan of `/proc` takes about a millisecond, which the orchestrators would lack at a shorter interval.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Idle time before each step, so that the cleanup of the previous step isn't measured.
const PAUSE: Duration = Duration::from_secs(1);

const SETTINGS: &str = "3 voters, 3 replicas, cached images, host network, no health check, \
    updates of one replica at a time (start-first, but stop-first with Nomad), default failure detection, no restart delay";

const STEPS: [&str; 3] = [
    "deploy, from the command until 3 replicas run",
    "rolling update, from the command until only 3 new replicas run",
    "failover, from a follower's death until 3 replicas run again",
];

pub(super) fn compare(machine: &mut Machine) -> Result<(), Failed> {
    let mut hosts = Hosts::start(machine, HOSTS)?;
    let mut mill = MillCluster::start(&hosts).or_fail("starting Mill")?;
    let mut swarm = SwarmCluster::start(&hosts).or_fail("starting Swarm")?;
    let mut nomad = NomadCluster::start(&hosts).or_fail("starting Nomad")?;

    let mut of_mill = vec![];
    let mut of_swarm = vec![];
    let mut of_nomad = vec![];
    for _ in 0..times(machine, 1, 5) {
        of_mill.push(round(&mut mill, &mut hosts).or_fail("Mill")?);
        of_swarm.push(round(&mut swarm, &mut hosts).or_fail("Swarm")?);
        of_nomad.push(round(&mut nomad, &mut hosts).or_fail("Nomad")?);
    }

    let peers = [
        (format!("Docker Swarm {}", SwarmCluster::version(&hosts)?), of_swarm),
        (format!("Nomad {}", NomadCluster::version(&hosts)?), of_nomad),
    ];
    say(&format!("{SETTINGS} ({})", busy(machine)))?;
    for (index, step) in STEPS.iter().enumerate() {
        let column = |rounds: &[[Duration; 3]]| rounds.iter().map(|round| round[index]).collect::<Vec<_>>();
        for (peer, rounds) in &peers {
            beside((step, &column(&of_mill)), (peer, &column(rounds)))?;
        }
    }
    Ok(())
}

/// A cluster that runs one service. `create` and `update` don't wait for the replicas.
trait Orchestrator {
    fn create(&self, hosts: &Hosts, image: &str) -> Result<(), Failed>;
    fn update(&self, hosts: &Hosts, image: &str) -> Result<(), Failed>;
    fn remove(&self, hosts: &Hosts) -> Result<(), Failed>;
    fn is_leader(&self, hosts: &Hosts, index: usize) -> Result<bool, Failed>;
    /// Brings a rebooted host back into the cluster, and waits until all nodes are ready.
    fn recover(&mut self, hosts: &Hosts, index: usize) -> Result<(), Failed>;
}

/// Returns the duration of each of [`STEPS`].
fn round(orchestrator: &mut impl Orchestrator, hosts: &mut Hosts) -> Result<[Duration; 3], Failed> {
    let deploy = time_step("v1", || orchestrator.create(hosts, &hosts.image("hello:v1")))?;
    let update = time_step("v2", || orchestrator.update(hosts, &hosts.image("hello:v2")))?;
    let victim = follower_with_replica(orchestrator, hosts)?;
    let failover = time_step("v2", || hosts.all[victim].kill())?;
    hosts.boot(victim)?;
    orchestrator.recover(hosts, victim)?;
    remove_service(orchestrator, hosts)?;
    Ok([deploy, update, failover])
}

/// Returns the time from the start of `action` until exactly [`REPLICAS`] processes run, all of this version.
fn time_step(version: &str, action: impl FnOnce() -> Result<(), Failed>) -> Result<Duration, Failed> {
    let variable = format!("VERSION={version}");
    let has_version = |pid: &i32| {
        let environment = fs::read_to_string(format!("/proc/{pid}/environ"));
        environment.is_ok_and(|environment| environment.split('\0').any(|entry| entry == variable))
    };
    let_pass(PAUSE);
    let start = Instant::now();
    action()?;
    poll(POLL_INTERVAL, &format!("{REPLICAS} replicas of {version} run"), SETTLES_WITHIN, || {
        let replicas = processes::apps("hello");
        Ok(PollResult::at(replicas.len() == REPLICAS && replicas.iter().all(has_version), replicas))
    })?;
    Ok(start.elapsed())
}

fn follower_with_replica(orchestrator: &impl Orchestrator, hosts: &Hosts) -> Result<usize, Failed> {
    let replicas = processes::apps("hello");
    for (index, host) in hosts.all.iter().enumerate() {
        if replicas.iter().any(|pid| host.has_process(*pid)) && !orchestrator.is_leader(hosts, index)? {
            return Ok(index);
        }
    }
    Err(Failed::because("no follower runs a replica"))
}

fn remove_service(orchestrator: &impl Orchestrator, hosts: &Hosts) -> Result<(), Failed> {
    orchestrator.remove(hosts)?;
    until("no replica runs", SETTLES_WITHIN, || {
        let replicas = processes::apps("hello");
        Ok(PollResult::at(replicas.is_empty(), replicas))
    })
}

/// Runs both images once, so that the nodes have pulled them.
fn warm_up(orchestrator: &impl Orchestrator, hosts: &Hosts) -> Result<(), Failed> {
    for version in ["v1", "v2"] {
        time_step(version, || orchestrator.create(hosts, &hosts.image(&format!("hello:{version}"))))?;
        remove_service(orchestrator, hosts)?;
    }
    Ok(())
}
