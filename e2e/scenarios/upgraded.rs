//! A cluster goes from the version before to this one, a node at a time: both work together meanwhile, and what only the new
//! one knows begins with the last node.

use std::fs;
use std::path::Path;

use super::{Scenario, ScenarioSetup};
use crate::harness::failed::expect;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::world::{SETTLES_WITHIN, endpoint, observed, settled};
use crate::harness::{Context as _, Failed, Machine, PollResult, until};

pub(super) const FROM_BF3EBD3: Scenario =
    Scenario { name: "rolling_upgrade_bf3ebd3", setup: ScenarioSetup::Older("bf3ebd3", with_same_features) };
pub(super) const FROM_D4583BA: Scenario =
    Scenario { name: "rolling_upgrade_d4583ba", setup: ScenarioSetup::Older("d4583ba", with_same_features) };
pub(super) const FROM_2A6A27C: Scenario =
    Scenario { name: "rolling_upgrade_2a6a27c", setup: ScenarioSetup::Older("2a6a27c", with_volume) };
pub(super) const FROM_071FAA5: Scenario =
    Scenario { name: "rolling_upgrade", setup: ScenarioSetup::Older("071faa5", with_compose_project) };
pub(super) const FROM_570E751: Scenario =
    Scenario { name: "rolling_upgrade_570e751", setup: ScenarioSetup::Older("570e751", with_config_file) };

const NODES: usize = 3;

fn config(hosts: &Hosts, version: &str) -> String {
    let image = hosts.image("apps:1");
    format!(
        r#"project "shop"
service "web" {{
    image "{image}"
    command "hello"
    port 3000
    replicas {NODES}
    cpu 0.1
    memory "32M"
    env {{ VERSION "{version}" }}
    health path="/health" interval="1s"
}}
"#
    )
}

fn with_config_file(machine: &Machine, older: &Path) -> Result<(), Failed> {
    upgraded(&mut old_cluster(machine, older, "")?, machine.mill.binary())
}

/// The release has all fields that [`last`] tries, so nothing is refused during its upgrade.
fn with_same_features(machine: &Machine, older: &Path) -> Result<(), Failed> {
    let mut hosts = old_cluster(machine, older, "on-deploy #false")?;
    upgrade_all_but_last(&mut hosts, machine.mill.binary())?;
    let ran = lives(&hosts)?;
    upgrade(&mut hosts.all[2], machine.mill.binary()).or_fail("the last")?;
    expect(lives(&hosts)? == ran, "an upgrade restarts nothing", lives(&hosts)?)?;
    deploys(&hosts, 2, "v4")
}

/// The release didn't record that a volume has data. After the upgrade, such a volume isn't created again.
fn with_volume(machine: &Machine, older: &Path) -> Result<(), Failed> {
    let mut hosts = old_cluster(machine, older, "on-deploy #false")?;
    let mill = hosts.all[0].mill.clone();
    let service = format!("image: '{}', command: sleeper, volumes: ['data:/data']", hosts.image("apps:1"));
    let file = format!("name: blog\nservices: {{db: {{{service}}}}}\nvolumes: {{data: }}");
    fs::write(mill.home().join("blog.yaml"), file).or_fail("a Compose file")?;
    mill.ok(&["up", "-f", "blog.yaml"])?;
    mill.ok(&["exec", "blog/db", "--", "/bin/sh", "-c", "echo kept > /data/note"])?;
    mill.ok(&["down", "-f", "blog.yaml"])?;
    let mut directories = hosts.all.iter().map(|host| host.node.data().join("volumes/blog"));
    let directory = directories.find(|path| path.exists()).or_fail("the volume")?;
    let disk = machine.folder.join("disk");
    fs::rename(&directory, &disk).or_fail("the disk's loss")?;

    upgraded(&mut hosts, machine.mill.binary())?;
    until("the plan finds the data missing", SETTLES_WITHIN, || {
        let plan = mill.run(&["plan", "-f", "blog.yaml"])?;
        Ok(PollResult::at(plan.err.contains("blog/data on node-") && plan.err.contains("is missing"), plan))
    })?;
    expect(!directory.join("data").exists(), "no empty volume takes its place", ())?;
    fs::rename(&disk, &directory).or_fail("the disk's return")?;
    until("the deploy is accepted", SETTLES_WITHIN, || {
        let deploy = mill.run(&["deploy", "--detach", "-f", "blog.yaml"])?;
        Ok(PollResult::at(!deploy.err.contains("is missing"), deploy))
    })?;
    until("the service has its data", SETTLES_WITHIN, || {
        let note = mill.run(&["exec", "blog/db", "--", "/bin/sh", "-c", "cat /data/note"])?;
        Ok(PollResult::at(note.out == "kept\n", note))
    })
}

