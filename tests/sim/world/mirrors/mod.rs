//! Plays runs in which an operator works with a mirrored project (P20).
//!
//! A run has several rounds. Each begins with the cluster at rest, and has one [`Operation`]. Half of them also have a fault, at any
//! moment of the operation. `protection` has the rules that hold meanwhile.

mod faults;
pub(crate) mod operations;
mod protection;

use std::collections::VecDeque;
use std::time::Duration;

use mill_fsm::Cluster;
use mill_model::Timestamp;

use super::log::{Log, note};
use super::{Event, FaultRates, SimResult, World, broken};
use crate::environment::Kind;
use crate::environment::placement::zones;
use crate::environment::shop::{self, Shop, TIGHT_MEMORY};
use faults::{Fault, PowerCut};
use operations::{Operation, Step};
use protection::Protection;

const LOOK_EVERY_MS: u64 = 500;

/// The cluster is at rest when it has looked so for this long. Mill measures its volumes every 2 s.
const REST_HOLDS: Duration = Duration::from_secs(3);

/// Time limit for a step. A deploy may run into its deadline of ten minutes, forwards and backwards.
const REST_WITHIN: Duration = Duration::from_secs(45 * 60);

/// With this, the leader replaces stateless replicas before a mirror has taken over, as in a real cluster.
const SHORT_NODE_TIMEOUT: Duration = Duration::from_secs(4);

const ROUNDS: usize = 5;

#[derive(Debug)]
pub(crate) struct Operator {
    shop: Shop,
    /// The operations of the later rounds.
    pub(crate) rounds: VecDeque<Operation>,
    /// The chance that a round has a fault.
    pub(crate) fault_percent: u64,
    /// The rest of this round's operation.
    steps: VecDeque<Step>,
    step_began: Timestamp,
    quiet_since: Option<Timestamp>,
    protection: Protection,
    /// The fault of this round, until it has struck.
    fault: Option<Fault>,
    power_cut: Option<PowerCut>,
}

impl World {
    /// Creates a run with mirrors on this many machines.
    pub(crate) fn with_mirrors(seed: u64, machines: u64, log: Log) -> Self {
        let mut world = Self::new(seed, machines, log);
        world.queue.retain(|_, (_, event)| matches!(event, Event::Boot));
        world.wild = false;
        world.weather = FaultRates::none();
        world.user.capacity = 64_000;
        if world.dice.percent(70) {
            world.user.memory = TIGHT_MEMORY;
        }
        if world.dice.percent(60) {
            world.node_timeout = SHORT_NODE_TIMEOUT;
        }
        world.kinds.extend(shop::task_image().and_then(|image| image.digest).map(|it| (it, Kind::Runs)));

        let rounds = (0..ROUNDS).filter_map(|_| world.dice.pick(Operation::ALL).copied()).collect();
        world.operator = Some(Operator {
            shop: Shop::draw(&mut world.dice, zones(seed)),
            rounds,
            fault_percent: 50,
            steps: [Step::SetStore, Step::Deploy].into(),
            step_began: world.now,
            quiet_since: None,
            protection: Protection::default(),
            fault: None,
            power_cut: None,
        });
        for event in [Event::Operator, Event::Devices, Event::Write] {
            world.at(1, event);
        }
        world
    }

    /// Takes the next step once the cluster is at rest.
    pub(super) fn operate(&mut self) -> SimResult {
        self.at(LOOK_EVERY_MS, Event::Operator);
        let Some((_, cluster)) = self.truth.clone() else { return Ok(()) };
        if self.operator()?.power_cut.is_some() {
            return self.await_failover(&cluster);
        }

        let now = self.now;
        let has_fault = self.wires.has_cut() || self.machines().any(|machine| machine.stall.is_some());
        let fault = has_fault.then(|| "a fault lasts".to_owned());
        let unrest = fault.or_else(|| self.unrest()).or_else(|| self.unfinished_mirror_work(&cluster));
        let operator = self.operator()?;
        if let Some(complaint) = unrest {
            operator.quiet_since = None;
            let is_late = now.since(operator.step_began) > REST_WITHIN;
            return if is_late { broken(format!("no rest: {complaint}")) } else { Ok(()) };
        }
        if now.since(*operator.quiet_since.get_or_insert(now)) < REST_HOLDS {
            return Ok(());
        }

        operator.quiet_since = None;
        operator.step_began = now;
        match operator.steps.pop_front() {
            Some(step) => self.take_step(&cluster, step),
            None if operator.fault.is_some() => self.strike_at_rest(),
            None => self.begin_round(&cluster),
        }
    }

    fn begin_round(&mut self, cluster: &Cluster) -> SimResult {
        self.renew_protection(cluster)?;
        let Some(operation) = self.operator()?.rounds.pop_front() else {
            self.done = true;
            return Ok(());
        };
        note!(self, "======== the operator begins {operation:?}");
        self.tally.count_operation(operation);
        self.plan_operation(cluster, operation)?;

        let chance = self.operator()?.fault_percent;
        if self.dice.percent(chance) {
            self.operator()?.fault = Some(Fault::draw(&mut self.dice));
        }
        Ok(())
    }

    fn operator(&mut self) -> SimResult<&mut Operator> {
        self.operator.as_mut().map_or_else(|| broken("this run has no operator"), Ok)
    }
}
