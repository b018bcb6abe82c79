//! Tests that PostgreSQL under pgbench loses nothing that it has confirmed: in moves, crashes, losses of power and updates (product
//! promise P7).

use std::path::Path;

use super::volumes::config;
use super::{Scenario, ScenarioSetup};
use crate::harness::cli::Mill;
use crate::harness::disk::SmallDisk;
use crate::harness::failed::expect;
use crate::harness::hosts::Hosts;
use crate::harness::json::Fields as _;
use crate::harness::running::Running;
use crate::harness::tool::Tool;
use crate::harness::world::{SETTLES_WITHIN, settled};
use crate::harness::{Context as _, Failed, Machine, PollResult, until};

pub(super) const UNDER_LOAD: Scenario =
    Scenario { name: "postgres_travels_under_load", setup: ScenarioSetup::Machine(under_load) };

pub(super) const CRASHES: Scenario =
    Scenario { name: "sealed_postgres_survives_crashes", setup: ScenarioSetup::Machine(crashes) };

const VOLUME: &str = "shop/db-data";

/// Each transaction of pgbench adds the same amount to four tables.
const BALANCED: &str = "SELECT count(DISTINCT total) FROM (SELECT sum(abalance) FROM pgbench_accounts UNION ALL SELECT sum(tbalance) \
                        FROM pgbench_tellers UNION ALL SELECT sum(bbalance) FROM pgbench_branches UNION ALL SELECT \
                        coalesce(sum(delta), 0) FROM pgbench_history) AS sums (total)";

fn under_load(machine: &mut Machine) -> Result<(), Failed> {
    let mut hosts = Hosts::start(machine, 3)?;
    let token = hosts.all[0].mill.json(&["init"])?.text("/join_token")?.to_owned();
    for host in &hosts.all[1..3] {
        host.mill.feed(&["join", "10.77.0.1:4400", "--token", "-"], &token)?;
    }
    hosts.all[0].knows(3)?;
    let (image, file) = (hosts.image("postgresql:debian"), machine.folder.join("mill.kdl"));
    let deploy = |mill: &Mill, version: &str| {
        std::fs::write(
            &file,
            config("400M", version).replace("IMAGE(postgresql:debian)", &format!("\"{image}\"")),
        )
        .or_fail("a config file")?;
        mill.ok(&["deploy", "-f", text(&file)?]).map(drop)
    };
    deploy(&hosts.all[0].mill, "v0")?;
    let home =
        settled(&hosts.all[0].mill, "shop", "db", 1)?.first().or_fail("one alloc")?.text("/node")?.to_owned();
    let at = (0..3).find(|at| format!("node-{}", at + 1) == home).or_fail(&home)?;
    let (next, mill) = ((at + 1) % 3, hosts.all[(at + 2) % 3].mill.clone());
    let other = format!("node-{}", next + 1);
    mill.ok(&in_database("pgbench", &["--initialize", "--scale", "2", "postgres"]))?;

    survives(&mill, "a move", || {
        let moved = mill.ok(&["volume", "move", VOLUME, &other])?;
        expect(
            moved.out.contains(&format!("is on {other}")) && moved.out.contains("were down for"),
            "it names the gap",
            &moved,
        )
    })?;
    survives(&mill, "a move back, in which both daemons are killed", || {
        mill.ok(&["volume", "move", VOLUME, &home, "--detach"])?;
        for killed in [at, next] {
            hosts.all[killed].node.kill_daemon()?;
            hosts.all[killed].node.start_again()?;
        }
        until("it is moved", SETTLES_WITHIN, || {
            mill.run(&["volume", "move", VOLUME, &home]).map(|run| PollResult::at(run.code == 0, run))
        })
        .map(drop)
    })?;
    survives(&mill, "a drain", || mill.ok(&["drain", &home]).map(drop))?;
    let updates = if machine.long { 20 } else { 2 };
    for update in 1..=updates {
        survives(&mill, "an update", || deploy(&mill, &format!("v{update}")))?;
    }
    Ok(())
}

