//! One Compose file runs as production, as staging and as previews, from a laptop and from CI.

use std::fs;

use serde_json::Value;

use super::compose::{DOCKERFILE, with_builder, write};
use super::{Scenario, ScenarioSetup};
use crate::harness::cli::Mill;
use crate::harness::failed::expect;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::json::Fields as _;
use crate::harness::terminal::Terminal;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, Machine, PollResult, http, until};

pub(super) const PREVIEWS: Scenario =
    Scenario { name: "environments", setup: ScenarioSetup::Machine(environments) };

const API: &str = "https://10.77.0.1:4400";

/// Names below `localhost` get no certificate.
const FILE: &str = r#"name: notes
x-mill:
  context: prod
  environments:
    production: {domain: notes.localhost}
    staging:
      domain: staging.localhost
      variables: {LEVEL: debug}
      publish-ports: false
services:
  web:
    build: web
    ports: ["8080:80"]
    env_file: .env
    environment: {SITE: "${MILL_DOMAIN:-}"}
    volumes: [data:/data]
volumes:
  data:
"#;

fn environments(machine: &mut Machine) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, 1)?;
    let host = &hosts.all[0];
    let laptop = check_out(host)?;
    production_and_staging(host, &laptop)?;
    let scope = ["--project", "notes-pr-*", "--project", "notes-staging"];
    let token = laptop.json(&[&["token", "create", "--role", "deployer"], &scope[..]].concat())?;
    let ci = laptop.clone().with_env("MILL_ADDR", API).with_env("MILL_TOKEN", token.text("/token")?);
    fs::remove_file(host.folder.join(".env")).or_fail("a fresh clone")?;
    previews(host, &ci)?;
    asks_before_an_outage(&laptop)?;
    let projects = laptop.json(&["image", "list"])?;
    expect(projects.list("")?.len() == 2, "only the images of production and staging are left", &projects)?;
    prints(&laptop, "production", "live notes.localhost production")
}

fn check_out(host: &Host) -> Result<Mill, Failed> {
    host.mill.ok(&["init", "--advertise", "10.77.0.1"])?;
    let token = host.mill.json(&["token", "create", "--role", "admin"])?;
    host.mill.feed(&["login", API, "--name", "prod", "--token-file", "-"], token.text("/token")?)?;
    fs::create_dir_all(host.folder.join("web/pages")).or_fail("the context")?;
    fs::copy("/bin/busybox", host.folder.join("web/busybox")).or_fail("the context")?;
    for (name, text) in [
        ("web/Dockerfile", DOCKERFILE),
        ("web/pages/index.html", "notes"),
        ("compose.yaml", FILE),
        ("compose.override.yaml", "services: {web: {environment: {LEVEL: development}}}"),
        (".env", "DB_PASSWORD=laptop"),
        ("staging.env", "\u{feff}DB_PASSWORD='staged'\r\n"),
    ] {
        write(&host.folder.join(name), text)?;
    }
    // An empty value lets the file choose the cluster.
    Ok(with_builder(host)?.with_env("MILL_SOCKET", ""))
}

/// Checks an environment's variables, and the names in its volume.
fn prints(mill: &Mill, environment: &str, expected: &str) -> Result<(), Failed> {
    let script = "echo $DB_PASSWORD $LEVEL $SITE $(ls /data)";
    let output = mill.ok(&["--env", environment, "exec", "web", "--", "sh", "-c", script])?.out;
    expect(output.trim() == expected, &format!("{environment} prints `{expected}`"), &output)
}

