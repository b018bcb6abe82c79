//! Implements the node's side of dispatch: receives orders, starts, stops and forgets allocs, and reports their
//! statuses.
//!
//! Keeps the list of this node's allocs and the owner of each mapped port. The life cycle of a single alloc is
//! [`mill_alloc::AllocStateMachine`], run by the code that carries out [`Effect::Begin`].

mod fetches;
mod outputs;
mod reports;
pub mod storage;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mill_alloc::loopbacks::Loopbacks;
use mill_alloc::ports::{Clashes, Pool};
use mill_alloc::{Assignment, LastReported, Record, StopCause};
use mill_model::ports::{Loopback, MappedPort};
use mill_model::spec::NetworkMode;
use mill_model::{AllocId, AllocStatus, Digest, ImageRef, Incarnation, Phase, Term, Timestamp, VolumeId};

use crate::dispatch::{Ack, Inventory, InventoryEntry, Order, Outcome, Refusal};
use fetches::PrefetchQueue;
pub use outputs::Outputs;
use reports::ReportQueue;

/// Action that the runtime of the state machine has to carry out.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub enum Effect {
    /// Let it live: a new alloc, or one from before this daemon.
    Begin(StartAlloc),
    /// Give its life [`mill_alloc::Input::Stop`].
    Stop { alloc: AllocId },
    /// Give its life [`mill_alloc::Input::Retry`].
    Retry { alloc: AllocId },
    /// Give its life [`mill_alloc::Input::SetGrace`].
    SetGrace { alloc: AllocId, grace: Duration },
    /// Give its life [`mill_alloc::Input::Heard`].
    Heard {
        alloc: AllocId,
        /// Last report that the leader received about the alloc.
        heard: LastReported,
    },
    /// End its actor; remove its record, its logs and its directory.
    Forget { alloc: AllocId },
    /// Get an image; what comes of it is [`AgentCore::fetched`].
    Fetch {
        /// For which errand.
        errand: u64,
        image: ImageRef,
    },
    /// After the pause that follows so many failures in a row, [`AgentCore::fetch_again`].
    FetchLater {
        errand: u64,
        /// Number of failures in a row.
        failures: u32,
    },
    /// Cancel a task whose result is no longer needed.
    LetGo { errand: u64 },
    /// Find containers that belong to nothing: now it is known what belongs to something.
    Collect,
}

/// Data with which an alloc's life cycle starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartAlloc {
    /// Workload that the alloc runs.
    pub assignment: Arc<Assignment>,
    /// Its mapped ports.
    pub ports: Vec<MappedPort>,
    /// Its private loopback; `None`: the kernel can't map its ports.
    pub loopback: Option<Loopback>,
    /// Last report that the leader received, in case the alloc's record is lost.
    pub heard: LastReported,
}

#[derive(Debug)]
struct Entry {
    assignment: Arc<Assignment>,
    status: AllocStatus,
    stopping: bool,
    /// Last report that a leader received, if it is newer than the record. The alloc's actor may have been absent
    /// when this arrived.
    heard: LastReported,
    /// Alloc that starts only after contact with a leader. A task that an earlier daemon was about to run: if this node
    /// was away for long, the task was reported as failed, and a user may have run another in its place. After a boot
    /// of the machine a replica that must be alone, too: another may have taken its place.
    awaits_leader: Option<StartAlloc>,
}

/// A node's allocs and ports.
#[derive(Debug, Default)]
pub struct AgentCore {
    term: Term,
    caught_up: bool,
    allocs: BTreeMap<AllocId, Entry>,
    pool: Pool,
    loopbacks: Loopbacks,
    /// True if new allocs get a private loopback.
    gives_loopbacks: bool,
    reports: ReportQueue,
    errands: PrefetchQueue,
}

/// Returns the revision that the next report must exceed. A report of the same revision may have different content.
const fn above(heard: LastReported) -> LastReported {
    match heard.revision {
        0 => heard,
        revision => LastReported { revision: revision.saturating_add(1), ..heard },
    }
}

impl AgentCore {
    /// A node with an empty pool of ports and no allocs, its search for ports starting at `first_port`.
    pub fn new(first_port: u16) -> Self {
        Self { pool: Pool::default().starting_at(first_port), ..Self::default() }
    }

