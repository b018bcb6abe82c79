//! Strikes a mirrored project at any moment of an operation, and compares a power cut's outcome with the verdict.

use std::collections::BTreeSet;
use std::time::Duration;

use mill_control::leader::transfers::{group_of, new_transfer};
use mill_drivers_storage::disk::Crash;
use mill_fsm::mirror::Mirror;
use mill_fsm::transfer::TransferKind;
use mill_fsm::{Cluster, DataCommand};
use mill_model::mirror::DiskState;
use mill_model::{NodeId, Phase, Timestamp, Workload};

use super::operations::data;
use super::protection::Exception;
use crate::daemon::raft::Proposer;
use crate::rng::SeededRng;
use crate::world::log::note;
use crate::world::{Event, SimResult, World, broken};

/// The outcome of a power cut is judged after this time. The simulated leader gives a node up after at most 30 s.
const FAILOVER_WITHIN: Duration = Duration::from_secs(75);

/// A longer outage, after which the leader has chosen another secondary.
const LONG_OUTAGE: Duration = Duration::from_secs(240);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// The machine stays off until the outcome is judged.
    PowerCut,
    /// So many temporary faults, some seconds apart. They must lose no write.
    Storm(u64),
    /// The disk of one image fails. It works again for the next device.
    FailedDisk,
}

/// A machine that is off.
#[derive(Debug)]
pub(super) struct PowerCut {
    node: NodeId,
    /// The services that must serve without it.
    survivors: BTreeSet<Workload>,
    judged_at: Timestamp,
}

impl Fault {
    pub(super) const fn draw(dice: &mut SeededRng) -> Self {
        match dice.below(10) {
            0..6 => Self::PowerCut,
            6..9 => Self::Storm(dice.between(1, 4)),
            _ => Self::FailedDisk,
        }
    }
}

impl World {
    /// May let the round's fault strike during the step that begins now. Most of a step's work is in its first seconds.
    pub(super) fn schedule_fault(&mut self) -> SimResult {
        let operator = self.operator()?;
        let chance = 90 / (operator.steps.len() as u64 + 1);
        if operator.fault.is_some() && self.dice.percent(chance) {
            let longest = *self.dice.pick(&[1000, 4000, 15_000]).unwrap_or(&1000);
            let pause = self.dice.below(longest);
            self.at(pause, Event::Strike);
        }
        Ok(())
    }

    pub(crate) fn strike(&mut self) -> SimResult {
        self.strike_with(|world| world.operator.iter().flat_map(|it| it.protection.survivors()).collect())
    }

    /// Without an operation under way, the verdict also holds for services without volumes.
    pub(super) fn strike_at_rest(&mut self) -> SimResult {
        self.strike_with(|world| {
            let prediction = world.predict_failure(None).into_iter();
            prediction.filter(|(_, obstacles)| obstacles.is_empty()).map(|(workload, _)| workload).collect()
        })
    }

    /// Judges a power cut when its time has come, and ends it.
    pub(super) fn await_failover(&mut self, cluster: &Cluster) -> SimResult {
        let now = self.now;
        let Some(cut) = self.operator()?.power_cut.take_if(|cut| cut.judged_at <= now) else { return Ok(()) };
        for workload in cut.survivors.iter().filter(|workload| is_meant_to_run(cluster, workload)) {
            // An update may have stopped it a moment ago.
            if !self.serves(cluster, workload) && now.since(cut.judged_at) < FAILOVER_WITHIN {
                self.operator()?.power_cut = Some(cut);
                return Ok(());
            }
            if !self.serves(cluster, workload) {
                return broken(format!("P20: {workload} doesn't serve after the power cut of {}", cut.node));
            }
        }

        self.tally.foreseen_survivals += cut.survivors.len() as u64;
        self.force_failover(cluster, cut.node)?;
        self.operator()?.step_began = now;
        self.come_back();
        Ok(())
    }

