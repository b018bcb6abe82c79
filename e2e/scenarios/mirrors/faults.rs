//! Plays the sequences of faults in which simpler rules for DRBD lose acknowledged writes.

use std::time::{Duration, Instant};

use super::{RECOVERS_WITHIN, Roles, Shop, VOLUME, random_faults, say};
use crate::harness::failed::expect;
use crate::harness::guest::Guest;
use crate::harness::ledger::Database;
use crate::harness::{Failed, Machine, PollResult, until};

type Sequence = fn(&mut Shop, Roles) -> Result<(), Failed>;

const SEQUENCES: [(&str, Sequence); 11] = [
    ("the primary loses power", primary_loses_power),
    ("the connection ends while the primary flushes", connection_ends_during_a_flush),
    ("the secondary's disk fails unreported, and both lose power", secondary_fails_before_a_blackout),
    ("the primary is cut off while its clients wait", primary_is_cut_off),
    ("the primary's disk fails", primary_loses_its_disk),
    ("the primary's disk hangs", primary_disk_hangs),
    ("the primary's containerd hangs", primary_runtime_hangs),
    ("the primary's disk fails unreported, and both lose power", primary_fails_before_a_blackout),
    (
        "the secondary's disk fails unreported, and the primary loses power",
        secondary_fails_before_the_primary,
    ),
    ("each node is restored from a snapshot", both_are_restored),
    ("the secondary's disk returns wrong data", secondary_is_damaged),
];

