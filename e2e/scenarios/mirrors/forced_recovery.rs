//! Runs `mill recover` on a node that has missed the latest writes, and then starts the node with the newest data.

use super::{DATA, RECOVERS_WITHIN, Roles, Shop, VOLUME};
use crate::harness::guest::Guest;
use crate::harness::ledger::Database;
use crate::harness::{Context as _, Failed, Machine, PollResult, until};

pub(super) fn run(_: &Machine, guests: Vec<Guest>) -> Result<(), Failed> {
    let mut shop = Shop::new(Database::Program, guests);
    shop.deploy("high", r#"size="72M""#)?;
    let Roles { primary, secondary } = shop.recover()?;
    let third = (0..3).find(|node| ![primary, secondary].contains(node)).or_fail("a third node")?;

    // The secondary's state never names the third node as a part of the mirror.
    shop.guests[secondary].cut_off_from(&shop.guests)?;
    let target = shop.guests[third].name();
    until("the volume has moved", RECOVERS_WITHIN, || {
        shop.guests[primary].mill.ok(&["volume", "move", VOLUME, &target]).map(PollResult::Yes)
    })?;
    shop.is_served_by(third)?;
    write_note(&shop.guests[third])?;

    let mut guests = shop.into_guests();
    recover_alone(&mut guests, secondary)?;
    has_volume(&guests[secondary])?;
    guests[secondary].mill.ok(&["remove", &guests[primary].name(), "--force", "--yes"])?;
    return_as_mirror(&mut guests[third])
}

/// Only the recovering node is upgraded. It first misses a takeover as the primary, and then later writes as the secondary.
pub(super) fn during_upgrade(machine: &Machine, guests: Vec<Guest>) -> Result<(), Failed> {
    let mut shop = Shop::new(Database::Program, guests);
    shop.deploy("high", r#"size="72M""#)?;
    let Roles { primary: upgraded, secondary: old } = shop.recover()?;
    shop.guests[upgraded].upgrade(machine.mill.binary())?;
    shop.recover()?;

    shop.guests[upgraded].cut_off_from(&shop.guests)?;
    shop.is_served_by(old)?;
    write_note(&shop.guests[old])?;
    let mut guests = shop.into_guests();
    recover_alone(&mut guests, upgraded)?;
    return_as_mirror(&mut guests[old])?;
    guests[old].shell(&format!("umount /run/copy && rm -r {DATA}.before-failover-*"))?;

    guests.iter_mut().try_for_each(Guest::power_on)?;
    until("all nodes vote again", RECOVERS_WITHIN, || {
        let doctor = guests[upgraded].shell(r#""$BINARY" doctor || true"#)?;
        Ok(PollResult::at(doctor.contains("3 of 3 voters are up"), doctor))
    })?;
    guests[upgraded].mill.ok(&["volume", "move", VOLUME, &guests[old].name()])?;
    is_mirror(&guests[upgraded])?;
    guests[upgraded].cut_off_from(&guests)?;
    write_note(&guests[old])?;
    recover_alone(&mut guests, upgraded)?;
    until("the failover is accepted", RECOVERS_WITHIN, || {
        guests[upgraded].mill.ok(&["volume", "failover", VOLUME, "--yes"]).map(PollResult::Yes)
    })?;
    has_volume(&guests[upgraded])?;
    return_as_mirror(&mut guests[old])
}

fn write_note(guest: &Guest) -> Result<(), Failed> {
    guest.shell(&format!("echo newest >{DATA}/note && sync {DATA}/note {DATA}")).map(drop)
}

/// Turns the other nodes off, and recovers the cluster on one that was cut off from them.
fn recover_alone(guests: &mut [Guest], survivor: usize) -> Result<(), Failed> {
    for (_, guest) in guests.iter_mut().enumerate().filter(|(node, _)| *node != survivor) {
        guest.cut_power()?;
    }
    guests[survivor].reconnect()?;
    until("the cluster is recovered", RECOVERS_WITHIN, || {
        guests[survivor].shell(r#""$BINARY" recover --yes"#).map(PollResult::Yes)
    })
    .map(drop)
}

fn has_volume(guest: &Guest) -> Result<(), Failed> {
    until("the recovered node has the volume", RECOVERS_WITHIN, || {
        guest.shell(&format!("mountpoint {DATA}")).map(PollResult::Yes)
    })
    .map(drop)
}

/// Boots the node with the newest data, which must keep that although it gets a new copy.
fn return_as_mirror(guest: &mut Guest) -> Result<(), Failed> {
    guest.power_on()?;
    is_mirror(guest)?;
    has_kept_its_note(guest)
}

fn is_mirror(guest: &Guest) -> Result<(), Failed> {
    until("the node is the mirror", RECOVERS_WITHIN, || {
        let volumes = guest.mill.json(&["volume", "list"])?;
        let mirror = &volumes[0]["mirror"];
        Ok(PollResult::at(mirror["in_sync"] == true && mirror["node"] == guest.name(), &volumes))
    })
}

fn has_kept_its_note(guest: &Guest) -> Result<(), Failed> {
    let copy = guest.shell(&format!("ls -d {DATA}.before-failover-*"))?;
    let copy = copy.trim();
    until("`mill status` names the copy", RECOVERS_WITHIN, || {
        let status = guest.mill.run(&["status", "--json"])?;
        Ok(PollResult::at(status.out.contains(copy), status))
    })?;
    let read = format!(
        "e2fsck -p {copy}/data.img; mkdir /run/copy && mount -o loop,ro {copy}/data.img /run/copy && grep -x newest /run/copy/note"
    );
    guest.shell(&read).map(drop)
}