/// The release had no anonymous volumes. The first update after the upgrade must save their data.
fn with_compose_project(machine: &Machine, older: &Path) -> Result<(), Failed> {
    let mut hosts = old_cluster(machine, older, "on-deploy #false")?;
    let mill = hosts.all[0].mill.clone();
    let image = hosts.image("apps:1");
    let file =
        format!("name: blog\nservices: {{db: {{image: '{image}', command: sleeper, volumes: [/data]}}}}");
    fs::write(mill.home().join("blog.yaml"), file).or_fail("a Compose file")?;
    mill.ok(&["up", "-f", "blog.yaml"])?;
    mill.ok(&["exec", "blog/db", "--", "/bin/sh", "-c", "mkdir -p /data; echo kept > /data/note"])?;
    upgraded(&mut hosts, machine.mill.binary())?;
    let plan = mill.ok(&["plan", "-f", "blog.yaml"])?;
    expect(plan.err.contains("x-mill: {network: private}"), "the plan suggests private mode", &plan)?;
    for command in ["up", "down", "up"] {
        mill.ok(&[command, "-f", "blog.yaml"])?;
    }
    let interfaces = mill.ok(&["exec", "blog/db", "--", "/bin/sh", "-c", "cat /proc/net/dev"])?;
    expect(interfaces.out.contains("mill0"), "the project keeps its node's network", &interfaces)?;
    let note = mill.ok(&["exec", "blog/db", "--", "/bin/sh", "-c", "cat /data/note"])?;
    expect(note.out == "kept\n", "the old container's data is kept", note)
}

/// Starts a cluster of a release, with a task for node-3. `task_fields` keep that release from running it at the deploy.
fn old_cluster(machine: &Machine, older: &Path, task_fields: &str) -> Result<Hosts, Failed> {
    let hosts = Hosts::start_with(machine, 3, older)?;
    let token = hosts.all[0].mill.json(&["init"])?.text("/join_token")?.to_owned();
    for host in hosts.all.iter().skip(1) {
        host.mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], &token)?;
    }
    // A deploy just after a daemon's restart may pass that node over. Rebalancing would then look like a restart.
    hosts.all[0].mill.ok(&["settings", "rebalance=off"])?;
    hosts.all[0].mill.ok(&["node", "label", "node-3", "for=batch"])?;
    let image = hosts.image("apps:1");
    let task = format!(r#"image "{image}"; command "hello"; place label="for" is="batch"; {task_fields}"#);
    fs::write(hosts.all[0].folder.join("jobs.kdl"), format!("project \"jobs\"\ntask \"batch\" {{ {task} }}"))
        .or_fail("a config file")?;
    hosts.all[0].mill.ok(&["deploy", "-f", "jobs.kdl"])?;
    Ok(hosts)
}

fn upgraded(hosts: &mut Hosts, new: &Path) -> Result<(), Failed> {
    let level = upgrade_all_but_last(hosts, new)?;
    last(hosts, new, level)
}

/// Upgrades two of the three nodes, and deploys through old and new ones. Returns the level of the log.
fn upgrade_all_but_last(hosts: &mut Hosts, new: &Path) -> Result<u64, Failed> {
    deploys(hosts, 1, "v0").or_fail("by the version before alone")?;
    let ran = lives(hosts)?;

    let old = hosts.all[1].mill.json(&["nodes"])?.text("/1/version")?.to_owned();
    upgrade(&mut hosts.all[0], new).or_fail("the first")?;
    expect(lives(hosts)? == ran, "an upgrade restarts nothing", lives(hosts)?)?;
    let version = hosts.all[0].mill.json(&["version"])?.text("/client")?.to_owned();
    until("an old node lists both versions", SETTLES_WITHIN, || {
        let nodes = hosts.all[1].mill.json(&["nodes"])?;
        Ok(PollResult::at(nodes.is("/0/version", &version) && nodes.is("/1/version", &old), nodes))
    })?;
    let before = level(&hosts.all[0])?;
    deploys(hosts, 0, "v1").or_fail("by way of the new one")?;
    deploys(hosts, 1, "v2").or_fail("by way of an old one")?;
    stops_and_starts(hosts, &hosts.all[0])?;
    upgrade(&mut hosts.all[1], new).or_fail("the second")?;
    // The previous leader has been upgraded: by now nodes of both versions have led, or have followed a node of the
    // other version.
    deploys(hosts, 2, "v3").or_fail("by way of the last old one")?;
    expect(level(&hosts.all[0])? == before, "the log stays what the old one reads", level(&hosts.all[0])?)?;
    Ok(before)
}

