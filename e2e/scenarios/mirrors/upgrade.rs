//! Upgrades the nodes of a mirror one by one, while its clients write.

use super::{Shop, VOLUME};
use crate::harness::failed::expect;
use crate::harness::guest::Guest;
use crate::harness::ledger::Database;
use crate::harness::{Failed, Machine};

pub(super) fn run(machine: &Machine, guests: Vec<Guest>) -> Result<(), Failed> {
    let new = machine.mill.binary();
    let mut shop = Shop::new(Database::Program, guests);
    shop.deploy("high", r#"size="32M""#)?;
    let roles = shop.recover()?;
    let connection = shop.marks(roles)?;
    shop.guests[roles.secondary].upgrade(new)?;
    shop.recover()?;
    expect(shop.marks(roles)? == connection, "an upgrade keeps the connection", &connection)?;

    // Each version takes over from the other, and fills its copy.
    shop.mill()?.ok(&["volume", "move", VOLUME])?;
    let switched = shop.recover()?;
    shop.guests[switched.primary].cut_power()?;
    shop.is_served_by(switched.secondary)?;
    let roles = shop.recover()?;

    let connection = shop.marks(roles)?;
    for guest in shop.guests.iter_mut().filter(|guest| guest.mill.binary() != new) {
        guest.upgrade(new)?;
    }
    shop.recover()?;
    shop.deploy("high", r#"size="96M""#)?;
    shop.has_grown(roles.primary)?;
    shop.recover()?;
    expect(shop.marks(roles)? == connection, "the release's devices grow while connected", &connection)?;

    shop.guests[roles.primary].cut_power()?;
    shop.is_served_by(roles.secondary)?;
    shop.has_grown(roles.secondary)
}
