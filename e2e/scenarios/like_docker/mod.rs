//! The same Compose file and the same commands give the same results under Docker and Mill.
//!
//! Each case is a Compose file and a transcript. CI checks Mill against the transcripts, and `docker_agrees` checks those against Docker.

mod applications;
mod transcript;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

pub use self::applications::APPLICATIONS;
use super::compose::write;
use super::{Scenario, ScenarioSetup, adoption};
use crate::harness::hosts::Hosts;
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
pub(super) const DATA: Scenario = Scenario {
    name: "like_docker_data",
    setup: ScenarioSetup::Machine(|machine| from_a_client(&Hosts::start(machine, 3)?, &DATA_CASE)),
};

/// They need `dockerd`, and `docker-compose` 2 or later.
pub const ON_DOCKER: &[Scenario] = &[
    adoption::SUCCEEDS,
    adoption::FAILS,
    adoption::INTERRUPTED,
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
    Scenario {
        name: "docker_agrees_on_data",
        setup: ScenarioSetup::Machine(|machine| on_docker(machine, &DATA_CASE)),
    },
    Scenario {
        name: "docker_agrees_on_mediawiki",
        setup: ScenarioSetup::Application(|machine| on_docker(machine, &applications::MEDIAWIKI)),
    },
    Scenario {
        name: "docker_agrees_on_synapse",
        setup: ScenarioSetup::Application(|machine| on_docker(machine, &applications::SYNAPSE)),
    },
    Scenario {
        name: "docker_agrees_on_node_red",
        setup: ScenarioSetup::Application(|machine| on_docker(machine, &applications::NODE_RED)),
    },
];

/// Returns true if `docker-compose` is installed, and isn't version 1 as in Debian 12.
pub fn has_docker_compose() -> bool {
    let output = Command::new("docker-compose").args(["version", "--short"]).output();
    output.is_ok_and(|output| output.status.success() && !output.stdout.starts_with(b"1."))
}

pub(super) struct Case {
    /// The project's files, each with its path.
    pub(super) files: &'static [(&'static str, &'static str)],
    pub(super) transcript: &'static str,
}

const LIFECYCLE_CASE: Case = Case {
    files: &[("compose.yaml", include_str!("lifecycle.yaml"))],
    transcript: include_str!("lifecycle.txt"),
};
const COMMANDS_CASE: Case = Case {
    files: &[("compose.yaml", include_str!("commands.yaml"))],
    transcript: include_str!("commands.txt"),
};
const KEYS_CASE: Case =
    Case { files: &[("compose.yaml", include_str!("keys.yaml"))], transcript: include_str!("keys.txt") };
const DATA_CASE: Case =
    Case { files: &[("compose.yaml", include_str!("data.yaml"))], transcript: include_str!("data.txt") };

/// The commands that a transcript calls `compose` and `engine`.
pub(super) struct Commands {
    pub(super) compose: String,
    pub(super) engine: String,
}

fn on_mill(machine: &Machine, nodes: u8, case: &Case) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, nodes)?;
    form_cluster(&hosts)?;
    let engine = hosts.all[0].mill.binary().display().to_string();
    play(&hosts, case, &Commands { compose: format!("{engine} compose"), engine })
}

/// Runs a case through the API's port, as a laptop does, so that no node can mount the project's directory.
pub(super) fn from_a_client(hosts: &Hosts, case: &Case) -> Result<(), Failed> {
    let token = form_cluster(hosts)?;
    let engine = format!(
        "env MILL_ADDR=https://10.77.0.2:4400 MILL_TOKEN={token} {}",
        hosts.all[0].mill.binary().display()
    );
    play(hosts, case, &Commands { compose: format!("{engine} compose"), engine })
}

/// Returns the admin's token.
pub(super) fn form_cluster(hosts: &Hosts) -> Result<String, Failed> {
    let first = &hosts.all[0];
    let created = first.mill.json(&["init"])?;
    for host in hosts.all.iter().skip(1) {
        host.mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], created.text("/join_token")?)?;
    }
    first.knows(hosts.all.len())?;
    Ok(created.text("/admin_token")?.to_owned())
}

fn on_docker(machine: &Machine, case: &Case) -> Result<(), Failed> {
    if !has_docker_compose() {
        return Err(Failed::because("Docker Compose 2 or later must be in PATH as `docker-compose`"));
    }
    let hosts = Hosts::start(machine, 1)?;
    let host = &hosts.all[0];
    let _daemon = docker::start_with_networks(host, hosts.registry())?;
    let engine = format!("env DOCKER_HOST={} docker", docker::SOCKET);
    play(&hosts, case, &Commands { compose: format!("{engine}-compose"), engine })
}

/// Runs a case in a new project directory of the first host.
pub(super) fn play(hosts: &Hosts, case: &Case, commands: &Commands) -> Result<(), Failed> {
    let host = &hosts.all[0];
    let (project, programs) = (host.folder.join("my_app"), host.folder.join("programs"));
    [&project, &programs].into_iter().try_for_each(fs::create_dir_all).or_fail("a folder")?;
    for (name, text) in case.files {
        let path = project.join(name);
        fs::create_dir_all(path.parent().unwrap_or(&project)).or_fail("a folder")?;
        write(&path, *text)?;
    }
    for (name, command) in [("compose", &commands.compose), ("engine", &commands.engine)] {
        write(&programs.join(name), format!("#!/bin/sh\nexec {command} \"$@\"\n"))?;
        fs::set_permissions(programs.join(name), fs::Permissions::from_mode(0o755)).or_fail("a program")?;
    }
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
    transcript::check(case.transcript, |line| {
        let mut shell = host.command("sh");
        shell.args(["-c", &format!("cd \"$0\" && {{ {line}\n}}")]).arg(&project);
        shell.env("PATH", &path).env("HOME", &host.folder).env("REGISTRY", hosts.registry().to_string());
        shell.env_remove("XDG_CONFIG_HOME").env_remove("DOCKER_CONTEXT").env_remove("DOCKER_CONFIG");
        shell
    })
}