fn production_and_staging(host: &Host, laptop: &Mill) -> Result<(), Failed> {
    laptop.clone().with_env("DB_PASSWORD", "live").ok(&["env", "set", "DB_PASSWORD"])?;
    let up = laptop.ok(&["up"])?;
    let names_target = up.err.starts_with(&format!("cluster prod ({API}), project notes\n"));
    expect(names_target, "the cluster and the project come first", &up)?;
    laptop.ok(&["exec", "web", "--", "touch", "/data/production"])?;
    let early = laptop.run(&["restart", "--env", "staging", "web"])?;
    expect(early.code == 4, "a name doesn't fall back to production", &early)?;
    let other = laptop.run(&["up", "-p", "other"])?;
    expect(other.err.contains("compose.override.yaml is deployed to a remote cluster"), "it warns", &other)?;

    laptop.ok(&["env", "import", "--env", "staging", "staging.env"])?;
    let writers =
        ["A=1", "B=2", "C=3", "D=4"].map(|pair| laptop.begin(&["env", "set", "--env", "staging", pair]));
    writers.into_iter().try_for_each(|writer| writer?.ended().map(drop))?;
    let names = laptop.ok(&["env", "show", "--env", "staging"])?.out;
    expect(
        names == "A\nB\nC\nD\nDB_PASSWORD\n",
        "writers at the same time keep each other's variables",
        &names,
    )?;
    laptop.ok(&["up", "--env", "staging"])?;
    prints(laptop, "staging", "staged debug staging.localhost")?;
    serves(host, "staging.localhost")
}

fn serves(host: &Host, name: &str) -> Result<(), Failed> {
    let answer = http::get_site((host.address, 80).into(), name, "/")?;
    expect(answer.status == 200, &format!("{name} is served"), &answer)
}

fn previews(host: &Host, ci: &Mill) -> Result<(), Failed> {
    let offline = ci.clone().with_env("MILL_ADDR", "10.77.0.1:4401").run(&["up", "--env", "staging"])?;
    expect(
        offline.err.contains("cluster stores couldn't be read"),
        "the missing `.env` isn't blamed alone",
        &offline,
    )?;
    let up = ci.ok(&["up", "--env", "pr-1", "--like", "staging", "--expires", "7d"])?;
    let is_reused = up.err.lines().any(|line| line.contains("sent") && line.contains(" 0 B to "));
    expect(
        is_reused && up.out.contains("http://pr-1.staging.localhost"),
        "it uploads nothing, and shows the URL",
        &up,
    )?;
    serves(host, "pr-1.staging.localhost")?;
    prints(ci, "pr-1", "staged debug pr-1.staging.localhost")?;
    let secret = ci.run(&["env", "show", "--values"])?;
    expect(
        secret.code == 4 && !secret.all().contains("live"),
        "CI can't read production's variables",
        &secret,
    )?;

    let lines = ci.json_lines(&["up", "--env", "pr-2", "--like", "staging", "--expires", "1h"])?;
    let has_url = lines.last().is_some_and(|line| line.is("/url", "http://pr-2.staging.localhost"));
    expect(has_url, "the last line has the URL", &lines)?;
    // The command doesn't wait, so the preview may expire at once.
    ci.ok(&["deploy", "--detach", "--env", "pr-2", "--like", "staging", "--expires", "1s"])?;
    let purge = ci.ok(&["down", "--env", "pr-1", "--purge", "--yes"])?;
    expect(purge.out.contains("1 volume, 1 secret, 1 image"), "the purge says what it deleted", &purge)?;
    until("nothing of the previews is left", SETTLES_WITHIN, || {
        let lists = ["env", "volume", "secret", "image"].map(|kind| ci.json(&[kind, "list"]));
        let left = Value::from(lists.into_iter().collect::<Result<Vec<_>, _>>()?).to_string();
        Ok(PollResult::at(!left.contains("notes-pr-"), left))
    })
}

fn asks_before_an_outage(laptop: &Mill) -> Result<(), Failed> {
    let mut terminal = Terminal::open()?;
    let mut down = terminal.run(&laptop.command(&["down"]))?;
    terminal.shows("Take notes.localhost offline?")?;
    terminal.type_keys("\n")?;
    let status = down.wait().or_fail("mill down")?;
    expect(status.code() == Some(4), "the default answer keeps the site", terminal.shown())
}
