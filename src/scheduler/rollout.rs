//! Determines the order in which replicas of one version are replaced by those of another.
//!
//! A rollout has no memory: it derives the next step from the existing replicas. So it continues after any crash, and
//! a rollback is the same process with the versions exchanged.
//!
//! Rules that hold at every step (docs/reference/guarantees.md P3, P5):
//! - start-first: an old replica is stopped only for a new one that is healthy, so the number of serving replicas
//!   never drops below the smaller of the two counts;
//! - stop-first: at most `parallel` of the wanted replicas are missing at a time, and a number is reused only when
//!   its previous replica has ended, whatever its version: two of them would write to one place;
//! - a new version that doesn't become healthy stops no old replica (start-first).

use std::collections::BTreeSet;

use mill_model::spec::UpdateOrder;
use mill_model::{AllocId, Failure, limits};
use serde::{Deserialize, Serialize};

/// State of a replica, as far as a rollout needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Health {
    /// On its way.
    Starting,
    Healthy,
    /// It has failed since it was placed.
    Failing(ReplicaFailure),
    /// It has been told to stop and hasn't ended.
    Stopping,
    /// Its node is down. It may serve again when that comes back.
    Away,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaFailure {
    /// Number of failures in a row.
    pub failures: u32,
    pub last: Failure,
}

impl ReplicaFailure {
    /// Returns true if a deploy should give up on the replica. A replica that was still unhealthy after its whole
    /// start period has had its chance. A replica that exited may have met a dependency that wasn't ready.
    pub fn is_final(&self) -> bool {
        let enough = match self.last {
            Failure::Unhealthy { .. } => 1,
            _ => limits::FAILURES_BEFORE_ROLLBACK,
        };
        self.last.is_permanent() || self.failures >= enough
    }
}

/// A replica that hasn't ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replica {
    pub id: AllocId,
    pub index: u32,
    pub health: Health,
}

impl Replica {
    fn is_stopping(&self) -> bool {
        self.health == Health::Stopping
    }

    fn is_healthy(&self) -> bool {
        self.health == Health::Healthy
    }

    fn is_away(&self) -> bool {
        self.health == Health::Away
    }

    fn fails_for_good(&self) -> bool {
        matches!(&self.health, Health::Failing(failing) if failing.is_final())
    }
}

/// One service on its way from one version to another, or to another count.
#[derive(Debug, Clone)]
pub struct Rollout {
    /// Replicas of the version that shall run.
    pub new: Vec<Replica>,
    /// Wanted number of replicas of the new version.
    pub want: u32,
    /// Replicas of every other version.
    pub old: Vec<Replica>,
    /// Number of replicas of other versions that keep running until new ones replace them.
    pub keep: u32,
    /// New replicas that may be on their way at a time, while old ones serve.
    pub parallel: u32,
    pub order: UpdateOrder,
}

/// Something to do.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// Place a new replica.
    Start { index: u32 },
    /// Stop a replica, old or surplus.
    Stop { id: AllocId },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RolloutStatus {
    /// These are to be done; or, if there are none, waited for.
    Going(Vec<Action>),
    /// The new version runs in full and nothing of the old is left.
    Done,
    /// The new version fails.
    Failed {
        /// Its first replica that does.
        id: AllocId,
        failure: Failure,
    },
}

impl Rollout {
    pub fn next(&self) -> RolloutStatus {
        for replica in &self.new {
            if let Health::Failing(failing) = &replica.health
                && failing.is_final()
            {
                return RolloutStatus::Failed { id: replica.id.clone(), failure: failing.last.clone() };
            }
        }
        self.next_ignoring_failures()
    }

    /// Returns the next step, even if the new version fails. Used for a rollback and for keeping up a count, since
    /// there is no version to return to.
    pub fn next_ignoring_failures(&self) -> RolloutStatus {
        if self.is_done() {
            return RolloutStatus::Done;
        }
        let mut actions = self.surplus();
        let (start, stop) = match self.order {
            UpdateOrder::StartFirst => (self.start_first_starts(), self.start_first_stops()),
            UpdateOrder::StopFirst => (self.stop_first_starts(), self.stop_first_stops()),
        };
        actions.extend(self.free_indexes().take(start).map(|index| Action::Start { index }));
        actions
            .extend(self.old_worst_first().take(stop).map(|replica| Action::Stop { id: replica.id.clone() }));
        RolloutStatus::Going(actions)
    }

    fn is_done(&self) -> bool {
        let healthy = self.new.iter().filter(|replica| replica.is_healthy()).count();
        self.old.is_empty() && healthy == size(self.want) && self.new.len() == healthy
    }

    fn staying(replicas: &[Replica]) -> impl Iterator<Item = &Replica> {
        replicas.iter().filter(|replica| !replica.is_stopping())
    }

