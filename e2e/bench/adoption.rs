//! Measures the downtime of `mill adopt` for a web service with 1 GB of uploads and PostgreSQL under pgbench.
//!
//! The peer is `docker compose down` and `up`, which moves no data.

use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::figures::{beside, say};
use super::{busy, times};
use crate::harness::failed::expect;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::until::poll;
use crate::harness::{Context as _, Failed, Machine, PollResult, Running, docker, http};

const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Also the longest time for which pgbench runs.
const TIMEOUT: Duration = Duration::from_secs(300);

const PROGRAMS: &str = "/usr/local/pgsql/bin";

const COMPOSE: &str = r#"name: shop
services:
  web:
    image: REGISTRY/busybox:debian
    command: [sh, -c, "trap exit TERM; httpd -f -h /etc & wait"]
    ports: ["8080:80"]
    volumes: ["uploads:/uploads"]
    depends_on: {db: {condition: service_healthy}}
  db:
    image: REGISTRY/postgresql:debian
    stop_signal: SIGINT
    ports: ["5432:5432"]
    volumes: ["data:/var/lib/postgresql"]
    healthcheck: {test: [CMD, /usr/local/pgsql/bin/pg_isready, -h, 127.0.0.1], interval: 1s, retries: 60}
volumes: {uploads: {}, data: {}}
"#;

pub(super) fn downtime(machine: &mut Machine) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, 1)?;
    let host = &hosts.all[0];
    let _daemon = docker::start_with_networks(host, hosts.registry())?;
    host.mill.ok(&["init"])?;
    fs::write(host.folder.join("compose.yaml"), COMPOSE.replace("REGISTRY", &hosts.registry().to_string()))
        .or_fail("the Compose file")?;
    let version = docker::run(host, "version --format {{.Server.Version}}")?;
    say(&format!("an adoption from Docker {version} ({})", busy(machine)))?;

    let client = |program: &str| {
        format!(
            "docker run --rm --network host --entrypoint {PROGRAMS}/{program} {} -h {}",
            hosts.image("postgresql:debian"),
            host.address
        )
    };
    let load = || {
        let pgbench = shell(host, &format!("{} -c 4 -P 5 -T {}", client("pgbench"), TIMEOUT.as_secs()))?;
        pgbench.says("progress:").map(|()| pgbench)
    };
    let fill = "for i in $(seq 2000); do head -c 500000 /dev/urandom >/uploads/$i; done";
    succeed(shell(
        host,
        &format!(
            "docker-compose up -d --wait && docker-compose exec -T web sh -c '{fill}' && {} -i -s 10 && sync",
            client("pgbench")
        ),
    )?)?;

    let mut ours = vec![];
    let mut theirs = vec![];
    for _ in 0..times(machine, 2, 5) {
        let pgbench = load()?;
        theirs.push(outage(host, shell(host, "docker-compose down && docker-compose up -d --wait")?)?);
        pgbench.ended()?;

        // pgbench empties its history table when it starts.
        let pgbench = load()?;
        ours.push(outage(host, host.mill.begin(&["adopt", "--yes"])?)?);
        let report = pgbench.ended()?.all();
        let confirmed = report
            .split_once("actually processed: ")
            .and_then(|(_, rest)| rest.split_whitespace().next()?.parse::<u64>().ok())
            .or_fail(&report)?;
        let count = succeed(shell(
            host,
            &format!("{} -Atc 'select count(*) from pgbench_history'", client("psql")),
        )?)?;
        let stored: u64 = count.trim().parse().or_fail(&count)?;
        say(&format!("    {confirmed} transactions confirmed, {stored} stored"))?;
        expect(stored >= confirmed, "no confirmed transaction is lost", stored)?;

        host.mill.ok(&["down", "-v", "--yes"])?;
        succeed(shell(host, "docker-compose up -d --wait")?)?;
    }
    beside(("downtime", &ours), ("docker compose down and up", &theirs))
}

/// Returns the longest time for which the site didn't answer. It stops before its database, and starts after it.
fn outage(host: &Host, mut command: Running) -> Result<Duration, Failed> {
    let mut answered_at = Instant::now();
    let mut longest = Duration::ZERO;
    poll(POLL_INTERVAL, "the site is back", TIMEOUT, || {
        let has_ended = command.has_ended()?;
        http::get(SocketAddr::new(host.address, 8080), "/passwd")?;
        longest = longest.max(answered_at.elapsed());
        answered_at = Instant::now();
        Ok(PollResult::at(has_ended, ()))
    })?;
    succeed(command).map(|_| longest)
}

fn shell(host: &Host, script: &str) -> Result<Running, Failed> {
    let mut command = host.command("sh");
    command
        .args(["-c", &format!("cd && {script}")])
        .env("HOME", &host.folder)
        .env("DOCKER_HOST", docker::SOCKET);
    Running::start(command)
}

fn succeed(command: Running) -> Result<String, Failed> {
    let ended = command.ended()?;
    expect(ended.code == 0, "the command succeeds", &ended)?;
    Ok(ended.out)
}