    fn strike_with(&mut self, survivors: impl FnOnce(&Self) -> BTreeSet<Workload>) -> SimResult {
        let Some(fault) = self.operator()?.fault.take() else { return Ok(()) };
        self.visit_victim()?;
        note!(self, "======== {fault:?} strikes");
        let survivors = survivors(self);
        let is_second_failure = self.operator()?.protection.has_exception();
        self.operator()?.protection.allow(Exception::Fault);
        self.operator()?.quiet_since = None;

        match fault {
            Fault::PowerCut => self.cut_power(survivors),
            // A disk that fails while it has the only copy loses data.
            Fault::FailedDisk if is_second_failure => Ok(()),
            Fault::FailedDisk => self.fail_disk(),
            Fault::Storm(left) => self.storm(left),
        }
    }

    /// Most faults hit a node of the database's mirror.
    fn visit_victim(&mut self) -> SimResult {
        let id = data()?;
        let pair = self.truth.as_ref().and_then(|(_, cluster)| cluster.mirror_of(&id)).map(|it| it.pair);
        self.visit_any();
        match (pair, self.dice.below(10)) {
            (Some(pair), 0..6) => self.visit(pair.primary),
            (Some(pair), 6..9) => self.visit(pair.secondary.unwrap_or(pair.primary)),
            _ => {}
        }
        Ok(())
    }

    fn cut_power(&mut self, survivors: BTreeSet<Workload>) -> SimResult {
        let node = self.here.id;
        let outage = if self.dice.percent(15) { LONG_OUTAGE } else { FAILOVER_WITHIN };
        self.operator()?.power_cut = Some(PowerCut { node, survivors, judged_at: self.now.after(outage) });
        self.tally.protected_cuts += 1;
        self.calmness.gone.insert(node);
        self.die(Crash::Forgetful)
    }

    fn fail_disk(&mut self) -> SimResult {
        let images = self.operator()?.protection.volumes();
        let image = self.dice.pick(&images).and_then(|id| self.here.marked.get_mut(id));
        self.tally.failed_images += u64::from(image.is_some());
        image.into_iter().for_each(|it| it.replica.change(|state| state.disk = DiskState::Failed));
        Ok(())
    }

    fn storm(&mut self, left: u64) -> SimResult {
        if left > 1 {
            self.operator()?.fault = Some(Fault::Storm(left - 1));
            let pause = self.dice.below(12_000);
            self.at(pause, Event::Strike);
        }
        self.tally.storms += 1;
        match self.dice.below(4) {
            _ if self.here.daemon.is_none() => {}
            0 => return self.die(Crash::Torn),
            1 => return self.die(Crash::Process),
            2 => self.cut_off(),
            _ => self.stall_daemon(),
        }
        Ok(())
    }

    /// Sometimes a person gives up on a primary whose secondary was behind.
    fn force_failover(&mut self, cluster: &Cluster, from: NodeId) -> SimResult {
        let id = data()?;
        let mirror = cluster.mirror_of(&id).filter(|it| it.pair.primary == from);
        let Some(to) = mirror.and_then(Mirror::old_copy).map(|copy| copy.node) else { return Ok(()) };
        self.visit(to);
        if self.here.daemon.is_none() || self.dice.percent(50) {
            return Ok(());
        }
        let group = (id.project.clone(), group_of(cluster, &id));
        let transfer =
            new_transfer(cluster.next_transfer(self.wall()), group, to, TransferKind::Failover { from });
        self.propose(DataCommand::BeginTransfer(transfer).into(), Proposer::User)
    }

    /// Returns true if a replica is healthy, and its writes would be acknowledged.
    fn serves(&self, cluster: &Cluster, workload: &Workload) -> bool {
        cluster.allocs_of(workload).filter(|alloc| alloc.status.phase == Phase::Healthy).any(|alloc| {
            let name = (alloc.id.clone(), alloc.status.incarnation);
            let container = self.machine(alloc.node).and_then(|it| it.runtime.containers.get(&name));
            container.is_some_and(|it| it.is_running() && !it.bindings.iter().any(|it| self.is_held_back(it)))
        })
    }
}

fn is_meant_to_run(cluster: &Cluster, workload: &Workload) -> bool {
    let target = mill_control::leader::desired_target(cluster, &BTreeSet::new(), workload);
    target.is_some_and(|target| target.replicas > 0)
}
