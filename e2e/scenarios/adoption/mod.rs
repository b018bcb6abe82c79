//! Tests that `mill adopt` takes a project over from a real Docker, and loses no confirmed write however it ends.

use super::compose::write;
use super::like_docker::{Case, Commands, form_cluster, play};
use super::{Scenario, ScenarioSetup};
use crate::harness::hosts::Hosts;
use crate::harness::{Failed, Machine, docker};

pub(super) const SUCCEEDS: Scenario = Scenario {
    name: "adoption",
    setup: ScenarioSetup::Machine(|machine| run(machine, FILES, include_str!("succeeds.txt"))),
};

pub(super) const FAILS: Scenario = Scenario {
    name: "failed_adoption",
    setup: ScenarioSetup::Machine(|machine| run(machine, FILES, include_str!("fails.txt"))),
};

pub(super) const INTERRUPTED: Scenario = Scenario {
    name: "interrupted_adoption",
    setup: ScenarioSetup::Machine(|machine| run(machine, FILES, include_str!("interrupted.txt"))),
};

/// Two projects behind one proxy are adopted under load, and return to Docker.
pub const WHOLE_HOST: Scenario = Scenario {
    name: "adoption_of_a_host",
    setup: ScenarioSetup::Machine(|machine| run(machine, HOST_FILES, include_str!("host/transcript.txt"))),
};

const HOST_FILES: &[(&str, &str)] = &[
    ("functions.sh", include_str!("functions.sh")),
    ("host.sh", include_str!("host/host.sh")),
    ("proxy/compose.yaml", include_str!("host/proxy.yaml")),
    ("proxy/conf/nginx.conf", include_str!("host/nginx.conf")),
    ("shop/compose.yaml", include_str!("host/shop.yaml")),
];

const FILES: &[(&str, &str)] =
    &[("compose.yaml", include_str!("compose.yaml")), ("functions.sh", include_str!("functions.sh"))];

/// In the transcript, `compose` is Docker's and `engine` is Mill.
fn run(
    machine: &Machine,
    files: &'static [(&'static str, &'static str)],
    transcript: &'static str,
) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, 2)?;
    let host = &hosts.all[0];
    let _daemon = docker::start_with_networks(host, hosts.registry())?;
    write(&host.folder.join("token"), form_cluster(&hosts)?)?;
    let commands = Commands {
        compose: format!("env DOCKER_HOST={} docker-compose", docker::SOCKET),
        engine: host.mill.binary().display().to_string(),
    };
    play(&hosts, &Case { files, transcript }, &commands)
}
