//! Previews take nothing from production (docs/reference/guarantees.md P19), and share one certificate.

use std::net::{IpAddr, Ipv4Addr};
use std::thread::available_parallelism;

use super::{Scenario, ScenarioSetup};
use crate::harness::acme::AcmeServer;
use crate::harness::cli::{FinishedCommand, Mill};
use crate::harness::failed::expect;
use crate::harness::json::Fields as _;
use crate::harness::name_server::NameServer;
use crate::harness::pressure::Pressure;
use crate::harness::tool::Tool;
use crate::harness::visitors::Site;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, PollResult, World, http, until};

pub(super) const GREEDY: Scenario =
    Scenario { name: "greedy_previews", setup: ScenarioSetup::Addressed(greedy) };
pub(super) const WILDCARD: Scenario =
    Scenario { name: "wildcard_for_previews", setup: ScenarioSetup::Addressed(wildcard) };

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// The memory that the node has left once production runs.
const FREE_MEMORY: u64 = 256 << 20;

/// Let's Encrypt is never asked for names below `test`.
const FILE: &str = "name: notes
x-mill:
  environments:
    production: {domain: web=notes.test}
    staging: {domain: web=staging.notes.test}
services:
  web:
    image: IMAGE(apps:1)
    command: hello
    expose: [3000]
    environment: {VERSION: '${VERSION:-v1}', PORT: 3000}
    deploy: {resources: {reservations: {cpus: '0.4'}}}
";

/// It reserves nothing, and uses more than any preview's container can get.
const DATABASE: &str = "  db: {image: IMAGE(apps:1), command: hog, environment: {HOG_MB: 320}}";

/// Runs `mill up` with further services in the file.
fn up(world: &World, client: &Mill, options: &str, services: &str) -> Result<FinishedCommand, Failed> {
    let file = world.write("compose.yaml", &format!("{FILE}{services}"))?;
    client.run(&["up", "-f", &file].into_iter().chain(options.split_whitespace()).collect::<Vec<_>>())
}

fn deploy(world: &World, client: &Mill, options: &str, services: &str) -> Result<(), Failed> {
    let ran = up(world, client, options, services)?;
    expect(ran.code == 0, "the deploy succeeds", &ran)
}

fn greedy(world: &mut World) -> Result<(), Failed> {
    deploy(world, &world.mill, "--env staging", "")?;
    deploy(world, &world.mill, "", DATABASE)?;
    let site = Site { at: (LOOPBACK, 80).into(), host: "notes.test" };
    let visitor = site.by_new_connections();
    let token = world.mill.json(&[
        "token",
        "create",
        "--previews-of",
        "notes-staging",
        "--image",
        world.machine.image("busybox").as_str(),
    ])?;
    let ci =
        world.mill.clone().with_env("MILL_ADDR", "127.0.0.1").with_env("MILL_TOKEN", token.text("/token")?);

    for (options, reason) in [
        ("--domain web=notes.test".to_owned(), "is a route of `notes/web`"),
        ("--domain web=staging.notes.test".to_owned(), "is a route of `notes-staging/web`"),
        (format!("--image web={}", world.machine.image("billing:1")), "can't use the image"),
    ] {
        let ran = up(world, &ci, &format!("--env pr-1 --like staging {options}"), "")?;
        expect(ran.code != 0 && ran.err.contains(reason), "the preview is refused", &ran)?;
    }
    fill_secrets(world, &ci)?;
    take_cpu(world, &ci)?;
    let _pressure = take_memory(world, &ci)?;

    world.mill.feed(&["secret", "set", "notes/password", "-"], &"x".repeat(64 << 10))?;
    deploy(world, &world.mill.clone().with_env("VERSION", "v2"), "", DATABASE)?;
    let answer = http::get_site(site.at, site.host, "/version")?;
    expect(answer.body == "v2", "the update is served", &answer)?;
    let kills = out_of_memory(world)?;
    expect(
        kills.iter().all(|line| line.contains(" hog-") || line.contains(" busy-")),
        "only the previews' own services were killed",
        &kills,
    )?;
    visitor.all_answered()
}

