//! Three machines become a cluster, as its users form it (the seed's formation), and any of them answers for all.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;

use super::{Scenario, ScenarioSetup};
use crate::harness::capture::Capture;
use crate::harness::failed::expect;
use crate::harness::hosts::{Host, Hosts, WIRE};
use crate::harness::json::Fields as _;
use crate::harness::world::{SETTLES_WITHIN, allocs, endpoint};
use crate::harness::{Context as _, Failed, Machine, PollResult, until};

pub(super) const FORMATION: Scenario =
    Scenario { name: "three_machines", setup: ScenarioSetup::Machine(formation) };

/// Said from machine to machine, by way of the mesh.
const SAID: &str = "said-between-machines";

/// Said in the open.
const READABLE: &str = "said-in-the-open";

pub(super) const CONFIG: &str = r#"project "shop"
service "web" {
    image "IMAGE"
    command "hello"
    port 3000
    replicas 3
    cpu 0.1
    memory "32M"
    env { VERSION "v1" }
    health path="/health" interval="1s"
}
"#;

fn formation(machine: &mut Machine) -> Result<(), Failed> {
    let mut hosts = Hosts::start(machine, 3)?;
    let token = forms(&hosts)?;
    carried_by_the_kernel_if_it_can(&hosts.all[0])?;
    let capture = Capture::start(WIRE, &machine.folder)?;
    let config = CONFIG.replace("IMAGE", &hosts.image("apps:1"));
    let file = hosts.all[1].folder.join("mill.kdl");
    std::fs::write(&file, &config).or_fail("a config file")?;
    let file = file.to_str().or_fail("a path that is text")?.to_owned();
    hosts.all[1].mill.ok(&["deploy", "-f", &file])?;
    spread(&hosts)?;
    hosts.all.iter().try_for_each(heard)?;
    hosts.all.iter().try_for_each(answers_for_all)?;
    hosts.all.iter().try_for_each(shows_what_all_use)?;
    unread(&capture, &hosts)?;

    let again = hosts.all[2].mill.run(&["join", "10.77.0.1:4400", "--token", &token])?;
    expect(
        again.code == 4 && again.err.contains("belongs to a cluster already"),
        "one cluster only",
        &again,
    )?;

    keys_change(&hosts).or_fail("keys are replaced")?;
    goes_on(&mut hosts)?;
    shrinks(&mut hosts).or_fail("machines are removed until one is left")
}

/// As the seed tells it, to what is printed. Answers what more machines would join with.
pub(super) fn forms(hosts: &Hosts) -> Result<String, Failed> {
    let made = hosts.all[0].mill.ok(&["init", "--advertise", "10.77.0.1"])?;
    let token = made.out.lines().find_map(|line| line.strip_prefix("Join token:")?.split_whitespace().next());
    let token = token.or_fail(&made.out)?.to_owned();
    for (host, advertise) in hosts.all.iter().skip(1).zip(["10.77.0.2", "10.77.0.3"]) {
        let join = ["join", "10.77.0.1:4400", "--advertise", advertise, "--token", "-"];
        let joined = host.mill.feed(&join, &token)?;
        expect(joined.out.contains("Cluster: "), "it says what it has joined", &joined)?;
    }
    for host in &hosts.all {
        // On a busy machine, a node that has just joined may be suspect for a moment after it was ready.
        until("it is formed", SETTLES_WITHIN, || {
            let status = host.mill.ok(&["status"])?;
            let is_ready = |node: &str| {
                let mut words = status.out.lines().map(str::split_whitespace);
                words.any(|mut line| {
                    line.next() == Some(node) && line.next().is_some_and(|state| state.starts_with("ready"))
                })
            };
            let all = ["node-1", "node-2", "node-3"].into_iter().all(is_ready);
            Ok(PollResult::at(all && status.out.starts_with("CLUSTER: 3 nodes, "), status))
        })?;
        host.mill.warns_of_nothing()?;
    }
    Ok(token)
}

/// Processor and memory of each replica and each node, wherever they are.
fn shows_what_all_use(host: &Host) -> Result<(), Failed> {
    let top = host.mill.json(&["top", "--once"])?;
    let is_known =
        |row: &Value| row.number("/cpu").is_ok() && row.number("/memory").is_ok_and(|used| used > 0);
    let (allocs, nodes) = (top.list("/allocs")?, top.list("/nodes")?);
    let all = allocs.len() == 3 && nodes.len() == 3 && allocs.iter().chain(nodes).all(is_known);
    expect(all, "what all of them use", &top)
}