pub(super) fn run(machine: &Machine, guests: Vec<Guest>) -> Result<(), Failed> {
    let mut shop = Shop::new(Database::Program, guests);
    shop.deploy("high", r#"size="72M""#)?;
    if machine.long {
        random_faults::run(&mut shop)?;
    }
    let mut roles = shop.recover()?;
    for (name, sequence) in SEQUENCES {
        let begun = Instant::now();
        sequence(&mut shop, roles).map_err(|error| Failed::because(format!("{name}: {error}")))?;
        roles = shop.recover().map_err(|error| Failed::because(format!("after {name}: {error}")))?;
        say(&format!("    {name}: all of {} writes kept, in {:.0?}", shop.ledger.count(), begun.elapsed()))?;
    }
    Ok(())
}

fn primary_loses_power(shop: &mut Shop, roles: Roles) -> Result<(), Failed> {
    let begun = Instant::now();
    shop.guests[roles.primary].cut_power()?;
    shop.is_served_by(roles.secondary)?;
    say(&format!("    the failover took {:.1?}", begun.elapsed()))
}

/// DRBD would never complete that flush. With a slow disk, most of a commit's time is spent in one.
fn connection_ends_during_a_flush(shop: &mut Shop, roles: Roles) -> Result<(), Failed> {
    shop.guests[roles.primary].delay_flushes(Duration::from_millis(500))?;
    shop.serves()?;
    // Its daemon then closes the connection, while the primary's writes continue.
    shop.guests[roles.secondary].fail_disk()?;
    until("the primary is alone", RECOVERS_WITHIN, || {
        shop.guests[roles.primary].shell("! grep cs:Connected /proc/drbd").map(PollResult::Yes)
    })?;
    shop.guests[roles.primary].delay_flushes(Duration::ZERO)?;
    shop.is_served_by(roles.primary)?;
    shop.guests[roles.secondary].cut_power()
}

/// The state still says that the secondary has every write, and it returns first.
fn secondary_fails_before_a_blackout(shop: &mut Shop, roles: Roles) -> Result<(), Failed> {
    fail_disk_unreported(shop, roles, roles.secondary)?;
    shop.guests[roles.primary].cut_power()?;
    shop.guests[roles.secondary].cut_power()?;
    shop.guests[roles.secondary].power_on()?;
    advises(shop, "may have the newest data, but is down")
}

fn primary_is_cut_off(shop: &mut Shop, roles: Roles) -> Result<(), Failed> {
    let primary = &shop.guests[roles.primary];
    primary.cut_off_from(&shop.guests)?;
    shop.is_served_by(roles.secondary)?;
    primary.reconnect()
}

fn primary_loses_its_disk(shop: &mut Shop, roles: Roles) -> Result<(), Failed> {
    shop.guests[roles.primary].fail_disk()?;
    shop.is_served_by(roles.secondary)?;
    shop.guests[roles.primary].cut_power()
}

/// The disk then completes its old requests, and the node becomes the secondary without a boot.
fn primary_disk_hangs(shop: &mut Shop, roles: Roles) -> Result<(), Failed> {
    let primary = &shop.guests[roles.primary];
    primary.shell("dmsetup suspend --nolockfs volumes")?;
    shop.is_served_by(roles.secondary)?;
    until("`mill status` names the disk", RECOVERS_WITHIN, || {
        let status = shop.guests[roles.secondary].mill.run(&["status", "--json"])?;
        Ok(PollResult::at(status.out.contains("the disk doesn't answer"), status))
    })?;
    primary.shell("dmsetup resume volumes").map(drop)
}

fn primary_runtime_hangs(shop: &mut Shop, roles: Roles) -> Result<(), Failed> {
    let primary = &shop.guests[roles.primary];
    primary.shell("pkill -STOP -x containerd")?;
    shop.is_served_by(roles.secondary)?;
    primary.shell("pkill -CONT -x containerd").map(drop)
}

/// Only the secondary has the last writes, but it can't vouch for its cache.
fn primary_fails_before_a_blackout(shop: &mut Shop, roles: Roles) -> Result<(), Failed> {
    fail_disk_unreported(shop, roles, roles.primary)?;
    for node in [roles.primary, roles.secondary] {
        shop.guests[node].cut_power()?;
    }
    shop.guests.iter_mut().try_for_each(Guest::power_on)?;
    advises(shop, &format!("`mill volume failover {VOLUME}` continues on"))?;
    shop.mill()?.ok(&["volume", "failover", VOLUME, "--yes"])?;
    shop.is_served_by(roles.secondary)?;
    until("the old data is set aside", RECOVERS_WITHIN, || {
        shop.guests[roles.primary]
            .shell("ls -d /var/lib/mill/volumes/shop/data.before-failover-*")
            .map(PollResult::Yes)
    })
    .map(drop)
}

/// The secondary's daemon sees a lost primary and a state that says "in sync".
fn secondary_fails_before_the_primary(shop: &mut Shop, roles: Roles) -> Result<(), Failed> {
    fail_disk_unreported(shop, roles, roles.secondary)?;
    shop.guests[roles.primary].cut_power()?;
    shop.guests[roles.secondary].shell("kill -CONT $(cat /run/daemon.pid)")?;
    until("the primary counts as down", RECOVERS_WITHIN, || {
        let nodes = shop.mill()?.json(&["nodes"])?;
        Ok(PollResult::at(nodes[roles.primary]["state"] == "down", &nodes))
    })?;
    let node = shop.index_of(&shop.volume()?["node"])?;
    expect(node == roles.primary, "the volume waits for its node", node)?;
    shop.guests[roles.secondary].cut_power()
}

/// The restored secondary takes over in the end.
fn both_are_restored(shop: &mut Shop, roles: Roles) -> Result<(), Failed> {
    shop.guests[roles.secondary].take_snapshot()?;
    shop.serves()?;
    shop.guests[roles.secondary].restore_snapshot()?;
    let roles = shop.recover()?;

    shop.guests[roles.primary].take_snapshot()?;
    shop.serves()?;
    shop.guests[roles.primary].restore_snapshot()?;
    shop.guests[roles.primary].power_on()?;
    shop.is_served_by(roles.secondary)
}

/// Damages a part of the image that has no data yet, and turns the clock to the weekly comparison. It is in the second slice.
fn secondary_is_damaged(shop: &mut Shop, roles: Roles) -> Result<(), Failed> {
    let (primary, secondary) = (&shop.guests[roles.primary], &shop.guests[roles.secondary]);
    let image = "/var/lib/mill/volumes/shop/data.img";
    secondary
        .shell(&format!("dd if=/dev/urandom of={image} bs=1M seek=70 count=1 oflag=direct conv=notrunc"))?;
    secondary.shell("date --set '7 days'")?;
    let checksum = format!("dd if={image} bs=1M skip=70 count=1 iflag=direct status=none | sha256sum");
    let original = primary.shell(&checksum)?;
    until("the secondary has the primary's blocks again", RECOVERS_WITHIN, || {
        let found = secondary.shell(&checksum)?;
        Ok(PollResult::at(found == original, found))
    })?;
    secondary.shell("date --set '7 days ago'").map(drop)
}

/// Fails a disk while both daemons are stopped, so that DRBD alone continues on the other disk.
fn fail_disk_unreported(shop: &Shop, roles: Roles, node: usize) -> Result<(), Failed> {
    for node in [roles.primary, roles.secondary] {
        shop.guests[node].shell("kill -STOP $(cat /run/daemon.pid)")?;
    }
    shop.guests[node].fail_disk()?;
    until("DRBD has dropped the disk", RECOVERS_WITHIN, || {
        shop.guests[node].shell("grep ds:Diskless /proc/drbd").map(PollResult::Yes)
    })?;
    // Without its own disk, a primary still writes to its peer, but fails each flush.
    if node == roles.primary { Ok(()) } else { shop.is_served_by(roles.primary) }
}

fn advises(shop: &Shop, advice: &str) -> Result<(), Failed> {
    let count = shop.ledger.count();
    until(&format!("`mill status` says: {advice}"), RECOVERS_WITHIN, || {
        let status = shop.mill()?.run(&["status", "--json"])?;
        Ok(PollResult::at(status.out.contains(advice), status))
    })?;
    expect(shop.ledger.count() <= count + 1, "no node has served meanwhile", shop.ledger.count() - count)
}