    /// New replicas that stay.
    fn new_count(&self) -> usize {
        Self::staying(&self.new).count()
    }

    fn new_healthy(&self) -> usize {
        self.new.iter().filter(|replica| replica.is_healthy()).count()
    }

    fn new_on_their_way(&self) -> usize {
        Self::staying(&self.new).filter(|replica| !replica.is_healthy() && !replica.is_away()).count()
    }

    /// Returns true if replicas of the wanted version are still to be placed.
    pub fn misses_some(&self) -> bool {
        self.missing() > 0
    }

    fn missing(&self) -> usize {
        size(self.want).saturating_sub(self.new_count())
    }

    /// Returns the new replicas beyond the wanted count: first those that don't serve, then those with the highest
    /// numbers.
    ///
    /// A replica whose node was down may come back after its number was given to another replica. Then one of the two
    /// is stopped as soon as it isn't needed any more.
    fn surplus(&self) -> Vec<Action> {
        let mut staying: Vec<&Replica> = Self::staying(&self.new).collect();
        staying.sort_by_key(|replica| (!replica.is_healthy(), replica.index, replica.id.clone()));
        let (want, mut numbers) = (size(self.want), BTreeSet::new());
        let twins: Vec<&Replica> =
            staying.iter().copied().filter(|replica| !numbers.insert(replica.index)).collect();
        let surplus = match twins.is_empty() {
            true => staying.split_off(want.min(staying.len())),
            false => {
                let spare = self.new_healthy().saturating_sub(want);
                let (serve, idle): (Vec<_>, Vec<_>) = twins.into_iter().partition(|twin| twin.is_healthy());
                idle.into_iter().chain(serve.into_iter().take(spare)).collect()
            }
        };
        surplus.into_iter().map(|replica| Action::Stop { id: replica.id.clone() }).collect()
    }

    /// Returns the lowest numbers that no new replica has. With stop-first, no replica of any version has them.
    fn free_indexes(&self) -> impl Iterator<Item = u32> {
        let taken: BTreeSet<u32> = match self.order {
            UpdateOrder::StartFirst => Self::staying(&self.new).map(|replica| replica.index).collect(),
            UpdateOrder::StopFirst => self.new.iter().chain(&self.old).map(|replica| replica.index).collect(),
        };
        (0..self.want).filter(move |index| !taken.contains(index))
    }

    /// Old replicas that stay, those that don't serve first: those that never will, then those that fail.
    fn old_worst_first(&self) -> impl Iterator<Item = &Replica> {
        let mut staying: Vec<&Replica> = Self::staying(&self.old).collect();
        staying.sort_by_key(|replica| {
            let fails = matches!(replica.health, Health::Failing(_));
            let serves = (replica.is_healthy(), replica.is_away(), !replica.fails_for_good(), !fails);
            (serves, replica.index, replica.id.clone())
        });
        staying.into_iter()
    }

    fn start_first_starts(&self) -> usize {
        let cautious = size(self.parallel).saturating_sub(self.new_on_their_way());
        let nothing_to_lose = Self::staying(&self.old).next().is_none();
        if nothing_to_lose { self.missing() } else { cautious.min(self.missing()) }
    }

    fn start_first_stops(&self) -> usize {
        let healthy = self.new_healthy();
        let target = if healthy >= size(self.want) { 0 } else { size(self.keep).saturating_sub(healthy) };
        Self::staying(&self.old).count().saturating_sub(target)
    }

    fn stop_first_starts(&self) -> usize {
        let slots = size(self.want.max(self.keep));
        // A stopping replica may still write: its place is free when it has ended.
        let taken = self.new.len() + self.old.len();
        let cautious = match self.old.is_empty() {
            true => usize::MAX,
            false => size(self.parallel).saturating_sub(self.new_on_their_way()),
        };
        slots.saturating_sub(taken).min(cautious).min(self.missing())
    }

    fn stop_first_stops(&self) -> usize {
        let staying = Self::staying(&self.old).count();
        if self.new_healthy() >= size(self.want) {
            return staying;
        }
        let serving = staying + self.new_healthy();
        // Of those that are wanted: if fewer are than before, the others' numbers may be all that new ones wait for.
        let missing = size(self.want).saturating_sub(serving);
        let stops = size(self.parallel).saturating_sub(missing).min(staying);
        // A replica that never serves isn't missed, and all others may be waiting for its resources or its number.
        let others_are_away = self.new.iter().chain(&self.old).any(Replica::is_away);
        // The others may be away for ever, and this one may never be ready.
        let is_idle =
            |old: &Replica| old.fails_for_good() || (others_are_away && !old.is_healthy() && !old.is_away());
        let idle = self.new_on_their_way() == 0 && Self::staying(&self.old).any(is_idle);
        stops.max(usize::from(idle))
    }
}

fn size(count: u32) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests;
