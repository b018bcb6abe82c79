//! Tests that `mill adopt` takes a project over from a real Docker, and loses no confirmed write however it ends.

use super::compose::write;
use super::like_docker::{Case, Commands, form_cluster, play};
use super::{Scenario, ScenarioSetup};
use crate::harness::hosts::Hosts;
use crate::harness::{Failed, Machine, docker};

pub(super) const SUCCEEDS: Scenario = Scenario {
    name: "adoption",
    setup: ScenarioSetup::Machine(|machine| run(machine, include_str!("succeeds.txt"))),
};

pub(super) const FAILS: Scenario = Scenario {
    name: "failed_adoption",
    setup: ScenarioSetup::Machine(|machine| run(machine, include_str!("fails.txt"))),
};

pub(super) const INTERRUPTED: Scenario = Scenario {
    name: "interrupted_adoption",
    setup: ScenarioSetup::Machine(|machine| run(machine, include_str!("interrupted.txt"))),
};

const FILES: &[(&str, &str)] =
    &[("compose.yaml", include_str!("compose.yaml")), ("functions.sh", include_str!("functions.sh"))];

/// In the transcript, `compose` is Docker's and `engine` is Mill.
fn run(machine: &Machine, transcript: &'static str) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, 2)?;
    let host = &hosts.all[0];
    let _daemon = docker::start_with_networks(host, hosts.registry())?;
    write(&host.folder.join("token"), form_cluster(&hosts)?)?;
    let commands = Commands {
        compose: format!("env DOCKER_HOST={} docker-compose", docker::SOCKET),
        engine: host.mill.binary().display().to_string(),
    };
    play(&hosts, &Case { files: FILES, transcript }, &commands)
}
