//! Runs the benchmark's service with Docker Swarm.

use super::{Orchestrator, REPLICAS, SWARM_HOSTS, warm_up};
use crate::harness::hosts::Hosts;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Failed, PollResult, Running, docker, until};

pub(super) struct SwarmCluster {
    daemons: Vec<Running>,
}

impl SwarmCluster {
    pub(super) fn start(hosts: &Hosts) -> Result<Self, Failed> {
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

    pub(super) fn version(hosts: &Hosts) -> Result<String, Failed> {
        Self::docker(hosts, "version --format {{.Server.Version}}")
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
