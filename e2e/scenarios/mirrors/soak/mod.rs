//! Runs PostgreSQL on a mirror for hours, under load, through operations and faults.
//!
//! A pass takes each step once, in a random order. After each step the database must have every acknowledged write, and the project
//! must survive the next failure. The first half of the time restarts no daemon, because a restart would hide a leak.

mod load;
mod project;
mod steps;
mod usage;

use std::time::{Duration, Instant};

use super::random_faults::pick;
use super::{RECOVERS_WITHIN, Roles, Shop, say};
use crate::harness::guest::{Guest, SHARED};
use crate::harness::ledger::Database;
use crate::harness::random::random;
use crate::harness::{Context as _, Failed, Machine, PollResult, until};
use crate::scenarios::snapshots::set_store;
use load::Load;
use project::Project;
use steps::{Step, WITH_RESTARTS, WITHOUT_RESTARTS};
use usage::Usage;

/// The first pass fills caches and pools, so a leak shows between the second and a later one.
const PASSES_MIN: usize = 3;

struct Soak {
    shop: Shop,
    project: Project,
    load: Load,
    roles: Roles,
    begun: Instant,
}

pub(super) fn run(_: &Machine, guests: Vec<Guest>) -> Result<(), Failed> {
    let minutes = std::env::var("MILL_SOAK_MINUTES").or_fail("MILL_SOAK_MINUTES")?;
    let duration = Duration::from_mins(minutes.parse().or_fail("MILL_SOAK_MINUTES")?);
    let mut soak = Soak::start(guests)?;

    let mut usage = vec![];
    while usage.len() < PASSES_MIN || soak.begun.elapsed() < duration / 2 {
        usage.push(soak.pass(WITHOUT_RESTARTS)?);
    }
    usage::check_processes(&usage)?;

    let all_steps = [WITHOUT_RESTARTS, WITH_RESTARTS].concat();
    let first_passes = usage.len();
    while usage.len() == first_passes || soak.begun.elapsed() < duration {
        usage.push(soak.pass(&all_steps)?);
    }
    usage::check_machines(&usage)?;

    let steps = first_passes * WITHOUT_RESTARTS.len() + (usage.len() - first_passes) * all_steps.len();
    say(&format!(
        "    {steps} steps in {} min, {} writes and {} transfers; the longest pause was {:.0?}",
        soak.begun.elapsed().as_secs() / 60,
        soak.shop.ledger.count(),
        soak.load.count(),
        soak.shop.ledger.longest_pause(),
    ))
}

impl Soak {
    fn start(guests: Vec<Guest>) -> Result<Self, Failed> {
        // DRBD would take a stall of this machine's disk for a failure of the guest's.
        guests.iter().try_for_each(Guest::skip_flushes)?;
        let mut shop = Shop::new(Database::Postgres, guests);
        set_store(&shop.guests[0], SHARED)?;

        let project = Project::new();
        project.deploy(&shop)?;
        let roles = shop.recover()?;
        let load = Load::start(&shop.guests, roles.primary)?;
        Ok(Self { shop, project, load, roles, begun: Instant::now() })
    }

    /// Takes each of these steps, and returns what the nodes use afterwards.
    fn pass(&mut self, steps: &[Step]) -> Result<Usage, Failed> {
        let mut steps = steps.to_vec();
        steps.sort_by_cached_key(|_| random(u64::MAX));
        for step in steps {
            self.take(step)?;
        }

        let usage = Usage::measure(&self.shop.guests, self.project.volume_mib)?;
        say(&format!("    after the pass: {usage}"))?;
        Ok(usage)
    }

    fn take(&mut self, (name, step): Step) -> Result<(), Failed> {
        let node = pick(&[self.roles.primary, self.roles.secondary, pick(&[0, 1, 2])]);
        let (minute, role) = (self.begun.elapsed().as_secs() / 60, self.roles.of(node));
        say(&format!("    {minute:3} min: {name}; node: {} ({role})", self.shop.guests[node].name()))?;
        step(self, node)?;

        self.roles = self.shop.recover()?;
        // A mirror stays in sync while a killed daemon starts again, and the next step may ask any node.
        for guest in &self.shop.guests {
            until("the daemon answers", RECOVERS_WITHIN, || guest.mill.ok(&["nodes"]).map(PollResult::Yes))?;
        }
        self.load.check(self.primary())?;
        self.project.check_web(&self.shop)
    }

    fn primary(&self) -> &Guest {
        &self.shop.guests[self.roles.primary]
    }
}
