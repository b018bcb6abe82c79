//! The leader's side of one node's session: which orders make the node's allocs those that all agreed on.
//!
//! Holds what the node is known to have; that starts with its inventory and follows its acknowledgements and
//! reports. Whatever got lost on the way shows in the next session's inventory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mill_alloc::{Assignment, FirstRequest, Kind, LastReported, Predecessor};
use mill_fsm::level::REPLACEMENTS;
use mill_fsm::{Alloc, Cluster, Command, Runnable};
use mill_model::limits::REPORTS_PER_BATCH_MAX;
use mill_model::spec::UpdateOrder;
use mill_model::{AllocId, AllocStatus, NodeId, Phase, Term};

use super::dependencies;
use crate::dispatch::{Ack, Batch, Inventory, Order, Outcome, Refusal};
use crate::leases::holds_lease;
use crate::prefetch::PrefetchPlan;
use crate::services::{fill_container, fill_health};

/// One node's session in one leader's reign.
#[derive(Debug)]
pub struct Session {
    node: NodeId,
    term: Term,
    held: BTreeMap<AllocId, KnownAlloc>,
    /// Initial status of each alloc as the node reported it, until it has been compared.
    inventory: BTreeMap<AllocId, AllocStatus>,
    /// Images that the node was last ordered to fetch.
    fetches: PrefetchPlan,
    /// Allocs that it has no port for, until another one ends.
    without_ports: BTreeSet<AllocId>,
    /// Allocs that it never began, and whose end was said for it.
    never_begun: BTreeSet<AllocId>,
    /// The revision of each lost alloc of which the node was told.
    lost: BTreeMap<AllocId, u64>,
    /// Allocs that were in a restart delay while one of their dependencies wasn't healthy.
    without_dependencies: BTreeSet<AllocId>,
    /// True while a round isn't answered.
    is_ordering: bool,
    /// True once the node knows that it has all orders of the state as it was at the beginning.
    is_caught_up: bool,
    /// True while the node's container runtime doesn't answer.
    is_runtime_silent: bool,
}

/// An alloc that the node has, or was told to have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct KnownAlloc {
    ended: bool,
    told: LastOrder,
}

/// Last order that the node received about an alloc.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LastOrder {
    Run,
    Stop,
    Forget,
}

/// Actions that a session requests.
#[derive(Debug, Default, Clone, PartialEq)]
#[must_use]
pub struct SessionActions {
    /// For the node.
    pub orders: Vec<Order>,
    /// For the log: what is said on behalf of a node that knows nothing of an alloc.
    pub command: Option<Command>,
}

/// Actions of a session's next round.
#[derive(Debug, Default, Clone, PartialEq)]
#[must_use]
pub struct SessionRound {
    /// Orders to give now; `None` if no round begins. Their answers go to [`Session::answered`].
    pub orders: Option<Vec<Order>>,
    /// As in [`SessionActions`].
    pub command: Option<Command>,
}

impl Session {
    /// A session that the node answered with `inventory`.
    pub fn open(node: NodeId, term: Term, inventory: &Inventory) -> Self {
        let held = |held: &crate::dispatch::InventoryEntry| KnownAlloc {
            ended: held.status.phase.is_terminal(),
            told: if held.stopping { LastOrder::Stop } else { LastOrder::Run },
        };
        let held = inventory.allocs.iter().map(|alloc| (alloc.status.id.clone(), held(alloc))).collect();
        let said = |alloc: &crate::dispatch::InventoryEntry| (alloc.status.id.clone(), alloc.status.clone());
        let allocs = inventory.allocs.iter().map(said).collect();
        Self {
            node,
            term,
            held,
            inventory: allocs,
            fetches: inventory.fetches.clone(),
            without_ports: BTreeSet::new(),
            never_begun: BTreeSet::new(),
            lost: BTreeMap::new(),
            without_dependencies: BTreeSet::new(),
            is_ordering: false,
            is_caught_up: false,
            is_runtime_silent: false,
        }
    }

    /// Without its runtime, a node doesn't know whether a lease's holder still runs. It then isn't asked to report one that is lost.
    pub const fn set_runtime_silent(&mut self, is_silent: bool) {
        self.is_runtime_silent = is_silent;
    }

