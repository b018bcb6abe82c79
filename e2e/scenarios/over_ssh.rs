//! A laptop sets up three servers over SSH, serves a site with HTTPS beside staging and a preview, and upgrades and
//! reboots them under load (docs/reference/guarantees.md P3).

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::systemd::newer;
use super::{Scenario, ScenarioSetup};
use crate::harness::acme::AcmeServer;
use crate::harness::cli::Mill;
use crate::harness::failed::expect;
use crate::harness::hosts::BRIDGE;
use crate::harness::json::Fields as _;
use crate::harness::servers::{Servers, address};
use crate::harness::steady_client::SteadyClient;
use crate::harness::tool::Tool;
use crate::harness::until::{let_pass, poll};
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, Machine, PollResult, http, processes, until};

pub(super) const OVER_SSH: Scenario = Scenario { name: "over_ssh", setup: ScenarioSetup::Servers(over_ssh) };

const DOMAIN: &str = "notes.example.com";

const STAGING: &str = "staging.example.com";

const PREVIEW: &str = "pr-42.staging.example.com";

/// A second name of the site, without the redirect to HTTPS.
const PLAIN: &str = "plain.example.com";

/// Root, a user with sudo, and an alias with a jump host.
const LOGINS: [&str; 3] = ["root@10.77.0.1", "ops@10.77.0.2", "behind-jump"];

/// All servers are called `box`.
const NODES: [&str; 3] = ["box", "box-2", "box-3"];

const REBOOTS_WITHIN: Duration = Duration::from_secs(300);

/// Three hosts unpack the package at once, on cores that they share with other scenarios.
const INSTALLS_WITHIN: Duration = Duration::from_secs(300);

fn over_ssh(machine: &Machine, mut servers: Servers, deb: &Path) -> Result<(), Failed> {
    set_up(&servers)?;
    let acme = AcmeServer::start(&machine.folder, BRIDGE.into(), address(1).into())?;
    servers.laptop.ok(&["cert", "issuer", &acme.directory, "--ca", text(&acme.ca)?])?;
    serve_site(&servers, &acme.root)?;
    let ci = staging_and_preview(&servers, &acme.root)?;

    let rebooting: [Arc<AtomicBool>; 3] = Default::default();
    let visitors: Vec<SteadyClient> =
        (0..).zip(&rebooting).map(|(index, flag)| visitor(index, Arc::clone(flag))).collect();
    upgrade(&servers, deb, &machine.folder)?;
    visitors.iter().try_for_each(SteadyClient::all_answered)?;
    cancel_reboot(&servers)?;
    reboot(&mut servers, &rebooting)?;
    visitors.iter().try_for_each(SteadyClient::all_answered)?;
    drop(visitors);

    has_certificate(PREVIEW, &acme.root).or_fail("after the reboots")?;
    let purge = ci.ok(&["down", "--env", "pr-42", "--purge", "--yes"])?;
    expect(
        purge.out.contains("1 volume, 0 secrets, 0 images, 1 certificate"),
        "the preview is purged",
        purge,
    )?;
    add_again(&servers)?;
    let arguments = fs::read_to_string(&servers.ssh_log).or_fail("the log of ssh")?;
    expect(arguments.contains("behind-jump") && !arguments.contains("mill_"), "ssh gets no token", ())
}

fn text(path: &Path) -> Result<&str, Failed> {
    path.to_str().or_fail("a path that is text")
}

/// The client installs its own binary.
fn set_up(servers: &Servers) -> Result<(), Failed> {
    let laptop = &servers.laptop;
    let firewalled = &servers.all[1];
    firewalled.ok(&["sh", "-c", "ufw allow 22/tcp && ufw --force enable"])?;
    let init = [&["init"], &LOGINS[..]].concat();
    for (more, code, message) in [
        ("root@10.77.0.1:23", 3, "Connection refused"),
        ("ops@10.77.0.1", 2, "are the same machine"),
        ("--json", 2, "firewall rules need your consent"),
    ] {
        let refused = laptop.run(&[&init[..], &[more]].concat())?;
        expect(refused.code == code && refused.all().contains(message), message, refused)?;
    }
    let has_mill = firewalled.run(&["test", "-e", "/usr/bin/mill"])?.code == 0;
    expect(!has_mill, "a refused command installs nothing", ())?;

    let init = [&init[..], &["--yes"]].concat();
    for moment in ["installing Mill on", "created the cluster"] {
        let killed = laptop.begin(&init)?;
        killed.says_within(moment, INSTALLS_WITHIN)?;
        processes::kill_9(killed.pid().cast_signed())?;
        killed.ended()?;
    }
    laptop.ok(&init)?;
    expect_nodes(laptop)?;
    let tokens = || Ok::<_, Failed>(laptop.json(&["token", "list"])?.list("")?.len());
    let before = tokens()?;
    laptop.ok(&init)?;
    expect(tokens()? == before, "a repeated command creates no token", before)?;
    let contexts = laptop.json(&["context", "list"])?;
    expect(contexts.list("")?.len() == 1, "the laptop has one context", &contexts)
}

