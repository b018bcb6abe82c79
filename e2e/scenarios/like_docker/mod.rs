//! The same Compose file and the same commands give the same results under Docker and Mill.
//!
//! Each case is a Compose file and a transcript. CI checks Mill against the transcripts, and `docker_agrees` checks those against Docker.

mod transcript;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use super::compose::write;
use super::{Scenario, ScenarioSetup};
use crate::harness::hosts::{Host, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::{Context as _, Failed, Machine, docker};

pub(super) const LIFECYCLE: Scenario = Scenario {
    name: "like_docker_lifecycle",
    setup: ScenarioSetup::Machine(|machine| on_mill(machine, 1, &LIFECYCLE_CASE)),
};
pub(super) const COMMANDS: Scenario = Scenario {
    name: "like_docker_commands",
    setup: ScenarioSetup::Machine(|machine| on_mill(machine, 3, &COMMANDS_CASE)),
};
pub(super) const KEYS: Scenario = Scenario {
    name: "like_docker_keys",
    setup: ScenarioSetup::Machine(|machine| on_mill(machine, 1, &KEYS_CASE)),
};

/// They need `dockerd`, and `docker-compose` 2 or later.
pub const ON_DOCKER: &[Scenario] = &[
    Scenario {
        name: "docker_agrees_on_lifecycle",
        setup: ScenarioSetup::Machine(|machine| on_docker(machine, &LIFECYCLE_CASE)),
    },
    Scenario {
        name: "docker_agrees_on_commands",
        setup: ScenarioSetup::Machine(|machine| on_docker(machine, &COMMANDS_CASE)),
    },
    Scenario {
        name: "docker_agrees_on_keys",
        setup: ScenarioSetup::Machine(|machine| on_docker(machine, &KEYS_CASE)),
    },
];

/// Returns true if `docker-compose` is installed, and isn't version 1 as in Debian 12.
pub fn has_docker_compose() -> bool {
    let output = Command::new("docker-compose").args(["version", "--short"]).output();
    output.is_ok_and(|output| output.status.success() && !output.stdout.starts_with(b"1."))
}

struct Case {
    file: &'static str,
    transcript: &'static str,
}

const LIFECYCLE_CASE: Case =
    Case { file: include_str!("lifecycle.yaml"), transcript: include_str!("lifecycle.txt") };
const COMMANDS_CASE: Case =
    Case { file: include_str!("commands.yaml"), transcript: include_str!("commands.txt") };
const KEYS_CASE: Case = Case { file: include_str!("keys.yaml"), transcript: include_str!("keys.txt") };

fn on_mill(machine: &Machine, nodes: u8, case: &Case) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, nodes)?;
    let first = &hosts.all[0];
    let token = first.mill.json(&["init"])?.text("/join_token")?.to_owned();
    for host in hosts.all.iter().skip(1) {
        host.mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], &token)?;
    }
    first.knows(nodes.into())?;
    play(&hosts, first, case, &format!("{} compose", first.mill.binary().display()))
}

fn on_docker(machine: &Machine, case: &Case) -> Result<(), Failed> {
    if !has_docker_compose() {
        return Err(Failed::because("Docker Compose 2 or later must be in PATH as `docker-compose`"));
    }
    let hosts = Hosts::start(machine, 1)?;
    let host = &hosts.all[0];
    let _daemon = docker::start_with_networks(host, hosts.registry())?;
    play(&hosts, host, case, &format!("env DOCKER_HOST={} docker-compose", docker::SOCKET))
}

/// Runs a case in a new project directory. `compose` is the command that the transcript calls so.
fn play(hosts: &Hosts, host: &Host, case: &Case, compose: &str) -> Result<(), Failed> {
    let (project, programs) = (host.folder.join("my_app"), host.folder.join("programs"));
    [&project, &programs].into_iter().try_for_each(fs::create_dir_all).or_fail("a folder")?;
    write(&project.join("compose.yaml"), case.file)?;
    write(&programs.join("compose"), format!("#!/bin/sh\nexec {compose} \"$@\"\n"))?;
    fs::set_permissions(programs.join("compose"), fs::Permissions::from_mode(0o755)).or_fail("a program")?;
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
    transcript::check(case.transcript, |line| {
        let mut shell = host.command("sh");
        shell.args(["-c", &format!("cd \"$0\" && {{ {line}\n}}")]).arg(&project);
        shell.env("PATH", &path).env("HOME", &host.folder).env("REGISTRY", hosts.registry().to_string());
        shell.env_remove("XDG_CONFIG_HOME").env_remove("DOCKER_CONTEXT").env_remove("DOCKER_CONFIG");
        shell
    })
}
