//! Measures private mode beside Docker's bridge and Swarm's overlay, and its cost per container beside mapped mode.
//!
//! Mill runs on two pairs of hosts, with and without the mesh, and Docker on a third pair. Swarm's overlay isn't encrypted.

use std::fs;
use std::time::Duration;

use super::figures::{beside, figure, say};
use super::{busy, times};
use crate::harness::docker;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::until::let_pass;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, Machine, PollResult, Running, until};

/// Replicas over which the cost of one container is averaged.
const CONTAINERS: u32 = 40;

/// The kernel frees a network namespace some time after its last process.
const PAUSE: Duration = Duration::from_secs(3);

const COLUMNS: [(&str, &str); 3] = [("round trip", "µs"), ("connection", "µs"), ("stream", "Mbit/s")];

const PROJECT: &str = r#"project "wire"
service "near" { image "IMAGE"; command "wire-server"; network "private"; port 7000; listen 7100; place node="FIRST"; }
service "far" { image "IMAGE"; command "wire-server"; network "private"; port 7000; place node="SECOND"; }
service "client" { image "IMAGE"; command "sleeper"; network "private"; place node="FIRST"; }
"#;

type Measure<'a> = &'a dyn Fn() -> Result<String, Failed>;

pub(super) fn beside_docker(machine: &mut Machine) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, 6)?;
    let (image, all) = (hosts.image("apps:1"), &hosts.all);
    start_mill(&all[0..2], &image, &[]).or_fail("Mill")?;
    start_mill(&all[2..4], &image, &["--mesh", "none"]).or_fail("Mill without a mesh")?;
    let _daemons = start_docker(&all[4..6], &hosts).or_fail("Docker")?;
    let version = docker::run(&all[4], "version --format {{.Server.Version}}")?;
    let carrier = all[0].mill.json(&["mesh"])?.text("/carrier")?.to_owned();
    say(&format!("private mode beside Docker {version}; the mesh's carrier: {carrier} ({})", busy(machine)))?;

    let in_mill = |host: &Host, server: &str| {
        Ok(host.mill.ok(&["exec", "wire/client", "--", "/apps", "wire-client", server])?.out)
    };
    let in_docker = |client: &str, server: &str| {
        docker::run(&all[4], &format!("exec {client} /apps wire-client {server}"))
    };
    let from_outside =
        |host: &Host| docker::run(&all[5], &format!("exec outsider /apps wire-client {}:7100", host.address));
    let overlay = || in_docker("overlay-client", "far:7000");
    let rounds = times(machine, 2, 11);
    let cases: [(&str, Measure<'_>, Measure<'_>); 4] = [
        ("one node, beside a bridge", &|| in_mill(&all[0], "near:7000"), &|| {
            in_docker("client", "near:7000")
        }),
        ("a published port", &|| from_outside(&all[0]), &|| from_outside(&all[4])),
        ("two nodes without a mesh, beside an overlay", &|| in_mill(&all[2], "far:7000"), &overlay),
        ("two nodes through the mesh, beside an overlay", &|| in_mill(&all[0], "far:7000"), &overlay),
    ];
    cases.into_iter().try_for_each(|(what, ours, theirs)| compare(what, ours, theirs, rounds))?;
    cost_per_container(&all[0], &image, times(machine, 2, 7))
}

fn start_mill(pair: &[Host], image: &str, options: &[&str]) -> Result<(), Failed> {
    let first = &pair[0];
    let token = first.mill.json(&[&["init"], options].concat())?.text("/join_token")?.to_owned();
    pair[1].mill.feed(&["join", &format!("{}:4400", first.address), "--token", "-"], &token)?;
    first.knows(2)?;
    let nodes = first.mill.json(&["nodes"])?;
    let config = PROJECT
        .replace("IMAGE", image)
        .replace("FIRST", nodes.text("/0/name")?)
        .replace("SECOND", nodes.text("/1/name")?);
    first.mill.feed(&["deploy", "-f", "-"], &config).map(drop)
}