    /// The same where the kernel maps ports: allocs have private loopbacks. Those that it has already live on as they are.
    #[must_use]
    pub fn with_loopbacks(self, gives_loopbacks: bool) -> Self {
        Self { gives_loopbacks, ..self }
    }

    /// Takes over what the node had before this daemon started. `boot` is the machine's present one.
    ///
    /// # Errors
    /// Mapped ports of two records clash: the disk holds what no daemon wrote. The alloc lives on all the
    /// same, since it may be running; its ports are the other one's.
    pub fn restore(&mut self, record: &Record, boot: &str) -> (Option<Effect>, Result<(), Clashes>) {
        let mut status = record.status.clone();
        let id = status.id.clone();
        let ports = match status.phase.is_terminal() {
            true => Ok(()),
            false => self.pool.adopt(&id, &status.ports),
        };
        if let Some(loopback) = record.loopback.filter(|_| !status.phase.is_terminal()) {
            self.loopbacks.adopt(&id, loopback);
        }
        let begin = StartAlloc {
            assignment: Arc::clone(&record.assignment),
            ports: status.ports.clone(),
            loopback: record.loopback,
            heard: LastReported { incarnation: status.incarnation, revision: status.revision },
        };
        let stopping = record.ending == Some(StopCause::Ordered) || record.last_phase == Some(Phase::Stopped);
        let may_have_successor = match record.assignment.is_task() {
            true => !record.launched,
            false => record.assignment.is_alone && record.is_of_earlier_boot(boot),
        };
        let awaits_leader = may_have_successor && !stopping && !status.phase.is_terminal();
        let (effect, awaits_leader) = match awaits_leader {
            true => (None, Some(begin)),
            false => (Some(Effect::Begin(begin)), None),
        };
        // What of it was acknowledged isn't known any more.
        self.reports.changed(&id);
        let mut heard = LastReported::default();
        if awaits_leader.is_some() && !record.assignment.is_task() {
            // It doesn't run, whatever its record says.
            status.phase = Phase::Pending;
            status.revision = status.revision.saturating_add(1);
            heard = LastReported { incarnation: status.incarnation, revision: status.revision };
        }
        let assignment = Arc::clone(&record.assignment);
        self.allocs.insert(id, Entry { assignment, status, stopping, heard, awaits_leader });
        (effect, ports)
    }

    /// A leader opens its session.
    ///
    /// # Errors
    /// [`Refusal::StaleTerm`]
    pub fn open(&mut self, term: Term) -> Result<Inventory, Refusal> {
        self.check(term)?;
        self.caught_up = false;
        self.reports.lost();
        self.errands.tell_anew();
        let held = |entry: &Entry| InventoryEntry {
            workload: entry.assignment.workload.clone(),
            hash: entry.assignment.hash,
            deploy: entry.assignment.deploy,
            status: entry.status.clone(),
            stopping: entry.stopping,
        };
        Ok(Inventory { allocs: self.allocs.values().map(held).collect(), fetches: self.errands.fetches() })
    }

    /// The leader has said all that its state demands of this node.
    ///
    /// # Errors
    /// [`Refusal::StaleTerm`]
    pub fn caught_up(&mut self, term: Term) -> Result<Vec<Effect>, Refusal> {
        self.check(term)?;
        self.caught_up = true;
        let waited = self.allocs.values_mut().filter_map(|entry| entry.awaits_leader.take());
        Ok(waited.map(Effect::Begin).chain([Effect::Collect]).collect())
    }

    /// Starts the replicas that wait for a leader, if one of their volumes is confirmed to be still on this node. No successor
    /// can run without that volume.
    pub fn confirm_volumes(&mut self, confirmed: &BTreeSet<VolumeId>) -> Vec<Effect> {
        let is_confirmed = |start: &mut StartAlloc| {
            !start.assignment.is_task()
                && storage::local_volumes(&start.assignment).any(|id| confirmed.contains(&id))
        };
        let waited = self.allocs.values_mut().filter_map(|entry| entry.awaits_leader.take_if(is_confirmed));
        waited.map(Effect::Begin).collect()
    }

