//! Tests that the database of a Compose project moves to its standby copy under load, and survives the loss of its node (product
//! promises P7 and P14).

use std::path::Path;

use serde_json::Value;

use super::backups::up;
use super::transfers::{has_all, in_database, load, survives};
use super::{Scenario, ScenarioSetup};
use crate::harness::cli::Mill;
use crate::harness::failed::expect;
use crate::harness::hosts::Hosts;
use crate::harness::json::Fields as _;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, Machine, PollResult, until};

pub(super) const SHOP_FAILS_OVER: Scenario =
    Scenario { name: "shop_fails_over_to_its_standby", setup: ScenarioSetup::Machine(fails_over) };

fn fails_over(machine: &mut Machine) -> Result<(), Failed> {
    let mut hosts = Hosts::start(machine, 3)?;
    up(&hosts)?;
    let mill = hosts.all[0].mill.clone();
    mill.ok(&in_database("pgbench", &["--initialize", "--scale", "2", "postgres"]))?;
    // The first node stays up, because `web` is pinned to it.
    survives(&mill, "a move to the standby copy", || {
        let standby = next_sync(&mill, &Value::Null)?.text("/standby/node")?.to_owned();
        let target = if standby == "node-1" { "node-2" } else { &standby };
        mill.ok(&["volume", "move", "shop/data", target]).map(drop)
    })?;

    let (confirmed, _load) = load(&mill)?;
    // The first of the two syncs may have begun before those transactions.
    let synced = next_sync(&mill, &next_sync(&mill, &volume(&mill)?)?)?;
    let number: usize =
        synced.text("/node")?.trim_start_matches("node-").parse().or_fail("a node's number")?;
    hosts.all[number - 1].kill()?;
    until("the failover is advised", SETTLES_WITHIN, || {
        mill.run(&["why", "shop/db"])
            .map(|why| PollResult::at(why.out.contains("mill volume failover shop/"), why))
    })?;
    let done = mill.ok(&["volume", "failover", "shop/data", "--yes"])?;
    expect(done.all().contains("of writes will be lost"), "it says what is lost", &done)?;
    has_all(&mill, confirmed)?;

    hosts.boot(number - 1)?;
    let kept = until("the old data is set aside", SETTLES_WITHIN, || {
        Ok(PollResult::Yes(volume(&mill)?.text("/diverged/0")?.to_owned()))
    })?;
    let (_, directory) = kept.split_once(':').or_fail(&kept)?;
    expect(Path::new(directory).join("data/data/PG_VERSION").exists(), "the old database is kept", &kept)?;
    until("the old writer doesn't run", SETTLES_WITHIN, || {
        hosts.all[number - 1].containers().map(|count| PollResult::at(count == 0, count))
    })?;
    has_all(&mill, confirmed)
}

fn volume(mill: &Mill) -> Result<Value, Failed> {
    let all = mill.json(&["volume", "list"])?;
    all.as_array()
        .into_iter()
        .flatten()
        .find(|volume| volume["name"] == "data")
        .cloned()
        .or_fail("the volume")
}

/// Returns the volume once it has another sync than `before`.
fn next_sync(mill: &Mill, before: &Value) -> Result<Value, Failed> {
    until("a sync is committed", SETTLES_WITHIN, || {
        let now = volume(mill)?;
        let at = &now["standby"]["synced_at"];
        let is_new = at.is_string() && *at != before["standby"]["synced_at"];
        Ok(if is_new { PollResult::Yes(now) } else { PollResult::No(now.to_string()) })
    })
}
