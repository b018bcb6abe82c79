//! A team deploys from Git to three nodes, and then looks at yesterday's releases and logs from a laptop.

use std::net::SocketAddr;

use super::compose::write;
use super::{Scenario, ScenarioSetup};
use crate::harness::browser::Browser;
use crate::harness::cli::Mill;
use crate::harness::failed::expect;
use crate::harness::hosts::Hosts;
use crate::harness::json::Fields as _;
use crate::harness::tool::Tool;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, Machine, PollResult, http, until};

pub(super) const DAY_TWO: Scenario = Scenario { name: "day_two", setup: ScenarioSetup::Machine(day_two) };

/// Names below `localhost` get no certificate.
const SITE: &str = "notes.localhost";

const FILE: &str = r#"name: notes
services:
  web:
    image: IMAGE
    entrypoint: [sh, -c, "seq 4 | sed s/^/mark-$$RELEASE-/; echo $$RELEASE > /tmp/index.html; exec httpd -f -h /tmp"]
    environment: {RELEASE: NUMBER}
    stop_signal: SIGKILL
    deploy: {replicas: 3}
    x-mill: {update: {canary: CANARIES, monitor: 0s}}
"#;

struct Team {
    hosts: Hosts,
    laptop: Mill,
}

impl Team {
    fn git(&self, args: &[&str]) -> Result<String, Failed> {
        let identity =
            ["-c", "user.name=Tester", "-c", "user.email=tester@example.com", "-c", "commit.gpgSign=false"];
        Tool::new("git").within(self.laptop.home()).args(identity).args(args).run()
    }

    fn commit(&self, release: u32, canaries: u32) -> Result<(), Failed> {
        let file = FILE
            .replace("IMAGE", &self.hosts.image("busybox:debian"))
            .replace("NUMBER", &format!("v{release}"));
        write(&self.laptop.home().join("compose.yaml"), file.replace("CANARIES", &canaries.to_string()))?;
        self.git(&["add", "compose.yaml"])?;
        self.git(&["commit", "-m", &format!("Release <b>{release}")]).map(drop)
    }

    /// Waits until each node answers so.
    fn serves(&self, status: u16, text: &str) -> Result<(), Failed> {
        self.hosts.all.iter().try_for_each(|host| {
            until(&format!("the site answers {status} with `{text}`"), SETTLES_WITHIN, || {
                let answer = http::get_site(SocketAddr::new(host.address, 80), SITE, "/")?;
                Ok(PollResult::at(answer.status == status && answer.body.contains(text), answer))
            })
            .map(drop)
        })
    }

    /// Waits until `mill logs` prints these releases' marks, each from all replicas, in their order.
    fn finds(&self, options: &[&str], releases: &[&str], lines_each: usize) -> Result<(), Failed> {
        let wanted: Vec<&str> = releases.iter().flat_map(|release| vec![*release; lines_each]).collect();
        until(&format!("`mill logs` with {options:?} finds {releases:?}"), SETTLES_WITHIN, || {
            let logs = self.laptop.ok(&[&["logs", "web", "--no-log-prefix"], options].concat())?;
            let is_so =
                logs.out.lines().map(|line| line.split('-').nth(1)).eq(wanted.iter().copied().map(Some));
            Ok(PollResult::at(is_so, logs))
        })
        .map(drop)
    }
}

fn day_two(machine: &mut Machine) -> Result<(), Failed> {
    let folder = machine.folder.join("laptop");
    std::fs::create_dir(&folder).or_fail("the laptop's folder")?;
    let hosts = Hosts::start(machine, 3)?;
    let first = &hosts.all[0].mill;
    let token = first.json(&["init"])?.text("/join_token")?.to_owned();
    for host in &hosts.all[1..] {
        host.mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], &token)?;
    }
    hosts.all[0].knows(3)?;
    let token = first.json(&["token", "create", "--role", "deployer"])?;
    let laptop = Mill::new(first.binary(), &folder).with_env("MILL_ADDR", "10.77.0.1:4400");
    let mut team = Team { laptop: laptop.with_env("MILL_TOKEN", token.text("/token")?), hosts };
    team.git(&["init"])?;
    for release in 1..=4 {
        team.commit(release, 0)?;
        let watch: &[&str] = if release == 4 { &["--watch", "1s"] } else { &[] };
        let up = team.laptop.ok(&[&["up", "--domain", &format!("web:80={SITE}")], watch].concat())?;
        expect(up.all().contains("watching") == (release == 4), "only `--watch` watches", &up)?;
    }
    shows_releases(&team)?;
    keeps_logs(&mut team)?;
    closes_for_maintenance(&team)?;
    promotes_in_a_browser(&team)?;
    team.laptop.ok(&["down", "--purge", "--yes"])?;
    team.hosts.all.iter().try_for_each(|host| {
        until("a purged project has no logs", SETTLES_WITHIN * 3, || {
            Ok(PollResult::at(!host.node.data().join("logs/notes").exists(), ()))
        })
    })
}

