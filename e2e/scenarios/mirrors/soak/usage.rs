//! Measures what the nodes use, and checks that it stays level.
//!
//! Each figure is a sum over the nodes, because the roles change. A backup or an election raises a figure for a moment, while a leak
//! raises its minimum.

use std::collections::BTreeMap;
use std::fmt;

use super::super::{RECOVERS_WITHIN, say};
use crate::harness::failed::expect;
use crate::harness::guest::Guest;
use crate::harness::{Context as _, Failed, PollResult, until};

/// A name, the shell command that prints the figure, and the growth that is no leak. `$PIDS` has the daemon and the data plane.
type Figure = (&'static str, &'static str, u64);

/// A restart resets these.
const OF_PROCESSES: [Figure; 3] = [
    // The allocator keeps freed pages, and the history of events and deploys fills slowly.
    (
        "MiB of memory",
        "for p in $PIDS; do cat /proc/$p/status; done | awk '/^RssAnon/ { kib += $2 } END { print int(kib / 1024) }'",
        30,
    ),
    ("descriptors", "for p in $PIDS; do ls /proc/$p/fd; done | wc -l", 12),
    ("threads", "for p in $PIDS; do ls /proc/$p/task; done | wc -l", 12),
];

const OF_MACHINES: [Figure; 4] = [
    // The Raft log grows until it is compacted, and container logs until their limit.
    ("MiB of state", "df --output=used -m /var/lib | tail -1", 64),
    (VOLUME_DISKS, "df --output=used -m /var/lib/mill/volumes | tail -1", 16),
    ("mounts", "wc -l </proc/mounts", 3),
    (
        "block devices",
        "(losetup --list --noheadings; dmsetup table | grep :; grep -s cs: /proc/drbd) | wc -l",
        0,
    ),
];

const DEVICES: &str =
    "losetup --list; dmsetup table; grep -s cs: /proc/drbd; find /var/lib/mill/volumes -maxdepth 3";

/// Leaves out the two copies of the volume, which grows on purpose.
const VOLUME_DISKS: &str = "MiB beside the volume";

pub(super) struct Usage(BTreeMap<&'static str, u64>);

impl Usage {
    pub(super) fn measure(guests: &[Guest], volume_mib: u64) -> Result<Self, Failed> {
        let mut sums = BTreeMap::new();
        for guest in guests {
            until("no backup holds a snapshot", RECOVERS_WITHIN, || {
                guest.shell("! dmsetup table | grep snapshot").map(PollResult::Yes)
            })?;
            let pids = guest.shell("pgrep -f '/mill[^ /]* (daemon|plane)( |$)' | xargs")?;
            expect(pids.split_whitespace().count() == 2, "a daemon and a data plane run", &pids)?;
            // The scenario's log then shows which device has stayed.
            say(&format!("    on {}:\n{}", guest.name(), guest.shell(DEVICES)?))?;
            for (name, command, _) in OF_PROCESSES.iter().chain(&OF_MACHINES) {
                let figure = guest.shell(&format!("PIDS='{}'; {command}", pids.trim()))?;
                *sums.entry(*name).or_default() += figure.trim().parse::<u64>().or_fail(&figure)?;
            }
        }
        sums.entry(VOLUME_DISKS).and_modify(|used: &mut u64| *used = used.saturating_sub(2 * volume_mib));
        Ok(Self(sums))
    }
}

/// `passes` must have restarted no daemon.
pub(super) fn check_processes(passes: &[Usage]) -> Result<(), Failed> {
    OF_PROCESSES.iter().try_for_each(|figure| stays_level(figure, passes))
}

pub(super) fn check_machines(passes: &[Usage]) -> Result<(), Failed> {
    OF_MACHINES.iter().try_for_each(|figure| stays_level(figure, passes))
}

/// Compares the minimum of the last third with that of the first third. The first pass doesn't count.
fn stays_level((name, _, slack): &Figure, passes: &[Usage]) -> Result<(), Failed> {
    let series: Vec<u64> = passes.iter().skip(1).filter_map(|usage| usage.0.get(name).copied()).collect();
    let third = series.len().div_ceil(3);
    let early = series.iter().take(third).min().or_fail(name)?;
    let late = series.iter().rev().take(third).min().or_fail(name)?;
    expect(*late <= early + slack, &format!("the {name} stay level"), &series)
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let figures: Vec<String> = self.0.iter().map(|(name, figure)| format!("{figure} {name}")).collect();
        f.write_str(&figures.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_growth_is_a_leak_but_warm_up_and_peaks_are_not() {
        let is_level = |series: [u64; 7]| {
            stays_level(&("files", "", 2), &series.map(|it| Usage([("files", it)].into()))).is_ok()
        };
        assert!(is_level([1, 10, 10, 11, 12, 12, 50]));
        assert!(!is_level([10, 11, 12, 13, 14, 15, 16]));
    }
}
