//! Measures how long a backup pauses a busy PostgreSQL: with a snapshot, beside a copy of its files, at two sizes.

use std::time::Duration;

use super::figures::beside;
use crate::harness::guest::Guest;
use crate::harness::json::Fields as _;
use crate::harness::{Context as _, Failed};
use crate::scenarios::snapshots::create_store;
use crate::scenarios::transfers::{in_database, text};
use crate::scenarios::volumes::config;

const VOLUME: &str = "shop/db-data";

/// A backup of the larger database takes minutes in the guest.
const ROUNDS: usize = 3;

/// pgbench's scale factors. Each unit is 15 MB of tables.
const SCALES: [&str; 2] = ["2", "20"];

pub(super) fn beside_a_copy(guest: &mut Guest) -> Result<(), Failed> {
    create_store(guest, "1500M")?;
    for scale in SCALES {
        deploy(guest)?;
        guest
            .mill
            .ok(&in_database("pgbench", &["--initialize", "-I", "dtGvp", "--scale", scale, "postgres"]))?;
        let with_copy = pauses(guest)?;
        guest.mill.ok(&["volume", "move", VOLUME, "node-1", "--size", "1500M"])?;
        let with_snapshot = pauses(guest)?;

        let what = format!("pause with a snapshot, pgbench scale {scale}");
        beside((&what, &with_snapshot), ("a copy of the files", &with_copy))?;
        guest.mill.ok(&["down", "--purge", "--yes", "-p", "shop"])?;
    }
    Ok(())
}

/// Deploys PostgreSQL with a volume that has no size. A health check takes most of a second in the guest, so they are rare.
fn deploy(guest: &Guest) -> Result<(), Failed> {
    let image = format!(r#""{}"; network "host""#, guest.image("postgresql:debian"));
    let config = config("", "v1").replace(r#" size="""#, "").replace("IMAGE(postgresql:debian)", &image);
    let config = config
        .replace("cpu 0.2", "cpu 1")
        .replace(r#"interval="1s" timeout="10s""#, r#"interval="20s" timeout="20s""#);
    let file = guest.mill.home().join("mill.kdl");
    std::fs::write(&file, config).or_fail("a config file")?;
    guest.mill.ok(&["deploy", "-f", text(&file)?]).map(drop)
}

fn pauses(guest: &Guest) -> Result<Vec<Duration>, Failed> {
    let arguments = ["--no-vacuum", "--client", "2", "--time", "3600", "postgres"];
    let mut load = guest.mill.begin(&in_database("pgbench", &arguments))?;
    let mut pauses = vec![];
    for _ in 0..ROUNDS {
        let status = guest.mill.json(&["volume", "backup", VOLUME])?;
        pauses.push(Duration::from_millis(status.number("/paused_ms")?));
    }
    (!load.has_ended()?).then_some(pauses).or_fail("pgbench runs during all backups")
}
