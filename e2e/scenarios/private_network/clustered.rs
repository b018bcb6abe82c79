//! Programs that tell each other their own addresses form clusters: Redis Sentinel, Redis Cluster and Erlang distribution.

use std::time::Duration;

use super::Cluster;
use crate::harness::{Failed, Machine, PollResult, until};
use crate::scenarios::compose::write;
use crate::scenarios::{Scenario, ScenarioSetup};

pub(in crate::scenarios) const CLUSTERED: Scenario =
    Scenario { name: "clustered_programs", setup: ScenarioSetup::Machine(|machine| run(machine, 3)) };
pub(in crate::scenarios) const CLUSTERED_ON_ONE: Scenario =
    Scenario { name: "clustered_programs_on_one", setup: ScenarioSetup::Machine(|machine| run(machine, 1)) };

/// RabbitMQ takes 10 s of an idle core to start.
const FORMS_WITHIN: Duration = Duration::from_secs(120);

const RABBITMQCTL: &str = "/usr/lib/rabbitmq/bin/rabbitmqctl";

fn run(machine: &Machine, nodes: u8) -> Result<(), Failed> {
    let cluster = Cluster::form(machine, nodes, &[])?;
    write(&cluster.first().folder.join("compose.yaml"), include_str!("clustered.yaml"))?;
    cluster.up("")?;

    let shards = "clusters-shard-1:6379 clusters-shard-2:6379 clusters-shard-3:6379";
    says(
        &cluster,
        "replica",
        &format!("redis-cli --cluster create {shards} --cluster-yes"),
        "All 16384 slots covered",
    )?;
    for key in ["a", "b", "c"] {
        says(&cluster, "replica", &format!("redis-cli -c -h shard set {key} 1"), "OK")?;
    }

    let sentinel = "redis-cli -h sentinel -p 26379 sentinel";
    let replica = cluster.address("clusters/replica")?;
    for number in 1..=3 {
        let own = sentinel.replace("-h sentinel", &format!("-h clusters-sentinel-{number}"));
        says(&cluster, "replica", &format!("{own} ckquorum main"), "OK 3 usable")?;
        says(&cluster, "replica", &format!("{own} replicas main"), &replica)?;
    }
    cluster.first().mill.ok(&["stop", "clusters/primary"])?;
    says(&cluster, "replica", &format!("{sentinel} get-master-addr-by-name main"), &replica)?;
    says(&cluster, "replica", "redis-cli role", "master")?;

    says(&cluster, "rabbit1", &format!("{RABBITMQCTL} list_vhosts"), "name")?;
    for step in ["stop_app", "join_cluster rabbit@rabbit1", "start_app"] {
        says(&cluster, "rabbit2", &format!("{RABBITMQCTL} {step}"), "")?;
    }
    says(&cluster, "rabbit1", &format!("{RABBITMQCTL} eval nodes()."), "rabbit@rabbit2")
}

/// Waits until a command in a service's container succeeds and prints a text.
fn says(cluster: &Cluster, service: &str, command: &str, wanted: &str) -> Result<(), Failed> {
    let service = format!("clusters/{service}");
    let arguments: Vec<&str> = ["exec", &service, "--"].into_iter().chain(command.split(' ')).collect();
    until(&format!("`{command}` says {wanted}"), FORMS_WITHIN, || {
        let ran = cluster.first().mill.run(&arguments)?;
        Ok(PollResult::at(ran.code == 0 && ran.out.contains(wanted), ran))
    })
}