    /// Begins the next round of orders, unless one is under way: what changes meanwhile is looked at when that is
    /// answered. The first round takes place even without orders.
    pub fn next_round(&mut self, cluster: &Cluster, fetches: &PrefetchPlan) -> SessionRound {
        if self.is_ordering {
            return SessionRound::default();
        }
        let SessionActions { orders, command } = self.next(cluster, fetches);
        self.is_ordering = !orders.is_empty() || !self.is_caught_up;
        SessionRound { orders: self.is_ordering.then_some(orders), command }
    }

    /// Takes the answers to a round. Returns true after the first: the node must learn that it has all orders, and then
    /// [`Session::caught_up`] ends the round.
    pub fn answered(&mut self, acks: &[Ack]) -> bool {
        acks.iter().for_each(|ack| self.acked(ack));
        self.is_ordering = !self.is_caught_up;
        self.is_ordering
    }

    /// The node knows that it has all orders.
    pub const fn caught_up(&mut self) {
        self.is_caught_up = true;
        self.is_ordering = false;
    }

    pub const fn is_caught_up(&self) -> bool {
        self.is_caught_up
    }

    /// Returns the messages to send now, given the images that the node must fetch. Each message is sent once per
    /// session.
    pub fn next(&mut self, cluster: &Cluster, fetches: &PrefetchPlan) -> SessionActions {
        let mut dispatch = SessionActions::default();
        if self.fetches != *fetches {
            self.fetches.clone_from(fetches);
            dispatch.orders.push(Order::Fetch { term: self.term, images: fetches.clone() });
        }
        let mut never_begun = vec![];
        let inventory = std::mem::take(&mut self.inventory);
        for alloc in cluster.allocs_on(self.node).filter(|alloc| alloc.is_live()) {
            let is_newly_lost = self.is_newly_lost(cluster, alloc);
            if is_newly_lost || inventory.get(&alloc.id).is_some_and(|said| is_behind(said, &alloc.status)) {
                dispatch.orders.extend(self.remind(cluster, alloc));
            }
            match (self.held.get(&alloc.id).copied(), alloc.stop) {
                (None, None) if alloc.status.phase == Phase::Completed || alloc.awaits_dependencies => {}
                (None, None) if self.without_ports.contains(&alloc.id) || !cluster.has_disks(alloc) => {}
                (None, None) => dispatch.orders.extend(self.run(cluster, alloc)),
                (None, Some(_)) if alloc.status.revision == 0 => {
                    // The rest follows when these are applied.
                    if never_begun.len() < REPORTS_PER_BATCH_MAX && self.never_begun.insert(alloc.id.clone())
                    {
                        never_begun.push(stopped(alloc));
                    }
                }
                (None, Some(_)) => dispatch.orders.extend(self.clear_lost(cluster, alloc)),
                (Some(held), Some(_)) if held.told == LastOrder::Run && !held.ended => {
                    let mut order = self.say(&alloc.id, LastOrder::Stop);
                    if let Order::Stop { grace, .. } = &mut order {
                        *grace =
                            cluster.active_deploy(&alloc.workload.project).and_then(|deploy| deploy.grace);
                    }
                    dispatch.orders.push(order);
                }
                (Some(_), None) => dispatch.orders.extend(self.retry(cluster, alloc)),
                (Some(_), Some(_)) => {}
            }
        }
        if !never_begun.is_empty() {
            dispatch.command = Some(Command::ReportAllocs { node: self.node, statuses: never_begun });
        }
        self.without_dependencies
            .retain(|id| cluster.allocs.get(id).is_some_and(|it| it.status.failures > 0));
        dispatch.orders.extend(self.clear(cluster));
        dispatch
    }

    fn run(&mut self, cluster: &Cluster, alloc: &Alloc) -> Option<Order> {
        let order = self.remind(cluster, alloc)?;
        self.held.insert(alloc.id.clone(), KnownAlloc { ended: false, told: LastOrder::Run });
        Some(order)
    }

    /// Returns true once for an alloc that counts as lost although its node has it. A leader that was cut off commits its entry
    /// about that only when the node is back, perhaps after the inventory.
    fn is_newly_lost(&mut self, cluster: &Cluster, alloc: &Alloc) -> bool {
        let revision = alloc.status.revision;
        alloc.status.phase == Phase::Lost
            && self.held.contains_key(&alloc.id)
            && !(self.is_runtime_silent && holds_lease(cluster, alloc))
            && self.lost.insert(alloc.id.clone(), revision) != Some(revision)
    }