fn expect_nodes(laptop: &Mill) -> Result<(), Failed> {
    let nodes = laptop.json(&["nodes"])?;
    let is_ready = |(index, name): (u8, &str)| {
        let field = |field: &str| format!("/{index}/{field}");
        nodes.is(&field("name"), name)
            && nodes.is(&field("state"), "ready")
            && nodes.is(&field("advertise"), address(index).to_string().as_str())
    };
    expect((0..).zip(NODES).all(is_ready) && nodes.list("")?.len() == 3, "three nodes are ready", &nodes)
}

fn serve_site(servers: &Servers, root: &Path) -> Result<(), Failed> {
    let laptop = &servers.laptop;
    let compose = format!(
        r#"name: notes
x-mill: {{environments: {{staging: {{domain: {STAGING}, files: staging.yaml}}}}}}
services:
  site:
    image: {}
    command: [hello]
    expose: [3000]
    deploy: {{replicas: 2}}
    x-mill: {{route: {{{PLAIN}: {{https: "off"}}}}}}
  db:
    image: {}
    command: [--protected-mode, "no", --appendonly, "yes", --dir, /data]
    expose: [6379]
    volumes: [data:/data]
volumes:
  data:
"#,
        servers.image("apps:1"),
        servers.image("redis-server:open")
    );
    fs::write(laptop.home().join("compose.yaml"), compose).or_fail("the Compose file")?;
    let hosts = laptop.home().join("hosts");
    let point_at = |address: String| {
        fs::write(&hosts, format!("127.0.0.1 localhost\n{address} {DOMAIN}\n")).or_fail("a record")
    };
    point_at(BRIDGE.to_string())?;
    // The mount is in the scenario's own namespace.
    Tool::new("mount").args(["--bind", text(&hosts)?, "/etc/hosts"]).run()?;
    let first = laptop.ok(&["up", "--domain", DOMAIN])?;
    let warns = first.err.contains(&format!("{DOMAIN} points at {BRIDGE}, which isn't a node"));
    expect(
        warns && first.out.contains(&format!("https://{DOMAIN}")),
        "`up` shows the URL and the wrong record",
        first,
    )?;

    point_at(address(1).to_string())?;
    let second = laptop.ok(&["up"])?;
    expect(!second.err.contains("warning"), "the record is right", second)?;
    has_certificate(DOMAIN, root)
}

fn has_certificate(host: &str, root: &Path) -> Result<(), Failed> {
    let (url, record) = (format!("https://{host}/health"), format!("{host}:443:{}", address(1)));
    until(&format!("{host} has a trusted certificate"), SETTLES_WITHIN, || {
        let curl = Tool::new("curl").args(["-sS", "--fail", "--noproxy", "*", "--resolve", &record]);
        let answer = curl.args(["--cacert", text(root)?, &url]).run();
        Ok(PollResult::at(answer.as_ref().is_ok_and(|body| body.contains("healthy")), answer))
    })
}