/// Mill's own WireGuard is for kernels without.
fn carried_by_the_kernel_if_it_can(host: &Host) -> Result<(), Failed> {
    let can = Path::new("/sys/module/wireguard").exists();
    let mesh = host.mill.json(&["mesh"])?;
    expect(
        mesh.is("/carrier", if can { "kernel" } else { "plane" }),
        "the kernel carries it if it can",
        &mesh,
    )
}

/// With another CA each machine has another key in the mesh; meanwhile each replica goes on answering each machine.
fn keys_change(hosts: &Hosts) -> Result<(), Failed> {
    let keys = || -> Result<Vec<String>, Failed> {
        let key = |host: &Host| Ok(host.mill.json(&["mesh"])?.text("/key")?.to_owned());
        hosts.all.iter().map(key).collect()
    };
    let before = keys()?;
    hosts.all[1].mill.ok(&["cert", "rotate-ca", "--yes"])?;
    until("each has another key", SETTLES_WITHIN, || {
        spread(hosts)?;
        let now = keys()?;
        Ok(PollResult::at(now.iter().all(|key| !before.contains(key)), now))
    })?;
    spread(hosts)?;
    hosts.all.iter().try_for_each(heard)
}

/// The first machine leads. Without its daemon and plane the others go on, with what ran there too, until it is back.
fn goes_on(hosts: &mut Hosts) -> Result<(), Failed> {
    let before = allocs(&hosts.all[0].mill, "shop", "web")?;
    let on_first = before.iter().filter(|alloc| alloc.is("/node", "node-1"));
    let stranded = on_first.map(|alloc| alloc.text("/id")).collect::<Result<BTreeSet<_>, _>>()?;
    hosts.all[0].node.end_daemon()?;
    hosts.all[0].node.end_plane()?;
    until("another leads", SETTLES_WITHIN, || {
        let status = hosts.all[1].mill.json(&["status"])?;
        let leader = status.pointer("/leader").and_then(Value::as_str).unwrap_or_default().to_owned();
        Ok(PollResult::at(!leader.is_empty() && leader != "node-1", status))
    })?;
    let elsewhere = |all: &[Value]| {
        let right = |alloc: &Value| alloc.is("/phase", "healthy") && !alloc.is("/node", "node-1");
        all.iter().filter(|alloc| right(alloc)).count() == 3
    };
    until("the others run all of it", SETTLES_WITHIN, || {
        let all = allocs(&hosts.all[2].mill, "shop", "web")?;
        Ok(PollResult::at(elsewhere(&all), all))
    })?;
    expect(hosts.all[0].containers()? == 1, "what ran there goes on meanwhile", ())?;
    hosts.all[0].node.start_again()?;
    hosts.all[0].knows(3)?;
    until("nothing runs twice", SETTLES_WITHIN, || {
        let all = allocs(&hosts.all[0].mill, "shop", "web")?;
        let counts = hosts.all.iter().map(Host::containers).collect::<Result<Vec<_>, _>>()?;
        // The cluster may already have moved a replica back to the node that returned.
        let is_current = |alloc: &Value| {
            alloc.is("/phase", "healthy") && alloc.text("/id").is_ok_and(|id| !stranded.contains(id))
        };
        let runs_once = all.len() == 3 && all.iter().all(is_current) && counts.iter().sum::<usize>() == 3;
        Ok(PollResult::at(runs_once, (counts, all)))
    })
    .map(drop)
}