    /// Ends a restart delay once, when the dependencies have become healthy. Many programs exit without their database.
    fn retry(&mut self, cluster: &Cluster, alloc: &Alloc) -> Option<Order> {
        if alloc.status.phase != Phase::Waiting || cluster.level < REPLACEMENTS {
            return None;
        }
        if !dependencies::of(cluster, &alloc.workload).iter().all(|it| it.is_healthy(cluster)) {
            self.without_dependencies.insert(alloc.id.clone());
            return None;
        }
        let was_waiting = self.without_dependencies.remove(&alloc.id);
        was_waiting.then(|| Order::Retry { term: self.term, alloc: alloc.id.clone() })
    }

    /// Its node had it, and has lost its memory of it; what it ran may still be there. It begins it again, only to
    /// end it, and tells when nothing of it is left. Without ports: they may be all in use.
    fn clear_lost(&mut self, cluster: &Cluster, alloc: &Alloc) -> Vec<Order> {
        let mut run = self.run(cluster, alloc);
        if let Some(Order::Run { assignment, .. }) = &mut run {
            Arc::make_mut(assignment).container.ports.clear();
        }
        let stop = run.is_some().then(|| self.say(&alloc.id, LastOrder::Stop));
        run.into_iter().chain(stop).collect()
    }

    /// To run it, with what was heard of it last: a node that has it already learns how far it was.
    fn remind(&self, cluster: &Cluster, alloc: &Alloc) -> Option<Order> {
        let assignment = assignment(cluster, alloc)?;
        let status = &alloc.status;
        let heard = LastReported { incarnation: status.incarnation, revision: status.revision };
        Some(Order::Run { term: self.term, assignment: Arc::new(assignment), heard })
    }

    /// Stops and forgets allocs that are no longer in the cluster's state. An alloc that counts as ended is stopped
    /// too: a node that couldn't record the end has started it again.
    fn clear(&mut self, cluster: &Cluster) -> Vec<Order> {
        let due = |(id, held): (&AllocId, &KnownAlloc)| {
            let known = cluster.allocs.get(id).filter(|alloc| alloc.node == self.node);
            let next = match (known, held.ended) {
                (None, true) => LastOrder::Forget,
                (None, false) => LastOrder::Stop,
                (Some(alloc), false) if !alloc.is_live() => LastOrder::Stop,
                (Some(_), _) => return None,
            };
            (held.told != next).then(|| (id.clone(), next))
        };
        let due: Vec<(AllocId, LastOrder)> = self.held.iter().filter_map(due).collect();
        due.into_iter().map(|(id, next)| self.say(&id, next)).collect()
    }

    fn say(&mut self, id: &AllocId, told: LastOrder) -> Order {
        if let Some(held) = self.held.get_mut(id) {
            held.told = told;
        }
        let (term, alloc) = (self.term, id.clone());
        match told {
            LastOrder::Forget => Order::Forget { term, alloc },
            LastOrder::Stop | LastOrder::Run => Order::Stop { term, alloc, grace: None },
        }
    }

    /// The node has answered an order.
    pub fn acked(&mut self, ack: &Ack) {
        // One about images is of an older term at worst: said again in the next session.
        let Some(alloc) = &ack.alloc else { return };
        match ack.outcome {
            // It has nothing of it: the next round says what follows from that.
            Outcome::Unknown => {
                self.held.remove(alloc);
            }
            // It runs after all: its end will be reported.
            Outcome::Refused(Refusal::NotEnded) => {
                self.held.insert(alloc.clone(), KnownAlloc { ended: false, told: LastOrder::Stop });
            }
            // Said again when one that has ports has ended.
            Outcome::Refused(Refusal::NoPorts(_)) => {
                self.held.remove(alloc);
                self.without_ports.insert(alloc.clone());
            }
            // Said again in the next session: in this one it would be refused again.
            Outcome::Refused(_) => {}
            Outcome::Accepted => {
                if self.held.get(alloc).is_some_and(|held| held.told == LastOrder::Forget) {
                    self.held.remove(alloc);
                }
            }
            Outcome::Already => {}
        }
    }