/// Returns the client of a CI job, which has a token for previews and no context.
fn staging_and_preview(servers: &Servers, root: &Path) -> Result<Mill, Failed> {
    let laptop = &servers.laptop;
    let overrides = "services: {site: {deploy: {replicas: 1}, x-mill: !reset null}}";
    fs::write(laptop.home().join("staging.yaml"), overrides).or_fail("the file of staging")?;
    laptop.ok(&["env", "set", "DB_PASSWORD=tulip"])?;
    laptop.ok(&["up", "--env", "staging"])?;
    has_certificate(STAGING, root)?;

    let token = laptop.json(&["token", "create", "--role", "deployer", "--project", "notes-pr-*"])?;
    // Nothing listens at the first address.
    let addresses = format!("{}:4401,{}", address(0), address(1));
    let ci = laptop.clone().with_env("MILL_ADDR", &addresses).with_env("MILL_TOKEN", token.text("/token")?);
    let lines = ci.json_lines(&["up", "--env", "pr-42", "--like", "staging", "--expires", "7d"])?;
    let has_url = lines.last().is_some_and(|line| line.is("/url", format!("https://{PREVIEW}").as_str()));
    expect(has_url, "the last line has the preview's URL", &lines)?;
    has_certificate(PREVIEW, root)?;
    for command in [&["env", "show", "--values"][..], &["up"]] {
        let refused = ci.run(command)?;
        expect(refused.code == 4 && !refused.all().contains("tulip"), "CI can't touch production", refused)?;
    }
    Ok(ci)
}

/// Sends requests that a proxy may not repeat to one node. They may fail only while that node reboots.
fn visitor(index: u8, is_rebooting: Arc<AtomicBool>) -> SteadyClient {
    SteadyClient::asks(&format!("the site at {}", address(index)), move || {
        let was_rebooting = is_rebooting.load(Ordering::Relaxed);
        let answer = http::post_site((address(index), 80).into(), PLAIN, "/health");
        if was_rebooting || answer.as_ref().is_ok_and(|answer| answer.status == 200) {
            return Ok(());
        }
        // The flag follows the command's output, which is polled.
        let_pass(Duration::from_secs(1));
        expect(is_rebooting.load(Ordering::Relaxed), "the site answers", answer)
    })
}

fn upgrade(servers: &Servers, deb: &Path, folder: &Path) -> Result<(), Failed> {
    let laptop = &servers.laptop;
    let broken = laptop.run(&["upgrade", "--yes", "--from", text(&broken_package(deb, folder)?)?])?;
    let stops = broken.err.matches(": installing").count() == 1 && broken.err.contains("missing library");
    expect(broken.code == 1 && stops, "the upgrade stops at the first node, with its reason", broken)?;

    let (newer, status) = (newer(deb, folder)?, laptop.json(&["status"])?);
    let command = ["upgrade", "--yes", "--from", text(&newer)?];
    servers.all[0].ok(&["sed", "-i", "1i alow-mounts", "/etc/mill/node.kdl"])?;
    let typo = laptop.run(&[&command[..], &[NODES[0]]].concat())?;
    expect(
        typo.code == 1 && typo.err.contains("node.kdl; nothing was installed"),
        "a typo stops the upgrade",
        typo,
    )?;
    servers.all[0].ok(&["sed", "-i", "1d", "/etc/mill/node.kdl"])?;

    // One node's installation was interrupted, and another node forbids packages to restart services.
    servers.all[1].ok(&["dpkg", "--unpack", &servers.all[1].bring(&newer)?])?;
    servers.all[2].ok(&[
        "sh",
        "-c",
        "printf '#!/bin/sh\\nexit 101' | install /dev/stdin /usr/sbin/policy-rc.d",
    ])?;
    let steps = laptop.json(&command)?;
    expect(
        steps.pointer("/2/node") == status.pointer("/leader"),
        "the leader is last",
        (&steps, status.pointer("/leader")),
    )?;
    let version = status.text("/version")?;
    let version =
        version.split_once('+').map_or_else(|| version.to_owned(), |(number, _)| format!("{number}+fffffff"));
    let nodes = laptop.json(&["nodes"])?;
    expect(
        nodes.list("")?.iter().all(|node| node.is("/version", version.as_str())),
        "all nodes are new",
        &nodes,
    )?;
    let again = laptop.json(&[&command[..], &[NODES[0]]].concat())?;
    expect(
        steps[0]["installed"] == true && again[0]["installed"] == false,
        "a node is upgraded once",
        again,
    )?;

    let older = laptop.run(&["upgrade", "--yes"])?;
    expect(
        older.code == 1 && older.err.contains("which is newer"),
        "an older client downgrades no node",
        older,
    )
}