fn start_docker(pair: &[Host], hosts: &Hosts) -> Result<Vec<Running>, Failed> {
    let daemons = pair.iter().map(|host| docker::start_with_networks(host, hosts.registry()));
    let (daemons, image, first) =
        (daemons.collect::<Result<_, _>>()?, hosts.image("apps:1"), pair[0].address);
    docker::run(&pair[0], &format!("swarm init --advertise-addr {first}"))?;
    let token = docker::run(&pair[0], "swarm join-token --quiet worker")?;
    docker::run(
        &pair[1],
        &format!("swarm join --advertise-addr {} --token {token} {first}", pair[1].address),
    )?;
    docker::run(&pair[0], "network create local")?;
    docker::run(&pair[0], "network create --driver overlay --attachable across")?;
    for (host, options, command) in [
        (0, "--name near --network local --publish 7100:7000", "wire-server"),
        (0, "--name client --network local", "sleeper"),
        (0, "--name overlay-client --network across", "sleeper"),
        (1, "--name far --network across", "wire-server"),
        (1, "--name outsider --network host", "sleeper"),
    ] {
        docker::run(&pair[host], &format!("run --detach {options} {image} {command}"))?;
    }
    until("the overlay works", SETTLES_WITHIN, || {
        let ran = docker::run(&pair[0], "exec overlay-client /apps wire-client far:7000");
        Ok(PollResult::at(ran.is_ok(), ran))
    })?;
    Ok(daemons)
}

fn compare(what: &str, ours: Measure<'_>, theirs: Measure<'_>, rounds: usize) -> Result<(), Failed> {
    let numbers = |output: String| -> Result<[f64; 3], Failed> {
        let (_, line) = output.split_once("measured ").or_fail(&output)?;
        let numbers: Vec<f64> = line.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        numbers.try_into().ok().or_fail(&output)
    };
    let rounds = (0..rounds).map(|_| Ok([numbers(ours()?)?, numbers(theirs()?)?]));
    let rounds: Vec<[[f64; 3]; 2]> = rounds.collect::<Result<_, Failed>>()?;
    say(&format!("{what}, {} rounds", rounds.len()))?;
    for (column, (name, unit)) in COLUMNS.into_iter().enumerate() {
        let of = |side: usize| rounds.iter().map(|round| round[side][column]).collect::<Vec<_>>();
        let ratios: Vec<f64> = rounds.iter().map(|[ours, theirs]| ours[column] / theirs[column]).collect();
        let (ours, theirs) = (figure(&of(0), unit)?, figure(&of(1), unit)?);
        say(&format!("    {name}: Mill {ours}, Docker {theirs}, ratio {}", figure(&ratios, "×")?))?;
    }
    Ok(())
}

/// Deploys one replica and then many in each mode, and compares the time of the first and the kernel's memory for the others.
fn cost_per_container(host: &Host, image: &str, rounds: usize) -> Result<(), Failed> {
    let node = host.mill.json(&["nodes"])?.text("/0/name")?.to_owned();
    let deploy = |mode: &str, replicas: u32| {
        let fields = format!(
            r#"image "{image}"; command "wire-server"; port 7000; cpu reserve=0.01; memory reserve="8M""#
        );
        let config = format!(
            r#"project "cost"; service "web" {{ {fields}; network "{mode}"; replicas {replicas}; place node="{node}"; }}"#
        );
        Ok::<_, Failed>(host.mill.feed(&["deploy", "-f", "-"], &config)?.took)
    };
    let (mut starts, mut memory) = ([vec![], vec![]], [vec![], vec![]]);
    for _ in 0..rounds {
        for (side, mode) in ["private", "mapped"].into_iter().enumerate() {
            for _ in 0..3 {
                deploy(mode, 0)?;
                starts[side].push(deploy(mode, 1)?);
            }
            let before = used_memory()?;
            deploy(mode, 1 + CONTAINERS)?;
            memory[side].push((used_memory()? - before) / f64::from(CONTAINERS));
        }
    }
    beside(("deploy of one container in private mode", &starts[0]), ("mapped mode", &starts[1]))?;
    say(&format!(
        "kernel memory per container: private mode {}, mapped mode {}",
        figure(&memory[0], "MB")?,
        figure(&memory[1], "MB")?
    ))
}

/// Returns the megabytes that the kernel uses and can't reclaim. A network namespace needs no others.
fn used_memory() -> Result<f64, Failed> {
    let_pass(PAUSE);
    let text = fs::read_to_string("/proc/meminfo").or_fail("/proc/meminfo")?;
    let is_counted =
        |line: &&str| ["SUnreclaim:", "Percpu:", "VmallocUsed:"].iter().any(|name| line.starts_with(name));
    let kilobytes = text
        .lines()
        .filter(is_counted)
        .filter_map(|line| line.split_whitespace().nth(1)?.parse::<f64>().ok());
    Ok(kilobytes.sum::<f64>() / 1000.0)
}
