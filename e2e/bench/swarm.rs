//! Measures deploy, rolling update and failover on three hosts, beside Docker Swarm on three other hosts.
//!
//! # Why
//! - **Each step ends when `/proc` shows the wanted processes.** The CLIs can't be compared: Docker's waits five more
//!   seconds to verify a service.
//! - **Swarm uses the host's network**, as Mill does, so it spends no time on an overlay network.
//! - **Neither has a health check**, whose interval would dominate the result. Mill still waits until a new replica
//!   accepts a connection before it stops an old one.
//! - **A follower dies**, so failover includes no election.

use std::fs;
use std::ops::Range;
use std::time::{Duration, Instant};

use super::figures::{beside, say};
use super::{busy, cluster, times};
use crate::harness::docker;
use crate::harness::hosts::Hosts;
use crate::harness::until::{let_pass, poll};
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, Machine, PollResult, Running, processes, until};

const HOSTS: u8 = 6;
const MILL_HOSTS: Range<usize> = 0..3;
const SWARM_HOSTS: Range<usize> = 3..6;
const REPLICAS: usize = 3;

/// A scan of `/proc` takes about a millisecond, which the orchestrators would lack at a shorter interval.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Idle time before each step, so that the cleanup of the previous step isn't measured.
const PAUSE: Duration = Duration::from_secs(1);

const SETTINGS: &str = "3 voters, 3 replicas, cached images, host network, no health check, \
    start-first updates of one replica at a time, default failure detection, no restart delay";

const STEPS: [&str; 3] = [
    "deploy, from the command until 3 replicas run",
    "rolling update, from the command until only 3 new replicas run",
    "failover, from a follower's death until 3 replicas run again",
];

pub(super) fn compare(machine: &mut Machine) -> Result<(), Failed> {
    let mut hosts = Hosts::start(machine, HOSTS)?;
    let mut mill = MillCluster::start(&hosts).or_fail("starting Mill")?;
    let mut swarm = SwarmCluster::start(&hosts).or_fail("starting Swarm")?;
    let mut ours = vec![];
    let mut theirs = vec![];
    for _ in 0..times(machine, 1, 5) {
        ours.push(round(&mut mill, &mut hosts).or_fail("Mill")?);
        theirs.push(round(&mut swarm, &mut hosts).or_fail("Swarm")?);
    }
    let version = SwarmCluster::docker(&hosts, "version --format {{.Server.Version}}")?;
    say(&format!("Mill beside Docker Swarm {version} ({})\nboth: {SETTINGS}", busy(machine)))?;
    for (index, step) in STEPS.iter().enumerate() {
        let column = |rounds: &[[Duration; 3]]| rounds.iter().map(|round| round[index]).collect::<Vec<_>>();
        beside((step, &column(&ours)), ("Swarm", &column(&theirs)))?;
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

struct MillCluster;

impl MillCluster {
    fn start(hosts: &Hosts) -> Result<Self, Failed> {
        cluster::form(&hosts.all[MILL_HOSTS])?;
        warm_up(&Self, hosts)?;
        Ok(Self)
    }
}

impl Orchestrator for MillCluster {
    fn create(&self, hosts: &Hosts, image: &str) -> Result<(), Failed> {
        let config = format!(
            r#"project "bench"
service "web" {{
    image "{image}"
    port 8080
    replicas {REPLICAS}
    update order="start-first" parallel=1
}}
"#
        );
        hosts.all[MILL_HOSTS.start].mill.feed(&["deploy", "--detach", "-f", "-"], &config).map(drop)
    }

    fn update(&self, hosts: &Hosts, image: &str) -> Result<(), Failed> {
        self.create(hosts, image)
    }

    fn remove(&self, hosts: &Hosts) -> Result<(), Failed> {
        hosts.all[MILL_HOSTS.start].mill.ok(&["undeploy", "--yes", "bench"]).map(drop)
    }

    fn is_leader(&self, hosts: &Hosts, index: usize) -> Result<bool, Failed> {
        Ok(cluster::leader(hosts)?.address == hosts.all[index].address)
    }

    fn recover(&mut self, hosts: &Hosts, _index: usize) -> Result<(), Failed> {
        hosts.all[MILL_HOSTS].iter().try_for_each(|host| host.knows(MILL_HOSTS.len()))
    }
}

struct SwarmCluster {
    daemons: Vec<Running>,
}

impl SwarmCluster {
    fn start(hosts: &Hosts) -> Result<Self, Failed> {
        let managers = &hosts.all[SWARM_HOSTS];
        let daemons = managers.iter().map(|host| docker::start(host, hosts.registry()));
        let swarm = Self { daemons: daemons.collect::<Result<_, _>>()? };
        let first = managers[0].address;
        Self::docker(hosts, &format!("swarm init --advertise-addr {first}"))?;
        let token = Self::docker(hosts, "swarm join-token --quiet manager")?;
        for host in &managers[1..] {
            docker::run(
                host,
                &format!("swarm join --advertise-addr {} --token {token} {first}", host.address),
            )?;
        }
        Self::wait_until_ready(hosts)?;
        warm_up(&swarm, hosts)?;
        Ok(swarm)
    }

    fn docker(hosts: &Hosts, arguments: &str) -> Result<String, Failed> {
        docker::run(&hosts.all[SWARM_HOSTS.start], arguments)
    }

    fn wait_until_ready(hosts: &Hosts) -> Result<(), Failed> {
        until("all managers are ready", SETTLES_WITHIN, || {
            let nodes = Self::docker(hosts, "node ls --format {{.Status}}/{{.ManagerStatus}}")?;
            let ready =
                nodes.lines().filter(|node| ["Ready/Leader", "Ready/Reachable"].contains(node)).count();
            Ok(PollResult::at(ready == SWARM_HOSTS.len(), nodes))
        })
    }
}

impl Orchestrator for SwarmCluster {
    fn create(&self, hosts: &Hosts, image: &str) -> Result<(), Failed> {
        // Port 0 lets two replicas share a host. The default restart delay would add 5 s to a failover.
        let options = "--network host --env PORT=0 --restart-delay 0s --update-order start-first --update-parallelism 1";
        let command = format!("service create --detach --name web --replicas {REPLICAS} {options} {image}");
        Self::docker(hosts, &command).map(drop)
    }

    fn update(&self, hosts: &Hosts, image: &str) -> Result<(), Failed> {
        Self::docker(hosts, &format!("service update --detach --image {image} web")).map(drop)
    }

    fn remove(&self, hosts: &Hosts) -> Result<(), Failed> {
        Self::docker(hosts, "service rm web").map(drop)
    }

    fn is_leader(&self, hosts: &Hosts, index: usize) -> Result<bool, Failed> {
        Ok(docker::run(&hosts.all[index], "node inspect self --format {{.ManagerStatus.Leader}}")? == "true")
    }

    fn recover(&mut self, hosts: &Hosts, index: usize) -> Result<(), Failed> {
        self.daemons[index - SWARM_HOSTS.start] = docker::start(&hosts.all[index], hosts.registry())?;
        Self::wait_until_ready(hosts)
    }
}