    /// Takes an order. `taken` are ports that programs of this machine hold.
    pub fn order(&mut self, order: Order, taken: &BTreeSet<u16>, now: Timestamp) -> (Ack, Vec<Effect>) {
        let alloc = order.alloc().cloned();
        let (outcome, effects) = match self.check(order.term()) {
            Err(refusal) => (Outcome::Refused(refusal), vec![]),
            Ok(()) => match order {
                Order::Run { assignment, heard, .. } => self.run(assignment, heard, taken, now),
                Order::Stop { alloc, grace, .. } => self.stop(alloc, grace),
                Order::Retry { alloc, .. } if self.allocs.contains_key(&alloc) => {
                    (Outcome::Accepted, vec![Effect::Retry { alloc }])
                }
                Order::Retry { .. } => (Outcome::Unknown, vec![]),
                Order::Forget { alloc, .. } => self.forget(alloc),
                Order::Fetch { images, .. } => (Outcome::Accepted, self.errands.want(&images)),
            },
        };
        (Ack { alloc, outcome }, effects)
    }

    fn check(&mut self, given: Term) -> Result<(), Refusal> {
        if given < self.term {
            return Err(Refusal::StaleTerm { given, seen: self.term });
        }
        self.term = given;
        Ok(())
    }

    fn run(
        &mut self,
        assignment: Arc<Assignment>,
        heard: LastReported,
        taken: &BTreeSet<u16>,
        now: Timestamp,
    ) -> (Outcome, Vec<Effect>) {
        let id = assignment.alloc.clone();
        if let Some(entry) = self.allocs.get_mut(&id) {
            let runs = entry.assignment.hash;
            if runs != assignment.hash {
                return (Outcome::Refused(Refusal::OtherSpec { runs }), vec![]);
            }
            // The leader asks because it doesn't know.
            self.reports.changed(&id);
            let status = &mut entry.status;
            let knows = status.revision > heard.revision && status.incarnation >= heard.incarnation;
            if heard.revision == 0 || knows {
                return (Outcome::Already, vec![]);
            }
            // The record is older than what was reported.
            let heard = above(heard);
            entry.heard = heard;
            if status.phase.is_terminal() {
                // Its actor is gone. A batch under way may hold the status as it was, so this one gets a revision of its
                // own: otherwise the answer to that batch would acknowledge both.
                status.revision = status.revision.saturating_add(1).max(heard.revision);
                status.incarnation = status.incarnation.max(heard.incarnation);
                return (Outcome::Already, vec![]);
            }
            return (Outcome::Already, vec![Effect::Heard { alloc: id, heard }]);
        }
        let is_mapped = assignment.container.options.network.mode == NetworkMode::Mapped;
        let declared = if is_mapped { &assignment.container.ports[..] } else { &[] };
        let ports = match self.pool.allocate(&id, declared, |port| taken.contains(&port)) {
            Ok(ports) => ports,
            Err(exhausted) => return (Outcome::Refused(Refusal::NoPorts(exhausted)), vec![]),
        };
        let status = AllocStatus {
            incarnation: heard.incarnation,
            revision: heard.revision,
            failures: assignment.failures,
            ports: ports.clone(),
            ..AllocStatus::pending(id.clone(), now)
        };
        let entry = Entry {
            assignment: Arc::clone(&assignment),
            status,
            stopping: false,
            heard: above(heard),
            awaits_leader: None,
        };
        let is_on_node = !assignment.container.options.network.mode.has_own_namespace();
        let loopback = if self.gives_loopbacks && is_on_node { self.loopbacks.give(&id) } else { None };
        self.allocs.insert(id, entry);
        (Outcome::Accepted, vec![Effect::Begin(StartAlloc { assignment, ports, loopback, heard })])
    }

    fn stop(&mut self, alloc: AllocId, grace: Option<Duration>) -> (Outcome, Vec<Effect>) {
        let Some(entry) = self.allocs.get_mut(&alloc) else { return (Outcome::Unknown, vec![]) };
        if entry.status.phase.is_terminal() {
            self.reports.changed(&alloc);
            return (Outcome::Already, vec![]);
        }
        let again = std::mem::replace(&mut entry.stopping, true);
        let waited = entry.awaits_leader.take().map(Effect::Begin);
        // Passed on each time: its actor may have been away at the first.
        let grace = grace.map(|grace| Effect::SetGrace { alloc: alloc.clone(), grace });
        let effects = waited.into_iter().chain(grace).chain([Effect::Stop { alloc }]).collect();
        (if again { Outcome::Already } else { Outcome::Accepted }, effects)
    }

