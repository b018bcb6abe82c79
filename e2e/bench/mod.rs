//! Measurements beside the peers, in the same run on the same machine. They print and judge no time; they fail when
//! what they measure didn't happen.
//!
//! What needs rooms of Mill itself is measured by examples of the crates that may see them, which `cargo xtask bench`
//! runs too: `placements` and `appends` in `tests/sim`, `proposals` in `tests`.
//!
//! # Why
//! - **Interleaved.** A shared machine changes its mind within seconds; so each round measures Mill and its peer one
//!   right after the other, and the ratio is the median of the rounds' ratios.
//! - **Counted and spread.** A median without its count and its p10 and p90 says nothing.

mod adoption;
mod backup_pause;
mod backups;
mod cluster;
mod deploy;
mod edit;
mod etcd;
mod exec;
mod figures;
mod footprint;
mod http_load;
mod idle;
mod ingress;
mod load;
mod logs;
mod mesh;
mod mirror;
mod network;
mod orchestrators;
mod peers;
mod requests;
mod scale;
mod services;
mod sockets;
mod start;
mod tasks;
mod writes;

use crate::harness::Machine;
use crate::scenarios::{Scenario, ScenarioSetup};

/// All measurements. Their results are shown, pass or fail.
pub const BENCHES: &[Scenario] = &[
    Scenario { name: "bench_deploy", setup: ScenarioSetup::Node(deploy::cached_image) },
    Scenario { name: "bench_exec", setup: ScenarioSetup::Node(exec::latency) },
    Scenario { name: "bench_fifty", setup: ScenarioSetup::Node(footprint::fifty_and_a_hundred) },
    Scenario { name: "bench_requests", setup: ScenarioSetup::Node(requests::answered) },
    Scenario { name: "bench_ingress", setup: ScenarioSetup::Addressed(ingress::beside_others) },
    Scenario { name: "bench_services", setup: ScenarioSetup::Addressed(services::ways) },
    Scenario { name: "bench_writes", setup: ScenarioSetup::Node(writes::through_the_api) },
    Scenario { name: "bench_sockets", setup: ScenarioSetup::Node(sockets::bind_and_connect) },
    Scenario { name: "bench_tasks", setup: ScenarioSetup::Node(tasks::spawned) },
    Scenario { name: "bench_logs", setup: ScenarioSetup::Node(logs::beside_grep) },
    Scenario { name: "bench_start", setup: ScenarioSetup::Node(start::to_ready) },
    // These take minutes, and need restic, etcd, Docker and wireguard-go.
    Scenario { name: "bench_backups", setup: ScenarioSetup::Node(backups::beside_restic) },
    Scenario { name: "bench_backup_pause", setup: ScenarioSetup::Guest(backup_pause::beside_a_copy) },
    Scenario { name: "bench_mirror", setup: ScenarioSetup::Guests(mirror::run) },
    Scenario { name: "bench_cluster", setup: ScenarioSetup::Machine(cluster::run) },
    Scenario { name: "bench_orchestrators", setup: ScenarioSetup::Machine(orchestrators::compare) },
    Scenario { name: "bench_network", setup: ScenarioSetup::Machine(network::beside_docker) },
    Scenario { name: "bench_edit", setup: ScenarioSetup::Machine(edit::beside_docker) },
    Scenario { name: "bench_adoption", setup: ScenarioSetup::Machine(adoption::downtime) },
    Scenario { name: "bench_mesh", setup: ScenarioSetup::Machine(mesh::between_two) },
    Scenario { name: "bench_idle", setup: ScenarioSetup::Machine(idle::leader) },
    Scenario { name: "bench_nodes", setup: ScenarioSetup::Machine(idle::nodes) },
];

/// Returns the number of repetitions of a measurement: `short`, or `long` if full counts are requested.
fn times(machine: &Machine, short: usize, long: usize) -> usize {
    if machine.long { long } else { short }
}

/// Returns the comma-separated items of an environment variable, or `None` if it is unset or empty.
fn selection(variable: &str) -> Option<Vec<String>> {
    let list = std::env::var(variable).ok().filter(|list| !list.is_empty())?;
    Some(list.split(',').map(|item| item.trim().to_owned()).collect())
}

/// Returns the machine's other load, as the kernel reports it. Figures from a busy machine are worth little.
fn busy(machine: &Machine) -> String {
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load: Vec<&str> = load.split(' ').take(3).collect();
    format!("load {}, {} counts", load.join(" "), if machine.long { "full" } else { "short" })
}