fn fill_secrets(world: &World, ci: &Mill) -> Result<(), Failed> {
    let file = world.write("large", &"x".repeat(64 << 10))?;
    for number in 0..256 {
        let ran = ci.run(&["secret", "set", &format!("notes-pr-9/key{number}"), "--file", &file])?;
        if ran.code != 0 {
            return expect(ran.err.contains("bytes in secrets"), "the limit is named", &ran);
        }
    }
    expect(false, "a preview can't store 16 MiB of secrets", ())
}

/// Asks to reserve the CPUs that are free, and keeps two of them busy.
fn take_cpu(world: &World, ci: &Mill) -> Result<(), Failed> {
    let cpus = available_parallelism().or_fail("the number of CPUs")?.get().clamp(2, 16);
    let service = format!(
        "  busy:
    image: IMAGE(busybox:debian)
    entrypoint: [sh, -c, 'while :; do :; done & while :; do :; done']
    stop_signal: SIGKILL
    deploy: {{resources: {{reservations: {{cpus: '{}.7'}}, limits: {{cpus: '{cpus}'}}}}}}",
        cpus - 2
    );
    deploy(world, ci, "--env pr-1 --like staging", &service)
}

/// Runs a container that exhausts the node's memory, while it stays within the reservation that it asks for.
fn take_memory(world: &World, ci: &Mill) -> Result<Pressure, Failed> {
    let pressure = Pressure::put_on(&[], FREE_MEMORY)?;
    let service = "  hog: {image: IMAGE(apps:1), command: hog, environment: {HOG_MB: 700, AFTER_MS: 2000}, mem_reservation: 1g, mem_limit: 1g}";
    let ran = up(world, ci, "--env pr-2 --like staging", service)?;
    until("the kernel kills a container", SETTLES_WITHIN, || {
        Ok(PollResult::at(!out_of_memory(world)?.is_empty(), &ran))
    })?;
    Ok(pressure)
}

fn out_of_memory(world: &World) -> Result<Vec<String>, Failed> {
    let events = world.mill.ok(&["events", "-n", "1000"])?.out;
    Ok(events.lines().filter(|line| line.contains("out of memory")).map(str::to_owned).collect())
}

fn wildcard(world: &mut World) -> Result<(), Failed> {
    let folder = &world.machine.folder;
    let names = NameServer::start(folder, "notes.test", LOOPBACK)?;
    let acme = AcmeServer::with_resolver(folder, LOOPBACK, LOOPBACK, &names.address.to_string())?;
    let ca = acme.ca.to_str().or_fail("a path that is text")?;
    let provider = ["--dns-provider", "rfc2136://127.0.0.1", "--dns-key-file", "-"];
    world
        .mill
        .feed(&[&["cert", "issuer", &acme.directory, "--ca", ca], &provider[..]].concat(), &names.key)?;

    for name in ["pr-1", "pr-2"] {
        deploy(world, &world.mill, &format!("--env {name} --like staging"), "")?;
        let host = format!("{name}.staging.notes.test");
        until("the preview has a valid certificate", SETTLES_WITHIN, || {
            let answer = Tool::new("curl")
                .args(["-sS", "--fail", "--resolve", &format!("{host}:443:{LOOPBACK}")])
                .args([&format!("https://{host}/version"), "--cacert"])
                .args([&acme.root])
                .run();
            Ok(PollResult::at(answer.is_ok(), world.mill.ok(&["cert", "list"])?))
        })?;
        world.mill.ok(&["down", "-p", &format!("notes-{name}"), "--purge", "--yes"])?;
    }
    let issued = acme.serials()?;
    expect(issued.len() == 1, "one certificate serves both, and outlasts the first", &issued)?;
    names.wait_for_log("deleting an RR at _acme-challenge.staging.notes.test")
}