    /// The node has reported: what all shall know.
    pub fn reported(&mut self, batch: &Batch) -> Command {
        if batch.statuses.iter().any(|status| status.phase.is_terminal()) {
            self.without_ports.clear();
        }
        for status in &batch.statuses {
            if let Some(held) = self.held.get_mut(&status.id) {
                held.ended = status.phase.is_terminal();
            }
        }
        Command::ReportAllocs { node: self.node, statuses: batch.statuses.clone() }
    }
}

/// Returns true if a node's status differs from its last received report but would be ignored. Its record is older
/// than its report, because the disk was full.
fn is_behind(said: &AllocStatus, heard: &AllocStatus) -> bool {
    let earlier = said.revision <= heard.revision || said.incarnation < heard.incarnation;
    heard.revision > 0 && said != heard && earlier
}

/// Returns the data that a node needs to run an alloc. `None` if its spec is unknown.
fn assignment(cluster: &Cluster, alloc: &Alloc) -> Option<Assignment> {
    let runnable = cluster.runnables.get(&alloc.version.hash)?;
    let project = &alloc.workload.project;
    let mut container = runnable.container().clone();
    container.volumes.extend(alloc.anonymous_volumes.iter().cloned());
    // A one-off container has the options of its service.
    container.options.lease &= !alloc.is_task;
    if cluster.is_rehearsal {
        // The original writes to the same exports.
        container.volumes.iter_mut().filter(|it| it.export().is_some()).for_each(|it| it.read_only = true);
    }
    fill_container(cluster, project, &mut container);
    let owner = alloc.network_of.as_ref().and_then(|id| cluster.allocs.get(id));
    if let Some(of_owner) = owner.and_then(|owner| cluster.runnables.get(&owner.version.hash)) {
        let (own, shared) = (&mut container.options.network, &of_owner.container().options.network);
        own.dns_search.clone_from(&shared.dns_search);
        own.dns_options.clone_from(&shared.dns_options);
    }
    let kind = match runnable {
        Runnable::Service(spec) => {
            let mut health = spec.health.clone();
            health.iter_mut().for_each(|health| fill_health(cluster, project, health));
            Kind::Service { health }
        }
        Runnable::Task(spec) => Kind::Task { timeout: spec.timeout },
    };
    let volumes = cluster.volumes_of(project, &container);
    let directories = cluster.directories_of(project, &container, runnable.place()).into_iter();
    let restored = directories.filter_map(|(id, volume, _)| Some((id.name.clone(), volume.copied_at?)));
    let stamps =
        volumes.filter_map(|(id, volume)| Some((id.name, volume.stamp()?))).chain(restored).collect();
    Some(Assignment {
        alloc: alloc.id.clone(),
        workload: alloc.workload.clone(),
        index: alloc.index,
        kind,
        hash: alloc.version.hash,
        container,
        address: cluster.addresses.get(&alloc.workload).copied().filter(|_| !alloc.is_task),
        container_address: owner.map_or(alloc.address, |owner| owner.address),
        network_of: alloc.network_of.clone(),
        devices: alloc.devices.clone(),
        stamps,
        layer_of: alloc.layer_of.clone(),
        seeded_from: predecessor(cluster, alloc).map(Box::new),
        first_request: match runnable {
            Runnable::Service(spec) => FirstRequest::of(spec),
            Runnable::Task(_) => None,
        },
        deploy: alloc.deploy,
        is_alone: crate::service_of(cluster, alloc)
            .is_some_and(|spec| spec.update.order == UpdateOrder::StopFirst),
        may_end: matches!(runnable, Runnable::Service(spec) if spec.may_end),
        failures: 0,
    })
}

fn predecessor(cluster: &Cluster, alloc: &Alloc) -> Option<Predecessor> {
    let old = cluster.allocs.get(alloc.seeded_from.as_ref()?).filter(|old| old.is_layer_retained)?;
    let mut container = cluster.runnables.get(&old.version.hash)?.container().clone();
    container.volumes.extend(old.anonymous_volumes.iter().cloned());
    Some(Predecessor { layer_owner: old.layer_owner().clone(), container })
}

/// The end of an alloc that its node never began.
fn stopped(alloc: &Alloc) -> AllocStatus {
    let revision = alloc.status.revision + 1;
    AllocStatus { phase: Phase::Stopped, revision, ailment: None, ..alloc.status.clone() }
}

#[cfg(test)]
mod tests;