fn shows_releases(team: &Team) -> Result<(), Failed> {
    let commit = team.git(&["rev-parse", "--short=7", "HEAD"])?;
    let history = team.laptop.ok(&["history"])?.out;
    let newest = history.lines().nth(1).unwrap_or_default();
    let has_commit = [commit.trim(), "Tester", "Release <b>4"].iter().all(|text| newest.contains(text));
    expect(has_commit, "the history has the commit", &history)?;
    let diff = team.laptop.ok(&["history", "--diff", "2"])?.out;
    expect(diff.contains("env RELEASE  v1 → v2"), "the diff has the changed variable", &diff)?;
    until("replicas on all nodes have their memory", SETTLES_WITHIN, || {
        let why = team.laptop.json(&["why", "web"])?;
        let measured =
            why.list("/allocs")?.iter().filter(|alloc| alloc.number("/used/memory").is_ok()).count();
        Ok(PollResult::at(measured == 3, why))
    })
    .map(drop)
}

fn keeps_logs(team: &mut Team) -> Result<(), Failed> {
    team.hosts.all[1].node.kill_daemon()?;
    team.hosts.all[1].node.start_again()?;
    team.finds(&[], &["v4"], 12)?;
    team.finds(&["--since", "1h"], &["v1", "v2", "v3", "v4"], 12)?;
    team.finds(&["--grep", "v[13]-2$"], &["v1", "v3"], 3)?;
    let history = team.laptop.json(&["history"])?;
    team.finds(
        &["--since", history.text("/2/started_at")?, "--until", history.text("/1/started_at")?],
        &["v2"],
        12,
    )?;
    let first = team.laptop.json_lines(&["logs", "web", "--all"])?;
    let replaced = team.laptop.ok(&["logs", first.first().or_fail("a line")?.text("/alloc")?])?;
    expect(
        replaced.out == "mark-v1-1\nmark-v1-2\nmark-v1-3\nmark-v1-4\n",
        "an old container's ID works",
        &replaced,
    )?;
    let invalid = team.laptop.run(&["logs", "web", "--grep", "mark("])?;
    expect(invalid.code != 0 && invalid.err.contains("unclosed group"), "the error names the cause", &invalid)
}

fn closes_for_maintenance(team: &Team) -> Result<(), Failed> {
    team.laptop.ok(&["maintenance", "on", "--message", "Back at noon"])?;
    team.serves(503, "Back at noon")?;
    let up = team.laptop.ok(&["up"])?;
    expect(up.err.contains("mill maintenance off"), "a deploy reminds of the maintenance", &up)?;
    team.laptop.ok(&["maintenance", "off"])?;
    team.serves(200, "v4")
}

fn promotes_in_a_browser(team: &Team) -> Result<(), Failed> {
    team.commit(5, 1)?;
    let deploy = team.laptop.begin(&["up"])?;
    let ui = team.laptop.clone().with_env("BROWSER", "true").begin(&["ui"])?;
    ui.says("Ctrl-C")?;
    let redirect = || {
        let files =
            std::fs::read_dir(team.laptop.home()).into_iter().flatten().flatten().map(|entry| entry.path());
        files.into_iter().find(|path| path.extension().is_some_and(|ending| ending == "html"))
    };
    let browser = Browser::start(team.laptop.home())?;
    browser.open(&format!("file://{}", redirect().or_fail("the file for the browser")?.display()))?;
    browser.shows(&["(deployer)", "Applications", &format!("http://{SITE}")])?;
    expect(redirect().is_none(), "the file with the key is removed", redirect())?;
    browser.press("3")?;
    browser.shows(&["notes #5"])?;
    browser.choose("notes #5")?;
    browser.shows(&["Release <b>5", "By Tester", "env RELEASE", "waiting for promotion"])?;
    browser.choose("Promote #5")?;
    browser.choose("Promote")?;
    let deployed = deploy.ended()?;
    expect(deployed.code == 0, "the promoted deploy succeeds", &deployed)?;
    browser.shows(&["succeeded (current)"])?;
    browser.choose("web")?;
    browser.shows(&["mark-v5-4"])?;
    let errors = browser.errors()?;
    expect(errors.is_empty(), "the browser has no errors", errors)?;
    ui.interrupt()?;
    let ended = ui.ended()?;
    expect(ended.code == 0, "Ctrl-C ends `mill ui`", &ended)
}
