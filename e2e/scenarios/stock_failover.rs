//! A Compose project on three stock Debian 13 servers gets one more setting, and then survives the power cut of its data's node
//! (product promise P20).

use std::io::{self, Write as _};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::compose::write;
use super::{Scenario, ScenarioSetup};
use crate::harness::json::Fields as _;
use crate::harness::ledger::{Database, Ledger};
use crate::harness::postgres::Session;
use crate::harness::servers::address;
use crate::harness::stock::{StockServers, TRIXIE, until_output};
use crate::harness::until::poll;
use crate::harness::{Context as _, Failed, PollResult, http};

const NODES: [&str; 3] = ["one", "two", "three"];

pub(super) const FAILOVER: Scenario = Scenario {
    name: "stock_failover",
    setup: ScenarioSetup::Stock(&[(NODES[0], TRIXIE), (NODES[1], TRIXIE), (NODES[2], TRIXIE)], run),
};

const COMPOSE: &str = include_str!("stock_failover.yaml");

/// Emulated CPUs compute checksums at 8 MB/s, and the volume without a size gets 2 GB.
const WITHIN: Duration = Duration::from_secs(1800);

fn run(mut servers: StockServers) -> Result<(), Failed> {
    let logins = servers.all.iter().map(|server| server.login.as_str());
    servers.laptop.ok(&["init", "--yes"].into_iter().chain(logins).collect::<Vec<_>>())?;
    for server in &servers.all {
        server.run("firewall-cmd --add-port=5432/tcp; firewall-cmd --permanent --add-port=5432/tcp")?;
    }
    write(&servers.laptop.home().join(".env"), format!("REGISTRY={}\n", servers.registry.address()))?;
    deploy(&servers, "")?;
    let ledger = Ledger::start(Database::Postgres, (0..3).map(address));
    ledger.check(WITHIN)?;
    store("before-the-mirror")?;

    deploy(&servers, "x-mill: {availability: high}")?;
    let primary = wait_for_mirrors(&servers, None)?;
    has_stored(0, "before-the-mirror")?;
    servers.all[usize::from(primary)].run("ip -details link show mill0 | grep wireguard")?;
    store("before-the-power-cut")?;
    ledger.check(WITHIN)?;

    let begun = Instant::now();
    servers.all[usize::from(primary)].cut_power()?;
    let survivor = (primary + 1) % 3;
    poll(Duration::from_secs(1), "PostgreSQL answers", WITHIN, || {
        let answer = Session::run_once((address(survivor), 5432).into(), "SELECT 1", Duration::from_secs(3));
        Ok(PollResult::at(answer.is_ok(), answer))
    })?;
    let took = begun.elapsed();
    ledger.check(WITHIN)?;
    has_stored(survivor, "before-the-power-cut")?;
    writeln!(
        io::stdout(),
        "    PostgreSQL answered after {took:.0?}, with all of {} commits",
        ledger.count()
    )
    .or_fail("the scenario's output")?;

    servers.all[usize::from(primary)].power_on()?;
    let successor = wait_for_mirrors(&servers, Some(primary))?;
    ledger.check(WITHIN)?;

    servers.laptop.ok(&["reboot", NODES[usize::from(successor)], "--yes"])?;
    let switched = wait_for_mirrors(&servers, Some(successor))?;
    ledger.check(WITHIN)?;

    // The server doesn't return, so only a failover passes, and only a shutdown that doesn't hang.
    let server = &mut servers.all[usize::from(switched)];
    server.run("systemd-run --on-active=1 --timer-property=AccuracySec=1s systemctl poweroff")?;
    server.wait_for_power_off()?;
    ledger.check(WITHIN)?;
    has_stored((switched + 1) % 3, "before-the-power-cut")
}

fn deploy(servers: &StockServers, setting: &str) -> Result<(), Failed> {
    write(&servers.laptop.home().join("compose.yaml"), format!("{COMPOSE}{setting}"))?;
    servers.laptop.ok(&["up", "--yes"]).map(drop)
}

/// Waits until the project would survive any failure, and returns the index of the database's node. That isn't `former`, which
/// answers from its old state just after a boot.
fn wait_for_mirrors(servers: &StockServers, former: Option<u8>) -> Result<u8, Failed> {
    poll(Duration::from_secs(10), "the mirrors are in sync", WITHIN, || {
        let volumes = servers.laptop.json(&["volume", "list"])?;
        let verdicts = servers.laptop.json(&["status", "--availability"])?;
        let is_in_sync = |volume: &Value| volume["mirror"]["in_sync"] == true;
        if !volumes.list("")?.iter().all(is_in_sync) || verdicts[0]["outcome"] != "survives" {
            return Ok(PollResult::No(format!("{volumes} {verdicts}")));
        }
        let data = volumes.list("")?.iter().find(|volume| volume["name"] == "db-data").or_fail("db-data")?;
        let (node, _) = (0..).zip(NODES).find(|(_, name)| data["node"] == *name).or_fail(data)?;
        Ok(if Some(node) == former { PollResult::No(data.to_string()) } else { PollResult::Yes(node) })
    })
}

/// Has the application save a note as an upload, and in Redis.
fn store(note: &str) -> Result<(), Failed> {
    answers(0, &format!("?{note}"), &format!("+OK\nupload={note} cache={note}"))
}

fn has_stored(node: u8, note: &str) -> Result<(), Failed> {
    answers(node, "", &format!("upload={note} cache={note}"))
}

/// It uses HTTP, because `mill exec` takes too long to start a process on a slow emulated CPU.
fn answers(node: u8, query: &str, wanted: &str) -> Result<(), Failed> {
    let path = format!("/cgi-bin/note{query}");
    until_output(wanted, || Ok(http::get((address(node), 80).into(), &path)?.body))
}
