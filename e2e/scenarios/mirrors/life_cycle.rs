//! Takes a volume that is in use through the life of a mirror: its creation, growth, a backup, a restore, switches and its removal.

use super::super::snapshots::create_store;
use super::{DATA, RECOVERS_WITHIN, Roles, Shop, VOLUME, last_resorts};
use crate::harness::failed::expect;
use crate::harness::guest::Guest;
use crate::harness::json::Fields as _;
use crate::harness::ledger::{Database, Ledger};
use crate::harness::world::settled;
use crate::harness::{Context as _, Failed, Machine, PollResult, until};

pub(super) fn run(machine: &Machine, guests: Vec<Guest>) -> Result<(), Failed> {
    let mut shop = Shop::new(Database::Program, guests);
    shop.deploy("normal", r#"size="32M""#)?;
    let replica = replica(&shop)?;
    shop.deploy("high", r#"size="32M""#)?;
    shop.is_protected("the deploy has waited for the first mirror")?;
    shop.recover()?;
    expect(self::replica(&shop)? == replica, "the service runs on while it gets its mirror", &replica)?;

    shop.deploy("high", r#"size="64M""#)?;
    let roles = shop.recover()?;
    restores_a_backup(&mut shop, roles)?;
    // The restored volume may have its mirror on the third node. The next steps need the node that has kept the old copy.
    for node in [roles.secondary, roles.primary] {
        shop.recover()?;
        shop.mill()?.ok(&["volume", "move", VOLUME, &shop.guests[node].name()])?;
    }
    let roles = shop.recover()?;
    switches_and_leaves_a_drained_node(&mut shop, roles)?;

    let replica = self::replica(&shop)?;
    shop.deploy("normal", r#"size="64M""#)?;
    let node = shop.serves()?;
    has_no_mirror(&shop)?;
    expect(self::replica(&shop)? == replica, "the service runs on while it loses its mirror", &replica)?;
    gets_a_mirror_on_large_sectors(&mut shop, node)?;

    if machine.long {
        last_resorts::run(&mut shop)?;
    }
    Ok(())
}

/// Both volumes are small, so they were formatted with blocks of 1 KiB.
fn gets_a_mirror_on_large_sectors(shop: &mut Shop, node: usize) -> Result<(), Failed> {
    shop.guests.iter_mut().try_for_each(Guest::use_large_sectors)?;
    shop.guests.iter_mut().try_for_each(Guest::power_on)?;
    shop.is_served_by(node)?;
    until("all nodes are back", RECOVERS_WITHIN, || {
        shop.deploy("high", r#"size="64M""#).map(PollResult::Yes)
    })?;

    let name = shop.guests[node].name();
    for (volume, size) in [(VOLUME, "96M"), ("shop/wal", "48M")] {
        until("`mill status` names the remedy", RECOVERS_WITHIN, || {
            let status = shop.mill()?.run(&["status"])?;
            Ok(PollResult::at(
                status.out.contains(&format!("mill volume move {volume} {name} --size")),
                status,
            ))
        })?;
        shop.is_served_by(node)?;
        shop.mill()?.ok(&["volume", "move", volume, &name, "--size", size])?;
    }

    let roles = shop.recover()?;
    shop.guests[roles.primary].cut_power()?;
    shop.is_served_by(roles.secondary)
}

fn replica(shop: &Shop) -> Result<String, Failed> {
    shop.serves()?;
    let allocs = settled(shop.mill()?, "shop", "db", 1)?;
    let alloc = allocs.first().or_fail("a replica")?;
    Ok(format!("{} {}", alloc.text("/id")?, alloc["restarts"]))
}

fn restores_a_backup(shop: &mut Shop, roles: Roles) -> Result<(), Failed> {
    for (index, guest) in shop.guests.iter().enumerate() {
        if index != roles.primary {
            guest.shell("mkdir /var/lib/store")?;
        }
    }
    let primary = &shop.guests[roles.primary];
    create_store(primary, "100M")?;
    primary.shell(&format!("echo saved >{DATA}/note"))?;
    primary.mill.run(&["volume", "backup", VOLUME])?;
    primary.shell(&format!("echo later >{DATA}/note && sync"))?;
    primary.mill.ok(&["volume", "restore", VOLUME, "--yes"])?;
    shop.is_protected("the restore has waited for the mirror")?;
    until("the backup is restored", RECOVERS_WITHIN, || {
        primary.shell(&format!("grep -x saved {DATA}/note")).map(PollResult::Yes)
    })?;
    // The restore has dropped the writes since the backup.
    shop.ledger = Ledger::start(Database::Program, shop.guests.iter().map(Guest::address));
    Ok(())
}

fn switches_and_leaves_a_drained_node(shop: &mut Shop, roles: Roles) -> Result<(), Failed> {
    let mill = shop.mill()?.clone();
    mill.ok(&["volume", "move", VOLUME])?;
    let switched = shop.recover()?;
    expect(
        (switched.primary, switched.secondary) == (roles.secondary, roles.primary),
        "the roles are switched",
        switched,
    )?;
    let grown = format!("grep -x saved {DATA}/note && test $(df --output=size -m {DATA} | tail -1) -gt 45");
    shop.guests[switched.primary].shell(&grown)?;
    undoes_the_restore(shop, switched)?;

    let drained = shop.guests[switched.primary].name();
    mill.ok(&["drain", &drained])?;
    let volume = shop.is_protected("the drain has waited for the mirror")?;
    expect(volume["mirror"]["node"] != drained, "another node has the mirror", &volume)?;
    until("the drained node has no copy", RECOVERS_WITHIN, || {
        shop.guests[switched.primary].shell(&format!("! test -e {DATA}.img")).map(PollResult::Yes)
    })?;
    let moved = shop.recover()?;
    expect(
        ![moved.primary, moved.secondary].contains(&switched.primary),
        "the other two have the mirror",
        moved,
    )?;
    mill.ok(&["resume", &drained])?;

    mill.ok(&["volume", "move", VOLUME, &drained])?;
    let back = shop.recover()?;
    expect(
        (back.primary, back.secondary) == (switched.primary, moved.primary),
        "the old node keeps its copy",
        back,
    )
}

/// The node that was the secondary during the restore has kept its copy of the replaced data.
fn undoes_the_restore(shop: &mut Shop, roles: Roles) -> Result<(), Failed> {
    let primary = &shop.guests[roles.primary];
    let copies = primary.mill.json(&["volume", "replaced", VOLUME])?;
    let copy = copies.list("")?.iter().find(|copy| copy["node"] == primary.name()).or_fail(&copies)?;
    let id = copy["id"].to_string();
    // DRBD's bitmap can't name an image's last blocks, and nothing else makes sure that they have data.
    let image = format!("{DATA}.replaced-{id}/data.img");
    primary.shell(&format!(
        "printf end | dd of={image} bs=1 seek=$(($(stat -c %s {image}) - 3)) conv=notrunc"
    ))?;
    primary.mill.ok(&["volume", "revert", VOLUME, "--to", &id, "--yes"])?;
    let volume = shop.is_protected("the revert has waited for the mirror")?;
    let secondary = &shop.guests[shop.index_of(&volume["mirror"]["node"])?];
    secondary.shell(&format!("tail -c 3 {DATA}.img | grep -x end"))?;
    primary.shell(&format!("grep -x later {DATA}/note"))?;

    shop.ledger = Ledger::start(Database::Program, shop.guests.iter().map(Guest::address));
    shop.recover().map(drop)
}

fn has_no_mirror(shop: &Shop) -> Result<(), Failed> {
    until("no node has a device or a mark", RECOVERS_WITHIN, || {
        let mut images = 0;
        for guest in &shop.guests {
            guest.shell(&format!("! grep -q cs: /proc/drbd && ! ls {DATA}.mirror && ! ls {DATA}.drbd"))?;
            images += usize::from(guest.shell(&format!("test -e {DATA}.img")).is_ok());
        }
        Ok(PollResult::at(images == 1, images))
    })
}