/// Removes one of three nodes that is away for good. Until it is removed no other node can be, because that would be
/// the end of the cluster.
fn shrinks(hosts: &mut Hosts) -> Result<(), Failed> {
    hosts.all[2].node.end_daemon()?;
    let first = hosts.all[0].mill.clone();
    until("one is down", SETTLES_WITHIN, || {
        let nodes = first.json(&["nodes"])?;
        Ok(PollResult::at(nodes.list("")?.iter().any(|node| node.is("/state", "down")), &nodes))
    })?;
    let refused = first.run(&["remove", "node-2", "--force"])?;
    let says = ["can't be removed yet", "its vote is needed", "remove them first"];
    expect(
        refused.code == 4 && says.iter().all(|says| refused.err.contains(says)),
        "it is needed",
        &refused,
    )?;
    for node in ["node-3", "node-2"] {
        first.ok(&["remove", node, "--force"])?;
    }
    hosts.all[0].knows(1)?;
    first.ok(&["node", "label", "node-1", "left=alone"])?;
    until("it runs all that is left", SETTLES_WITHIN, || {
        let (all, left) = (allocs(&first, "shop", "web")?, hosts.all[1].containers()?);
        let healthy = all.iter().filter(|alloc| alloc.is("/phase", "healthy") && alloc.is("/node", "node-1"));
        Ok(PollResult::at(healthy.count() == 3 && left == 0, (left, all)))
    })
}

/// Each machine runs one replica, which answers every other machine at its address in the mesh.
fn spread(hosts: &Hosts) -> Result<(), Failed> {
    let found = until("a healthy replica on each machine", SETTLES_WITHIN, || {
        let all = allocs(&hosts.all[0].mill, "shop", "web")?;
        let on = |number: usize| {
            let address = format!("10.99.0.{number}");
            let here =
                all.iter().filter(|alloc| alloc.is("/address", &address) && alloc.is("/phase", "healthy"));
            here.count() == 1
        };
        Ok(match all.len() == hosts.all.len() && (1..=all.len()).all(on) {
            true => PollResult::Yes(all),
            false => PollResult::No(format!("{all:#?}")),
        })
    })?;
    for (host, alloc) in hosts.all.iter().flat_map(|host| found.iter().map(move |alloc| (host, alloc))) {
        let answer = host.fetch(&format!("http://{}/version?{SAID}", endpoint(alloc)?))?;
        expect(answer == "v1", "each replica answers each machine", &answer)?;
    }
    Ok(())
}

/// One machine shows what the containers of all have written, and reaches into each.
fn answers_for_all(host: &Host) -> Result<(), Failed> {
    let all = allocs(&host.mill, "shop", "web")?;
    let ids: BTreeSet<&str> = all.iter().map(|alloc| alloc.text("/id")).collect::<Result<_, _>>()?;
    let lines = host.mill.json_lines(&["logs", "web", "-n", "1000"])?;
    let wrote: BTreeSet<&str> = lines.iter().map(|line| line.text("/alloc")).collect::<Result<_, _>>()?;
    expect(wrote == ids, "it shows what all have written", &lines)?;
    for id in ids {
        let ran = host.mill.ok(&["exec", id, "--", "/bin/sh", "-c", "echo $VERSION"])?;
        expect(ran.out == "v1\n", "it reaches into each", &ran)?;
    }
    Ok(())
}

/// Checks that the traffic between the machines can't be read on the wire, and that no protocol but WireGuard's is
/// recognizable.
fn unread(capture: &Capture, hosts: &Hosts) -> Result<(), Failed> {
    // What can be read is found.
    hosts.all[1].fetch(&format!("http://{}/v2/?{READABLE}", hosts.registry()))?;
    expect(capture.holds(READABLE)?, "what is said in the open is read", READABLE)?;
    expect(!capture.holds(SAID)?, "what machines say to each other isn't", SAID)?;
    let between = "src net 10.77.0.0/26 and dst net 10.77.0.0/26 and ip";
    let wireguard = capture.count(&format!("{between} and udp port 51820"))?;
    expect(wireguard > 100, "they speak WireGuard", wireguard)?;
    let others = capture.count(&format!("{between} and not udp port 51820"))?;
    expect(others == 0, "and nothing else", others)
}

/// Each machine hears the two others.
fn heard(host: &Host) -> Result<(), Failed> {
    until("a machine hears all others", SETTLES_WITHIN, || {
        let mesh = host.mill.json(&["mesh"])?;
        let heard = mesh
            .list("/peers")?
            .iter()
            .filter(|peer| peer.pointer("/handshake_ms_ago").is_some_and(Value::is_u64))
            .count();
        Ok(PollResult::at(heard == 2 && mesh.pointer("/problem") == Some(&Value::Null), mesh))
    })
    .map(drop)
}
