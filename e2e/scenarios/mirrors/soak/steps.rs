//! Lists the operations and faults of the soak test.

use super::super::protection::halt;
use super::super::{DATA, RECOVERS_WITHIN, VOLUME, random_faults as faults};
use super::Soak;
use super::load::query;
use crate::harness::failed::expect;
use crate::harness::json::Fields as _;
use crate::harness::random::random;
use crate::harness::{Failed, PollResult, until};

/// Hours of growth by this much still leave room for a restore on a guest's disk.
const GROWTH_MIB: u64 = 8;

/// A name, and a function that gets a random node.
pub(super) type Step = (&'static str, fn(&mut Soak, usize) -> Result<(), Failed>);

pub(super) const WITHOUT_RESTARTS: &[Step] = &[
    ("update of the web service", update_web),
    ("update of the database", update_database),
    ("growth", grow),
    ("backup and restore", back_up_and_restore),
    ("switch to the mirror", |soak, _| soak.shop.mill()?.ok(&["volume", "move", VOLUME]).map(drop)),
    ("drain", drain),
    ("partition", |soak, node| faults::cut_off(&mut soak.shop, soak.roles, node)),
    ("broken link", |soak, node| faults::break_link(&mut soak.shop, soak.roles, node)),
    ("pause", |soak, node| faults::pause(&mut soak.shop, soak.roles, node)),
];

pub(super) const WITH_RESTARTS: &[Step] = &[
    ("reboot", reboot),
    ("loss of a node", lose_node),
    ("loss of the primary", |soak, _| lose_node(soak, soak.roles.primary)),
    ("killed daemon", |soak, node| faults::kill_daemon(&mut soak.shop, soak.roles, node)),
    ("power cut of several nodes", |soak, node| {
        faults::cut_power_of_several(&mut soak.shop, soak.roles, node)
    }),
    ("power cut during a resync", |soak, node| faults::cut_during_resync(&mut soak.shop, soak.roles, node)),
    ("failed disk", |soak, node| faults::fail_disk(&mut soak.shop, soak.roles, node)),
    ("restored disk", |soak, node| faults::restore_disk(&mut soak.shop, soak.roles, node)),
];

fn update_web(soak: &mut Soak, _: usize) -> Result<(), Failed> {
    soak.project.web_version = if soak.project.web_version == "v1" { "v2" } else { "v1" };
    soak.project.deploy(&soak.shop)
}

fn update_database(soak: &mut Soak, _: usize) -> Result<(), Failed> {
    soak.project.database_revision += 1;
    soak.project.deploy(&soak.shop)
}

fn grow(soak: &mut Soak, _: usize) -> Result<(), Failed> {
    let size = format!("df --output=size {DATA} | tail -1");
    let before = soak.primary().shell(&size)?;
    soak.project.volume_mib += GROWTH_MIB;
    soak.project.deploy(&soak.shop)?;
    until("the file system has grown", RECOVERS_WITHIN, || {
        soak.primary().shell(&format!("test $({size}) -gt {}", before.trim())).map(PollResult::Yes)
    })
    .map(drop)
}

fn back_up_and_restore(soak: &mut Soak, node: usize) -> Result<(), Failed> {
    let (mill, ledger) = (soak.shop.guests[node].mill.clone(), &soak.shop.ledger);
    let writes = ledger.count();
    let backup = mill.json(&["volume", "backup", VOLUME])?;
    let table = format!("after_backup_{}", random(u64::MAX));
    query(soak.primary(), &format!("CREATE TABLE IF NOT EXISTS {table} ()"))?;

    let id = backup.text("/last")?;
    ledger.restore(writes, || mill.ok(&["volume", "restore", VOLUME, "--from", id, "--yes"]).map(drop))?;
    soak.roles = soak.shop.recover()?;
    let found = query(soak.primary(), &format!("SELECT 1 FROM pg_tables WHERE tablename = '{table}'"))?;
    expect(found.is_empty(), "the database is that of the backup", found)?;

    // Mill would keep it for a day.
    mill.ok(&["volume", "replaced", VOLUME, "--delete", "--yes"]).map(drop)
}

fn drain(soak: &mut Soak, node: usize) -> Result<(), Failed> {
    let name = soak.shop.guests[node].name();
    soak.shop.mill()?.ok(&["drain", &name])?;
    soak.shop.mill()?.ok(&["resume", &name]).map(drop)
}

fn reboot(soak: &mut Soak, node: usize) -> Result<(), Failed> {
    halt(&soak.shop.guests[node], "true")?;
    soak.shop.guests[node].shell("sync")?;
    soak.shop.guests[node].cut_power()
}

/// Tests the verdict, which has just said that the project survives this: the node stays off until both services answer.
fn lose_node(soak: &mut Soak, node: usize) -> Result<(), Failed> {
    soak.shop.guests[node].cut_power()?;
    soak.shop.serves()?;
    soak.project.check_web(&soak.shop)
}
