//! Runs `mill recover` on a node that has missed a move of the volume, and then starts the node with the newest data.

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
    shop.guests[third].shell(&format!("echo newest >{DATA}/note && sync {DATA}/note {DATA}"))?;

    let mut guests = shop.into_guests();
    guests[primary].cut_power()?;
    guests[third].cut_power()?;
    guests[secondary].reconnect()?;
    guests[secondary].shell(r#""$BINARY" recover --yes"#)?;
    until("the recovered node has the volume", RECOVERS_WITHIN, || {
        guests[secondary].shell(&format!("mountpoint {DATA}")).map(PollResult::Yes)
    })?;
    guests[secondary].mill.ok(&["remove", &guests[primary].name(), "--force", "--yes"])?;

    guests[third].power_on()?;
    until("the third node is the new mirror", RECOVERS_WITHIN, || {
        let volumes = guests[secondary].mill.json(&["volume", "list"])?;
        let mirror = &volumes[0]["mirror"];
        Ok(PollResult::at(mirror["in_sync"] == true && mirror["node"] == target, &volumes))
    })?;
    has_kept_its_note(&guests[third])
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
