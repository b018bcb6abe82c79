//! Plays random faults that a mirror must survive without a person and without a loss.
//!
//! A round begins with a mirror in sync. Its later faults strike while the cluster still recovers from the first.

use std::time::{Duration, Instant};

use super::super::snapshots::{STORE, create_store};
use super::{RECOVERS_WITHIN, Roles, Shop, VOLUME, say};
use crate::harness::guest::Guest;
use crate::harness::random::random;
use crate::harness::until::{closely, let_pass};
use crate::harness::{Failed, PollResult, until};

const FAULTS: usize = 100;
const FAULTS_PER_ROUND_MAX: u64 = 4;

/// The longest partition, pause or time without power. A failover takes about half of it.
const OUTAGE_MAX: Duration = Duration::from_secs(20);

/// The longest time between two faults of a round.
const GAP_MAX: Duration = Duration::from_secs(8);

/// Gets the roles at the beginning of the round, and the node to strike.
type Fault = (&'static str, fn(&mut Shop, Roles, usize) -> Result<(), Failed>);

/// These lose no disk, so they may come at any time.
const AT_ANY_TIME: [Fault; 6] = [
    ("power cut", cut_power),
    ("power cut of several nodes", cut_power_of_several),
    ("partition", cut_off),
    ("broken link", break_link),
    ("pause", pause),
    ("killed daemon", kill_daemon),
];

/// These need a mirror in sync, and end their round.
const ALONE: [Fault; 4] = [
    ("failed disk", fail_disk),
    ("restored disk", restore_disk),
    ("power cut during a resync", cut_during_resync),
    ("power cut during a snapshot", cut_during_snapshot),
];

pub(super) fn run(shop: &mut Shop) -> Result<(), Failed> {
    let mut roles = shop.recover()?;
    let mut played = 0;
    while played < FAULTS {
        let begun = Instant::now();
        let round = if random(5) < 2 {
            vec![(pick(&ALONE), pick(&[roles.primary, roles.secondary]))]
        } else {
            let node = || pick(&[roles.primary, roles.secondary, pick(&[0, 1, 2])]);
            (0..=random(FAULTS_PER_ROUND_MAX)).map(|_| (pick(&AT_ANY_TIME), node())).collect()
        };
        for ((name, fault), node) in round {
            played += 1;
            say(&format!("    fault {played}: {name}, {} ({})", shop.guests[node].name(), roles.of(node)))?;
            fault(shop, roles, node)?;
            wait_up_to(GAP_MAX);
        }
        roles = shop.recover()?;
        say(&format!("        all of {} writes kept, in {:.0?}", shop.ledger.count(), begun.elapsed()))?;
    }
    Ok(())
}

fn cut_power(shop: &mut Shop, _: Roles, node: usize) -> Result<(), Failed> {
    shop.guests[node].cut_power()?;
    wait_up_to(OUTAGE_MAX);
    shop.guests[node].power_on()
}

/// The node returns last.
pub(super) fn cut_power_of_several(shop: &mut Shop, _: Roles, node: usize) -> Result<(), Failed> {
    let mut nodes = [1, 2].map(|step| (node + step) % 3).to_vec();
    nodes.retain(|other| *other != pick(&[0, 1, 2]));
    nodes.push(node);
    for node in &nodes {
        shop.guests[*node].cut_power()?;
    }
    for node in nodes {
        wait_up_to(GAP_MAX);
        shop.guests[node].power_on()?;
    }
    Ok(())
}

pub(super) fn cut_off(shop: &mut Shop, _: Roles, node: usize) -> Result<(), Failed> {
    partition(&shop.guests[node], &shop.guests)
}

/// Both ends still reach the third node.
pub(super) fn break_link(shop: &mut Shop, roles: Roles, node: usize) -> Result<(), Failed> {
    let other = if node == roles.primary { roles.secondary } else { roles.primary };
    partition(&shop.guests[node], &shop.guests[other..=other])
}

fn partition(guest: &Guest, others: &[Guest]) -> Result<(), Failed> {
    guest.wait_for_boot()?;
    guest.cut_off_from(others)?;
    wait_up_to(OUTAGE_MAX);
    guest.reconnect()
}

pub(super) fn pause(shop: &mut Shop, _: Roles, node: usize) -> Result<(), Failed> {
    shop.guests[node].set_paused(true)?;
    wait_up_to(OUTAGE_MAX);
    shop.guests[node].set_paused(false)
}

/// The last daemon may have ended a moment ago.
pub(super) fn kill_daemon(shop: &mut Shop, _: Roles, node: usize) -> Result<(), Failed> {
    until("the daemon is killed", RECOVERS_WITHIN, || shop.guests[node].kill_daemon().map(PollResult::Yes))
}

/// The disk works again after the boot, and lacks the writes in between.
pub(super) fn fail_disk(shop: &mut Shop, roles: Roles, node: usize) -> Result<(), Failed> {
    shop.guests[node].fail_disk()?;
    wait_up_to(OUTAGE_MAX);
    cut_power(shop, roles, node)
}

pub(super) fn restore_disk(shop: &mut Shop, _: Roles, node: usize) -> Result<(), Failed> {
    shop.guests[node].take_snapshot()?;
    shop.serves()?;
    shop.guests[node].restore_snapshot()?;
    wait_up_to(OUTAGE_MAX);
    shop.guests[node].power_on()
}

pub(super) fn cut_during_resync(shop: &mut Shop, roles: Roles, node: usize) -> Result<(), Failed> {
    shop.guests[roles.secondary].cut_power()?;
    shop.guests[roles.secondary].power_on()?;
    // The copy takes only seconds, so the guest itself watches for it.
    closely("the primary copies to the secondary", RECOVERS_WITHIN, || {
        let wait = "timeout 20 sh -c 'until grep -q cs:SyncSource /proc/drbd; do sleep 0.1; done'";
        shop.guests[roles.primary].shell(wait).map(PollResult::Yes)
    })?;
    cut_power(shop, roles, node)
}

/// A frozen store keeps the backup from ending.
fn cut_during_snapshot(shop: &mut Shop, roles: Roles, node: usize) -> Result<(), Failed> {
    let primary = &shop.guests[roles.primary];
    create_store(primary, "100M")?;
    primary.shell(&format!("fsfreeze --freeze {STORE}"))?;
    let _backup = primary.mill.begin(&["volume", "backup", VOLUME])?;
    until("the volume has a snapshot", RECOVERS_WITHIN, || {
        primary.shell("dmsetup table | grep snapshot-origin").map(PollResult::Yes)
    })?;

    cut_power(shop, roles, node)?;
    if node != roles.primary {
        shop.serves()?;
        shop.guests[roles.primary].shell(&format!("fsfreeze --unfreeze {STORE}"))?;
    }
    Ok(())
}

pub(super) fn pick<T: Copy>(choices: &[T]) -> T {
    choices[usize::try_from(random(choices.len() as u64)).unwrap_or_default()]
}

fn wait_up_to(limit: Duration) {
    let_pass(Duration::from_millis(random(limit.as_secs() * 1000)));
}

impl Roles {
    pub(super) const fn of(self, node: usize) -> &'static str {
        match node {
            _ if node == self.primary => "primary",
            _ if node == self.secondary => "secondary",
            _ => "third",
        }
    }
}
