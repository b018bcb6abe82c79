//! Tries the commands for a mirror's node that leaves permanently: `mill clean`, and `mill remove` in the middle of a comparison.

use super::{DATA, RECOVERS_WITHIN, Roles, Shop, VOLUME};
use crate::harness::until::closely;
use crate::harness::{Failed, PollResult, until};

pub(super) fn run(shop: &mut Shop) -> Result<(), Failed> {
    let roles = shop.recover()?;
    cleans_the_primary(shop, roles)?;
    let roles = shop.recover()?;
    salvages_the_last_copy(shop, roles)
}

fn cleans_the_primary(shop: &mut Shop, roles: Roles) -> Result<(), Failed> {
    let primary = &shop.guests[roles.primary];
    // The daemon's parent would start it again.
    primary.shell(
        r#"kill -9 $(ps -o ppid= -p "$(cat /run/daemon.pid)"); pkill -9 -f " (daemon$|plane --data-dir)""#,
    )?;
    until("the node is clean", RECOVERS_WITHIN, || {
        primary.shell(r#""$BINARY" clean --yes"#).map(PollResult::Yes)
    })?;
    primary.shell("! grep cs: /proc/drbd")?;
    shop.serves()?;
    shop.guests[roles.primary].cut_power()
}

/// Follows the steps of the manual.
fn salvages_the_last_copy(shop: &mut Shop, roles: Roles) -> Result<(), Failed> {
    shop.guests[roles.primary].shell(&format!("echo last >{DATA}/note && sync {DATA}/note {DATA}"))?;
    shop.guests[roles.secondary].cut_power()?;
    shop.guests[roles.secondary].power_on()?;
    // A stopped daemon can't report the end of the comparison.
    closely("the primary copies to the secondary", RECOVERS_WITHIN, || {
        let wait = "timeout 20 sh -c 'until grep -q cs:SyncSource /proc/drbd; do sleep 0.1; done'";
        shop.guests[roles.primary]
            .shell(&format!("{wait} && kill -STOP $(cat /run/daemon.pid)"))
            .map(PollResult::Yes)
    })?;
    until("the copies are complete", RECOVERS_WITHIN, || {
        shop.guests[roles.secondary]
            .shell("! grep cs: /proc/drbd | grep -v ds:UpToDate/")
            .map(PollResult::Yes)
    })?;
    shop.guests[roles.primary].cut_power()?;

    let secondary = &shop.guests[roles.secondary];
    let status_has = |text: &str| {
        until(&format!("`mill status` says: {text}"), RECOVERS_WITHIN, || {
            let status = secondary.mill.run(&["status", "--json"])?;
            Ok(PollResult::at(status.out.contains(text), status))
        })
    };
    status_has("sets that copy aside")?;
    secondary.mill.ok(&["remove", &shop.guests[roles.primary].name(), "--force", "--yes"])?;
    let copy = until("the copy is set aside", RECOVERS_WITHIN, || {
        secondary.shell(&format!("ls -d {DATA}.before-failover-*")).map(PollResult::Yes)
    })?;
    let copy = copy.trim();
    status_has(copy)?;

    // The import waits for the service, which needs both volumes.
    secondary.shell(&format!(
        r#"e2fsck -p {copy}/data.img; mkdir /run/copy && mount -o loop,ro {copy}/data.img /run/copy &&
        "$BINARY" volume reset shop/wal --yes && "$BINARY" volume import {VOLUME} /run/copy --yes"#
    ))?;
    until("a node has the salvaged data", RECOVERS_WITHIN, || {
        let node = shop.index_of(&shop.volume()?["node"])?;
        shop.guests[node].shell(&format!("grep -x last {DATA}/note")).map(PollResult::Yes)
    })
    .map(drop)
}