/// One host, whose cluster has a root key. Only a second service needs a secret.
fn crashes(machine: &mut Machine) -> Result<(), Failed> {
    let disk = SmallDisk::mount(&machine.folder, &machine.folder.join("hosts/host-1"), 4 << 30)?;
    let (mut hosts, file) = (Hosts::start(machine, 1)?, machine.folder.join("mill.kdl"));
    let mut mill = hosts.all[0].mill.clone();
    // The binary and the settings were installed long ago.
    Tool::new("sync").args(["--file-system"]).args([&hosts.all[0].folder]).run()?;
    let shares = mill.ok(&["init", "--seal", "2/3"])?.out;
    mill.feed(&["secret", "set", "shop/key", "-"], "hunter2")?;
    let app = format!(
        r#"service "app" {{ image "{}"; entrypoint "sleep" "9999"; env KEY="${{secret(key)}}"; }}"#,
        hosts.image("busybox:debian")
    );
    let db = config("400M", "v0")
        .replace("IMAGE(postgresql:debian)", &format!("\"{}\"", hosts.image("postgresql:debian")));
    std::fs::write(&file, db + &app).or_fail("a config file")?;
    mill.ok(&["deploy", "-f", text(&file)?])?;
    mill.ok(&in_database("pgbench", &["--initialize", "--scale", "2", "postgres"]))?;

    survives(&mill, "the end of daemon, plane and containerd", || {
        let host = &mut hosts.all[0];
        host.node.end_daemon()?;
        host.node.end_plane()?;
        host.containerd.kill_and_restart()?;
        host.node.start_again()
    })?;
    mill.warns_of_nothing().or_fail("a node stays unsealed while its machine runs")?;
    for _ in 0..3 {
        let (confirmed, _load) = load(&mill)?;
        hosts.lose_power(&disk)?;
        mill = hosts.all[0].mill.clone();
        until("all is there after a loss of power", SETTLES_WITHIN, || {
            has_all(&mill, confirmed).map(PollResult::Yes)
        })?;
        let why = mill.run(&["why", "shop/app"])?;
        expect(
            why.out.contains("mill unseal") && hosts.all[0].containers()? == 1,
            "only the database runs",
            why,
        )?;
        mill.feed(&["unseal", "--shares-file", "-"], &shares)?;
        settled(&mill, "shop", "app", 1)?;
    }
    Ok(())
}

/// Starts pgbench. Returns the transactions that it has had confirmed after a while.
pub(super) fn load(mill: &Mill) -> Result<(u64, Running), Failed> {
    let idle = transactions(mill)?;
    let load =
        mill.begin(&in_database("pgbench", &["--no-vacuum", "--client", "2", "--time", "120", "postgres"]))?;
    let confirmed = until("pgbench writes", SETTLES_WITHIN, || {
        let now = transactions(mill)?;
        Ok(if now > idle { PollResult::Yes(now) } else { PollResult::No(now.to_string()) })
    })?;
    Ok((confirmed, load))
}

/// Does something while pgbench runs.
pub(super) fn survives(
    mill: &Mill,
    what: &str,
    action: impl FnOnce() -> Result<(), Failed>,
) -> Result<(), Failed> {
    let idle = transactions(mill)?;
    let (confirmed, mut load) = load(mill)?;
    action().or_fail(what)?;
    if !load.has_ended()? {
        load.interrupt()?;
    }
    // It counts a transaction when the server has confirmed it.
    let report = load.ended()?.out;
    let counted = report.lines().find_map(|line| {
        line.strip_prefix("number of transactions actually processed: ")?.parse::<u64>().ok()
    });
    has_all(mill, confirmed.max(idle + counted.unwrap_or_default())).or_fail(format!("after {what}"))
}

pub(super) fn has_all(mill: &Mill, confirmed: u64) -> Result<(), Failed> {
    settled(mill, "shop", "db", 1)?;
    let found =
        (sql(mill, BALANCED)?, sql(mill, "SELECT count(*) FROM pgbench_accounts")?, transactions(mill)?);
    expect(
        found.0 == 1 && found.1 == 200_000 && found.2 >= confirmed,
        "the sums agree, and all rows are there",
        (found, confirmed),
    )
}

fn transactions(mill: &Mill) -> Result<u64, Failed> {
    sql(mill, "SELECT count(*) FROM pgbench_history")
}

fn sql(mill: &Mill, query: &str) -> Result<u64, Failed> {
    mill.ok(&in_database("psql", &["-At", "-c", query, "postgres"]))?.out.trim().parse().or_fail(query)
}

pub(crate) fn in_database<'a>(program: &'a str, arguments: &[&'a str]) -> Vec<&'a str> {
    let run =
        ["exec", "shop/db", "--", "sh", "-c", r#"exec "/usr/local/pgsql/bin/$0" -h localhost "$@""#, program];
    [&run[..], arguments].concat()
}

pub(crate) fn text(path: &Path) -> Result<&str, Failed> {
    path.to_str().or_fail("a path that is text")
}