/// Builds a package whose binary can't start.
fn broken_package(deb: &Path, folder: &Path) -> Result<PathBuf, Failed> {
    let (tree, package) = (folder.join("broken"), folder.join("mill-broken.deb"));
    Tool::new("dpkg-deb").args(["--raw-extract"]).args([deb, &tree]).run()?;
    fs::write(tree.join("usr/bin/mill"), "#!/bin/sh\necho missing library\nexit 1\n").or_fail("a binary")?;
    Tool::new("dpkg-deb").args(["--root-owner-group", "-Znone", "--build"]).args([&tree, &package]).run()?;
    Ok(package)
}

/// A running task holds the reboot up, and SIGTERM ends the wait.
fn cancel_reboot(servers: &Servers) -> Result<(), Failed> {
    let laptop = &servers.laptop;
    let task = laptop.ok(&["run", "--detach", "--name", "batch", &servers.image("apps:1"), "sleeper"])?;
    let id = task.out.trim();
    until("the task runs", SETTLES_WITHIN, || {
        let now = laptop.json(&["inspect", id])?;
        Ok(PollResult::at(now.is("/task/phase", "running"), now))
    })?;
    let node = laptop.json(&["inspect", id])?.text("/task/node")?.to_owned();
    let command = laptop.begin(&["reboot", "--yes", &node])?;
    command.says(&format!("{node} still runs the task"))?;
    processes::terminate(command.pid().cast_signed())?;
    let ended = command.ended()?;
    expect(
        ended.code == 130 && ended.err.contains("no node was rebooted"),
        "the reboot is cancelled",
        ended,
    )?;
    expect_nodes(laptop).or_fail("the node is resumed")?;
    laptop.ok(&["kill", id]).map(drop)
}

fn reboot(servers: &mut Servers, rebooting: &[Arc<AtomicBool>]) -> Result<(), Failed> {
    let laptop = servers.laptop.clone();
    laptop.ok(&["exec", "db", "redis-cli", "set", "note", "kept"])?;
    // Production's volume is the first in the list.
    let home = laptop.json(&["volume", "list"])?.text("/0/node")?.to_owned();
    let unconfirmed = laptop.run(&["reboot", "--all"])?;
    let announced = unconfirmed.err.contains(&format!("{home}:\n  notes/db pauses: its volume stays"));
    expect(unconfirmed.code == 2 && announced, "the pause is announced first", unconfirmed)?;

    let (mut command, mut boots) = (laptop.begin(&["reboot", "--all", "--yes"])?, [0; 3]);
    poll(Duration::from_millis(100), "the reboots end", REBOOTS_WITHIN, || {
        let (has_ended, said) = (command.has_ended()?, command.said());
        for (index, (name, flag)) in (0..).zip(NODES.iter().zip(rebooting)) {
            let has_said = |words: &str| said.contains(&format!("{name}: {words}"));
            flag.store(has_said("rebooting") && !has_said("back and healthy"), Ordering::Relaxed);
            if servers.all[usize::from(index)].is_off()? {
                until("the others see the node down", SETTLES_WITHIN, || {
                    let nodes = laptop.json(&["nodes"])?;
                    Ok(PollResult::at(nodes.is(&format!("/{index}/state"), "down"), nodes))
                })?;
                servers.power_on(index)?;
                boots[usize::from(index)] += 1;
            }
        }
        Ok(PollResult::at(has_ended, said))
    })?;
    let ended = command.ended()?;
    expect(ended.code == 0 && boots == [1; 3], "each node has rebooted once", (boots, ended))?;
    expect_nodes(&laptop)?;
    let (volumes, note) =
        (laptop.json(&["volume", "list"])?, laptop.ok(&["exec", "db", "redis-cli", "get", "note"])?);
    expect(
        volumes.is("/0/node", home.as_str()) && note.out.contains("kept"),
        "the volume has stayed",
        (&volumes, note),
    )
}

/// A machine that has left is added again, with its own options.
fn add_again(servers: &Servers) -> Result<(), Failed> {
    servers.all[2].ok(&["mill", "leave", "--yes"])?;
    let nodes = servers.laptop.json(&["node", "add", LOGINS[2], "--label", "zone=b"])?;
    expect(nodes.is("/2/labels/zone", "b"), "the node has its label", &nodes)?;
    expect_nodes(&servers.laptop)
}