    fn forget(&mut self, alloc: AllocId) -> (Outcome, Vec<Effect>) {
        match self.allocs.get(&alloc) {
            None => (Outcome::Unknown, vec![]),
            Some(entry) if !entry.status.phase.is_terminal() => (Outcome::Refused(Refusal::NotEnded), vec![]),
            Some(_) => {
                self.allocs.remove(&alloc);
                self.pool.release(&alloc);
                self.loopbacks.release(&alloc);
                self.reports.forget(&alloc);
                (Outcome::Accepted, vec![Effect::Forget { alloc }])
            }
        }
    }

    /// The actor of an alloc has started, for the first time or after a crash: what it missed. `record` is what its
    /// record says, if it has one: this node may not know of it, since it couldn't be read when the daemon started.
    pub fn alloc_started(&mut self, alloc: &AllocId, record: Option<AllocStatus>) -> Vec<Effect> {
        if let Some(status) = record {
            self.reported(status);
        }
        let Some(entry) = self.allocs.get(alloc) else { return vec![] };
        let status = &entry.status;
        let heard = LastReported {
            incarnation: status.incarnation.max(entry.heard.incarnation),
            revision: status.revision.max(entry.heard.revision),
        };
        let mut effects = vec![Effect::Heard { alloc: alloc.clone(), heard }];
        if entry.stopping {
            effects.push(Effect::Stop { alloc: alloc.clone() });
        }
        effects
    }

    /// Replaces those of an alloc's mapped ports that other programs hold now. Returns all of its ports. `None`: the alloc isn't
    /// known, or no port is free.
    pub fn replace_ports(&mut self, alloc: &AllocId, taken: &BTreeSet<u16>) -> Option<Vec<MappedPort>> {
        let ports = &self.allocs.get(alloc)?.status.ports;
        self.pool.replace(alloc, ports, |port| taken.contains(&port)).ok()
    }

    /// Returns those of the containers that belong to no alloc of this node. None may be removed before the node has
    /// caught up with a leader, since it may not have received the order yet. Containers of a known alloc are left to
    /// its life cycle, except those of runs before the current one.
    pub fn leftovers(&self, found: &[(AllocId, Incarnation)]) -> Vec<(AllocId, Incarnation)> {
        let belongs_to_nothing = |(alloc, incarnation): &&(AllocId, Incarnation)| {
            self.allocs.get(alloc).is_none_or(|entry| *incarnation < entry.status.incarnation)
        };
        match self.caught_up {
            true => found.iter().filter(belongs_to_nothing).cloned().collect(),
            false => vec![],
        }
    }

    /// Returns those of the allocs that are unknown here. Empty before the node has caught up.
    pub fn unknown(&self, mut allocs: Vec<AllocId>) -> Vec<AllocId> {
        allocs.retain(|alloc| self.caught_up && !self.allocs.contains_key(alloc));
        allocs
    }

    /// Images that allocs here run or will run, and those that the leader wants here for allocs to come. Incomplete
    /// until the node has caught up: `None`.
    pub fn images(&self) -> Option<BTreeSet<Digest>> {
        let live = self.allocs.values().filter(|entry| !entry.status.phase.is_terminal());
        let images = live.flat_map(|entry| entry.assignment.container.images());
        let digests = images.filter_map(|image| image.digest.clone());
        self.caught_up.then(|| digests.chain(self.errands.digests()).collect())
    }

    /// Returns true if other nodes may lead connections to an alloc.
    pub fn serves(&self, alloc: &AllocId) -> bool {
        self.allocs.get(alloc).is_some_and(|Entry { assignment, status, .. }| {
            let is_reached = !status.ports.is_empty()
                || assignment.container_address.is_some()
                || !assignment.container.host_ports().is_empty();
            is_reached && matches!(status.phase, Phase::Healthy | Phase::Unhealthy)
        })
    }

    pub fn assignment(&self, alloc: &AllocId) -> Option<&Arc<Assignment>> {
        self.allocs.get(alloc).map(|entry| &entry.assignment)
    }

    /// Latest statuses, by id.
    pub fn statuses(&self) -> impl Iterator<Item = &AllocStatus> {
        self.allocs.values().map(|entry| &entry.status)
    }

    /// The latest term that this node has seen.
    pub const fn term(&self) -> Term {
        self.term
    }

    /// Returns the number of mapped ports in use.
    pub fn ports_held(&self) -> usize {
        self.pool.held()
    }
}