/// A new client stops and starts the service, though the old nodes know no run states.
fn stops_and_starts(hosts: &Hosts, host: &Host) -> Result<(), Failed> {
    fs::write(host.mill.home().join("mill.kdl"), config(hosts, "v2")).or_fail("a config file")?;
    for (command, replicas) in [("stop", 0), ("start", NODES)] {
        host.mill.ok(&[command])?;
        settled(&host.mill, "shop", "web", replicas)?;
    }
    Ok(())
}

/// A new daemon takes over from the old one.
fn upgrade(host: &mut Host, binary: &Path) -> Result<(), Failed> {
    host.install(binary)?;
    host.node.end()?;
    host.node.start_again()
}

/// Brings the project to a version by way of one host: each host has a replica, and reaches all of them.
fn deploys(hosts: &Hosts, by: usize, version: &str) -> Result<(), Failed> {
    let by = &hosts.all[by];
    let file = by.folder.join("mill.kdl");
    fs::write(&file, config(hosts, version)).or_fail("a config file")?;
    by.mill.ok(&["deploy", "-f", file.to_str().or_fail("a path that is text")?])?;
    for host in &hosts.all {
        host.knows(NODES)?;
        for alloc in settled(&host.mill, "shop", "web", NODES)? {
            let answer = host.fetch(&format!("http://{}/version", endpoint(&alloc)?))?;
            expect(answer == version, "each replica answers each host", &answer)?;
        }
    }
    Ok(())
}

/// Returns the running containers: each alloc with its number of starts.
fn lives(hosts: &Hosts) -> Result<Vec<String>, Failed> {
    let allocs = settled(&hosts.all[1].mill, "shop", "web", NODES)?;
    allocs
        .iter()
        .map(|alloc| Ok(format!("{}.{}", alloc.text("/id")?, alloc.number("/incarnation")?)))
        .collect()
}

/// The level that the cluster's log has, as a node of this version says it.
fn level(host: &Host) -> Result<u64, Failed> {
    observed(&host.mill, "daemon/raft")?.number("/level")
}

/// A field that the last old node doesn't know is refused. That node is upgraded under a running task, which goes on. From
/// then on the cluster takes the field.
fn last(hosts: &mut Hosts, binary: &Path, before: u64) -> Result<(), Failed> {
    let mill = hosts.all[0].mill.clone();
    let file = hosts.all[0].folder.join("mill.kdl");
    let newer = config(hosts, "v3")
        .replace("port 3000", r#"port 3000; anonymous-volume "/data"; update monitor="1s""#);
    fs::write(&file, newer).or_fail("a config file")?;
    let deploy = ["deploy", "-f", file.to_str().or_fail("a path that is text")?];
    let ran = lives(hosts)?;
    let refused = mill.run(&deploy)?;
    expect(
        refused.code != 0 && refused.err.contains("requires Mill"),
        "a field that one node doesn't know is refused",
        refused.all(),
    )?;

    let id = mill.json(&["spawn", "jobs/batch"])?.text("/id")?.to_owned();
    let runs = || {
        until("the task runs", SETTLES_WITHIN, || {
            let task = mill.json(&["inspect", &id])?;
            Ok(PollResult::at(task.is("/task/phase", "running"), task))
        })
    };
    runs()?;
    upgrade(&mut hosts.all[2], binary).or_fail("the last")?;
    until("the level is raised", SETTLES_WITHIN, || {
        let level = level(&hosts.all[0])?;
        Ok(PollResult::at(level > before, level))
    })?;
    runs()?;
    expect(lives(hosts)? == ran, "neither the refusal nor the upgrade restarts anything", lives(hosts)?)?;
    mill.ok(&deploy)?;
    let replaced = lives(hosts)?;
    expect(replaced.iter().all(|life| !ran.contains(life)), "the field replaces all replicas", &replaced)
}
