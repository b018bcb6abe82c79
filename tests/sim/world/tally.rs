//! Counts the simulated events, because a simulation in which nothing happens passes too.

use std::fmt;
use std::ops::AddAssign;

use mill_fsm::transfer::{TransferKind, TransferState};
use mill_fsm::{Cluster, DeployKind, Outcome};

use super::mirrors::operations::Operation;

macro_rules! tally {
    ($($field:ident: $words:literal,)*) => {
        /// Counts of one story, or of many.
        #[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
        pub(crate) struct Tally {
            $(#[doc = $words] pub(crate) $field: u64,)*
            /// Operations on mirrored projects, in the order of their declaration.
            operations: [u64; Operation::ALL.len()],
        }

        impl AddAssign for Tally {
            fn add_assign(&mut self, other: Self) {
                $(self.$field += other.$field;)*
                self.operations.iter_mut().zip(other.operations).for_each(|(own, other)| *own += other);
            }
        }

        impl Tally {
            /// Each count with its name.
            pub(crate) fn counts(&self) -> impl Iterator<Item = (String, u64)> {
                let operations = Operation::ALL.iter().map(|it| format!("times {it:?}")).zip(self.operations);
                [$(($words.to_owned(), self.$field)),*].into_iter().chain(operations)
            }
        }
    };
}

tally! {
    deploys: "deploys",
    ups: "deploys that start or stop services",
    rollbacks: "rollbacks",
    scalings: "services scaled",
    restarts: "services restarted",
    run_state_changes: "stops and starts",
    service_removals: "services removed",
    undeploys: "undeploys",
    succeeded_deploys: "deploys that succeeded",
    failed_deploys: "deploys that failed",
    cancelled_deploys: "deploys cancelled",
    replaced_deploys: "deploys replaced",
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
    protected_cuts: "power cuts in mirrored projects",
    storms: "temporary faults in mirrored projects",
    failed_images: "failed disks of mirrors",
    backups: "volumes backed up",
    restores: "volumes restored",
    imports: "volumes imported",
    verifications: "backups verified",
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
    volume_actor_crashes: "crashes of volume actors",
    session_losses: "sessions lost",
    leaderless: "stretches without a leader",
    full_disks: "full disks",
    read_only_disks: "read-only disks",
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
    isolated_leaders: "leaders cut off from all but one",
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

impl Tally {
    /// Returns the names of the faults and operations that never happened.
    pub(crate) fn missing(&self) -> Vec<String> {
        self.counts().filter(|(_, count)| *count == 0).map(|(name, _)| name).collect()
    }

    pub(crate) fn count_operation(&mut self, operation: Operation) {
        self.operations.get_mut(operation as usize).into_iter().for_each(|count| *count += 1);
    }

    /// Counts the deploys that have ended between two states. A new kind or outcome doesn't compile without its count.
    pub(crate) fn count_deploys(&mut self, before: &Cluster, after: &Cluster) {
        for deploy in after.deploys.values() {
            let was_open = before.deploys.get(&deploy.id).is_none_or(|it| it.outcome.is_none());
            let Some(outcome) = deploy.outcome.filter(|_| was_open) else { continue };
            *match deploy.kind {
                DeployKind::Deploy => &mut self.deploys,
                DeployKind::Up { .. } => &mut self.ups,
                DeployKind::Rollback { .. } => &mut self.rollbacks,
                DeployKind::Scale { .. } => &mut self.scalings,
                DeployKind::Restart { .. } => &mut self.restarts,
                DeployKind::Undeploy => &mut self.undeploys,
                DeployKind::Remove => &mut self.service_removals,
                DeployKind::Roll { .. } => &mut self.rolls,
                DeployKind::RunState { .. } => &mut self.run_state_changes,
            } += 1;
            *match outcome {
                Outcome::Succeeded => &mut self.succeeded_deploys,
                Outcome::Failed => &mut self.failed_deploys,
                Outcome::Cancelled => &mut self.cancelled_deploys,
                Outcome::Replaced => &mut self.replaced_deploys,
            } += 1;
        }
    }

    /// Counts the transfers that have succeeded between two states.
    pub(crate) fn count_transfers(&mut self, before: &Cluster, after: &Cluster) {
        let is_done = |state: &TransferState| matches!(state, TransferState::Done { .. });
        for transfer in after.transfers.values().filter(|it| is_done(&it.state)) {
            let is_new = before.transfers.get(&transfer.id).is_none_or(|it| !is_done(&it.state));
            *match transfer.kind {
                TransferKind::Move { .. } => &mut self.moves,
                TransferKind::Restore { .. } => &mut self.restores,
                TransferKind::Verify { .. } => &mut self.verifications,
                TransferKind::Import => &mut self.imports,
                TransferKind::Failover { .. } => &mut self.failovers,
            } += u64::from(is_new);
        }
    }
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
