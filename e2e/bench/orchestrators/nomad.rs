//! Runs the benchmark's service with Nomad and its Docker driver. Each agent is a server and a client.

use std::fs;

use serde_json::{Value, json};

use super::{NOMAD_HOSTS, Orchestrator, REPLICAS, warm_up};
use crate::harness::hosts::{Host, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, PollResult, Running, docker, until};

/// Nomad would create its cgroups at the root of the machine's hierarchies, where no one removes them.
const START_WITHOUT_CGROUPS: &str =
    r#"umount --recursive --lazy /sys/fs/cgroup && exec nomad agent -config "$0""#;

pub(super) struct NomadCluster {
    /// Each host's dockerd and agent.
    daemons: Vec<[Running; 2]>,
}

impl NomadCluster {
    pub(super) fn start(hosts: &Hosts) -> Result<Self, Failed> {
        let daemons = hosts.all[NOMAD_HOSTS].iter().map(|host| start_daemons(hosts, host));
        let nomad = Self { daemons: daemons.collect::<Result<_, _>>()? };
        wait_until_ready(hosts)?;
        warm_up(&nomad, hosts)?;
        Ok(nomad)
    }

    pub(super) fn version(hosts: &Hosts) -> Result<String, Failed> {
        Ok(get(hosts, "agent/self")?.text("/config/Version/Version")?.to_owned())
    }
}

impl Orchestrator for NomadCluster {
    fn create(&self, hosts: &Hosts, image: &str) -> Result<(), Failed> {
        // The default `min_healthy_time` would add 10 s for each replica.
        let job = format!(
            r#"job "web" {{
  group "web" {{
    count = {REPLICAS}
    update {{
      max_parallel = 1
      health_check = "task_states"
      min_healthy_time = "0s"
    }}
    task "web" {{
      driver = "docker"
      env {{ PORT = "0" }}
      config {{
        image = "{image}"
        network_mode = "host"
      }}
    }}
  }}
}}
"#
        );
        let first = &hosts.all[NOMAD_HOSTS.start];
        let file = first.folder.join("web.nomad.hcl");
        fs::write(&file, job).or_fail(file.display())?;
        first.run(&format!("nomad job run -detach {}", file.display())).map(drop)
    }

    fn update(&self, hosts: &Hosts, image: &str) -> Result<(), Failed> {
        self.create(hosts, image)
    }

    fn remove(&self, hosts: &Hosts) -> Result<(), Failed> {
        hosts.all[NOMAD_HOSTS.start].run("nomad job stop -detach -purge web").map(drop)
    }

    fn is_leader(&self, hosts: &Hosts, index: usize) -> Result<bool, Failed> {
        Ok(get(hosts, "status/leader")?.text("")?.starts_with(&format!("{}:", hosts.all[index].address)))
    }

    fn recover(&mut self, hosts: &Hosts, index: usize) -> Result<(), Failed> {
        self.daemons[index - NOMAD_HOSTS.start] = start_daemons(hosts, &hosts.all[index])?;
        wait_until_ready(hosts)
    }
}

fn start_daemons(hosts: &Hosts, host: &Host) -> Result<[Running; 2], Failed> {
    let dockerd = docker::start(host, hosts.registry())?;

    let servers: Vec<String> = hosts.all[NOMAD_HOSTS].iter().map(|it| it.address.to_string()).collect();
    let config = json!({
        "name": host.address.to_string(),
        "data_dir": host.folder.join("nomad"),
        "advertise": {"http": host.address, "rpc": host.address, "serf": host.address},
        "disable_update_check": true,
        "consul": {"auto_advertise": false, "server_auto_join": false, "client_auto_join": false},
        "server": {
            "enabled": true,
            "bootstrap_expect": servers.len(),
            "server_join": {"retry_join": servers, "retry_interval": "1s"},
            "default_scheduler_config": {"scheduler_algorithm": "spread"},
        },
        "client": {
            "enabled": true,
            "network_interface": "eth0",
            "options": {
                "driver.allowlist": "docker",
                // These ask the metadata addresses of cloud providers, and for other HashiCorp products.
                "fingerprint.denylist": "env_aws,env_azure,env_digitalocean,env_gce,consul,vault",
            },
        },
        "plugin": {"docker": {"config": {"endpoint": docker::SOCKET, "gc": [{"image": false}]}}},
    });
    let file = host.folder.join("nomad.json");
    fs::write(&file, config.to_string()).or_fail(file.display())?;

    let mut command = host.command("unshare");
    command.args(["--mount", "sh", "-c", START_WITHOUT_CGROUPS]).arg(file);
    let agent = Running::start(command)?;
    agent.says("Nomad agent started")?;
    Ok([dockerd, agent])
}

fn wait_until_ready(hosts: &Hosts) -> Result<(), Failed> {
    until("all agents are ready, and vote", SETTLES_WITHIN, || {
        let nodes = get(hosts, "nodes")?;
        let is_ready =
            |node: &&Value| node.is("/Status", "ready") && node["Drivers"]["docker"]["Healthy"] == true;
        let ready = nodes.list("")?.iter().filter(is_ready).count();

        let health = get(hosts, "operator/autopilot/health")?;
        let is_redundant = health.number("/FailureTolerance")? == 1;
        Ok(PollResult::at(ready == NOMAD_HOSTS.len() && is_redundant, (nodes, health)))
    })
}

fn get(hosts: &Hosts, path: &str) -> Result<Value, Failed> {
    let answer = hosts.all[NOMAD_HOSTS.start].fetch(&format!("http://127.0.0.1:4646/v1/{path}"))?;
    serde_json::from_str(&answer).or_fail(&answer)
}
