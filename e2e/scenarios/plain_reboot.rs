//! systemd reboots the leader while a container of another node calls a replicated service.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::{Scenario, ScenarioSetup};
use crate::harness::cli::Mill;
use crate::harness::failed::expect;
use crate::harness::servers::Servers;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, Machine, PollResult, until};

pub(super) const PLAIN_REBOOT: Scenario =
    Scenario { name: "plain_reboot", setup: ScenarioSetup::Servers(plain_reboot) };

/// Time for an installation or a reboot, on cores that other scenarios use too.
const MACHINE_TIMEOUT: Duration = Duration::from_secs(300);

/// `once` takes longer to stop than the daemon's unit may without an extension.
const COMPOSE: &str = r#"name: notes
services:
  site:
    image: APPS
    command: [hello]
    expose: [3000]
    deploy: {mode: global}
  caller:
    image: BUSYBOX
    command: [sh, -c, "while sleep 0.05; do timeout 10 wget -qO /dev/null http://site:3000/health && echo ok || echo failed; done >/calls"]
    depends_on: {site: {condition: service_healthy}}
    x-mill: {node: box-2}
  once:
    image: BUSYBOX
    command: [sleep, inf]
    restart: "no"
    pre_stop: [{command: [sh, -c, "test -e /data/hook || sleep 32; echo done >/data/hook"]}]
    stop_grace_period: 1m
    stop_signal: SIGKILL
    volumes: [data:/data]
    x-mill: {node: box}
volumes:
  data:
"#;

fn plain_reboot(_: &Machine, mut servers: Servers, deb: &Path) -> Result<(), Failed> {
    let laptop = servers.laptop.clone();
    let deb = deb.to_str().or_fail("the package's path")?;
    let init = ["init", "--yes", "--from", deb, "root@10.77.0.1", "root@10.77.0.2", "root@10.77.0.3"];
    run_with_boots(&mut servers, &init)?;
    let compose = COMPOSE
        .replace("APPS", &servers.image("apps:1"))
        .replace("BUSYBOX", &servers.image("busybox:debian"));
    fs::write(laptop.home().join("compose.yaml"), compose).or_fail("the Compose file")?;
    laptop.ok(&["up"])?;

    servers.all[0].run(&["systemctl", "--no-block", "reboot"])?;
    until("the machine is off", MACHINE_TIMEOUT, || Ok(PollResult::at(servers.all[0].is_off()?, "it runs")))?;
    servers.power_on(0)?;
    await_phases(&laptop, "site", &["healthy"; 3])?;
    let calls = laptop.ok(&["exec", "caller", "--", "sh", "-c", "sort /calls | uniq -c"])?;
    expect(calls.out.contains("ok") && !calls.out.contains("failed"), "each call is answered", calls)?;

    await_phases(&laptop, "once", &["completed"])?;
    laptop.ok(&["start", "once"])?;
    laptop.ok(&["exec", "once", "--", "cat", "/data/hook"])?;
    run_with_boots(&mut servers, &["reboot", "--yes", "box"])?;
    await_phases(&laptop, "once", &["healthy"])
}

/// Runs a command of the laptop, and powers the first server on whenever it is off.
fn run_with_boots(servers: &mut Servers, args: &[&str]) -> Result<(), Failed> {
    let mut command = servers.laptop.begin(args)?;
    until("the command ends", MACHINE_TIMEOUT, || {
        if servers.all[0].is_off()? {
            servers.power_on(0)?;
        }
        Ok(PollResult::at(command.has_ended()?, command.said()))
    })?;
    let ended = command.ended()?;
    expect(ended.code == 0, "the command succeeds", ended)
}

fn await_phases(laptop: &Mill, service: &str, expected: &[&str]) -> Result<(), Failed> {
    until(&format!("{service} is {expected:?}"), SETTLES_WITHIN, || {
        let allocs = laptop.json(&["allocs", service])?;
        let phases: Vec<_> =
            allocs.as_array().into_iter().flatten().map(|alloc| alloc["phase"].clone()).collect();
        Ok(PollResult::at(phases == expected, allocs))
    })
}
