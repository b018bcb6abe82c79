//! Counts the simulated events, because a simulation in which nothing happens passes too.

use std::fmt;
use std::ops::AddAssign;

macro_rules! tally {
    ($($field:ident: $words:literal,)*) => {
        /// Counts of one story, or of many.
        #[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
        pub(crate) struct Tally {
            $(#[doc = $words] pub(crate) $field: u64,)*
        }

        impl AddAssign for Tally {
            fn add_assign(&mut self, other: Self) {
                $(self.$field += other.$field;)*
            }
        }

        impl Tally {
            /// Each count with its name.
            pub(crate) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$(($words, self.$field)),*].into_iter()
            }
        }
    };
}

tally! {
    deploys: "deploys",
    secrets: "secrets set",
    rolls: "secrets rolled",
    secrets_kept: "secrets kept from being deleted",
    pinned: "containers with secrets",
    writers: "containers with persistent volumes",
    writes: "writes to volumes",
    moves: "volumes moved",
    cloud_moves: "cloud volumes handed over",
    syncs: "syncs of standby copies",
    standby_moves: "volumes moved to their standby copies",
    failovers: "volumes failed over",
    promotions: "volumes taken over by their mirrors",
    forced_promotions: "volumes failed over to an old copy of their mirror",
    operations: "operations on mirrored projects",
    protected_cuts: "power cuts during those",
    backups: "volumes backed up",
    restores: "volumes restored",
    reverts: "disks reverted to a snapshot",
    detachments: "disks and directories gone missing",
    adoptions: "volumes adopted",
    volumes_removed: "volumes removed",
    spawned: "tasks spawned",
    killed: "tasks killed",
    timed_out: "tasks timed out",
    pre_stops: "pre-stop commands",
    repaired: "broken containers that were left running",
    containers: "containers run",
    crashes: "crashes of the daemon",
    stalls: "stalled daemons",
    power_losses: "power losses",
    actor_crashes: "crashes of actors",
    session_losses: "sessions lost",
    leaderless: "stretches without a leader",
    full_disks: "full or read-only disks",
    disk_faults: "other faults of the log's disk",
    records_refused: "records refused",
    records_damaged: "records damaged",
    rots: "bits of the log flipped",
    refusals: "logs refused by name",
    clock_jumps: "clock jumps",
    vanished: "containers that vanished",
    runtime_absences: "absences of the runtime",
    reigns: "changes of leader",
    messages_lost: "messages lost",
    cuts: "machines cut off",
    states_sent: "states sent",
    drains: "nodes drained",
    removed: "nodes removed",
    needed: "nodes too needed for that",
    left: "machines that left",
    moved: "replicas moved for balance",
    majorities: "majorities lost for good",
    foreseen_survivals: "services that survived their node as foreseen",
    foreseen_stops: "services that stopped with their node as foreseen",
    lost_zones: "zones lost",
    placed_by_rule: "replicas placed by affinity",
    given_up: "allocs given up with their machine",
    expired_leases: "leases expired",
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("played:")?;
        for (index, (words, count)) in self.counts().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            write!(f, "{comma} {count} {words}")?;
        }
        Ok(())
    }
}
