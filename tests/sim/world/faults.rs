//! Defines the simulated faults and their frequency.

use std::path::Path;
use std::time::Duration;

use mill_drivers_storage::disk::{Crash, Fault};
use mill_model::{Timestamp, Timings};

use super::log::note;
use super::{Event, FaultRates, SimResult, World};
use crate::daemon::raft::DIRECTORY;
use crate::environment::Name;
use crate::rng::SeededRng;

/// A wrong bit.
#[derive(Debug)]
pub(crate) struct Rot {
    pub(crate) file: String,
    bit: usize,
}

/// The production's, with less patience for what has ended in some stories, so that forgetting is played too, and
/// with a slower clock for Raft, which alone on its node needs none.
pub(super) fn timings(dice: &mut SeededRng) -> Timings {
    let mut timings = Timings { raft_tick: Duration::from_secs(5), ..Timings::default() };
    if dice.percent(50) {
        timings.ended_kept = Duration::from_secs(dice.between(5, 120));
    }
    if dice.percent(30) {
        timings.images_kept = Duration::from_secs(dice.between(5, 60));
    }
    timings
}

impl FaultRates {
    pub(super) const fn none() -> Self {
        Self {
            wild_for: Duration::ZERO,
            trouble_every: 0,
            deed_every: 0,
            calls_fail: 0,
            records_fail: 0,
            log_rots: 0,
            records_rot: 0,
            leader_is_late: 0,
            messages_lost: 0,
        }
    }

    pub(super) fn draw(dice: &mut SeededRng) -> Self {
        let fine = dice.percent(15);
        Self {
            wild_for: Duration::from_millis(dice.between(15_000, 250_000)),
            trouble_every: if fine { 1_000_000 } else { dice.between(1000, 60_000) },
            deed_every: dice.between(500, 60_000),
            calls_fail: if fine { 0 } else { dice.below(12) },
            records_fail: if fine || dice.percent(60) { 0 } else { dice.below(60) },
            log_rots: if fine || dice.percent(70) { 0 } else { 10 },
            leader_is_late: if fine || dice.percent(60) { 0 } else { 30 },
            records_rot: if fine || dice.percent(70) { 0 } else { 25 },
            messages_lost: 0,
        }
    }
}

impl World {
    /// Returns true if a call of the runtime fails.
    pub(crate) fn call_fails(&mut self) -> bool {
        let chance = self.weather.calls_fail;
        self.here.runtime.is_away(self.now) || (self.wild && self.dice.percent(chance))
    }

    pub(super) fn trouble(&mut self) -> SimResult {
        if !self.wild {
            return Ok(());
        }
        let next = self.dice.below(self.weather.trouble_every) + 1;
        self.at(next, Event::Fault);
        self.visit_any();
        if self.is_cluster() && self.dice.percent(25) {
            self.cut_off();
            return Ok(());
        }
        if self.is_cluster() && self.dice.percent(20) {
            return self.snapshot_or_revert();
        }
        match self.dice.below(120) {
            0..12 if !self.here.volumes.is_empty() => return self.detach_data(),
            0..40 => self.here.fuse = Some(self.dice.below(60)),
            40..48 if self.here.daemon.is_some() => {
                let crash = *self.dice.pick(&[Crash::Torn, Crash::Forgetful]).unwrap_or(&Crash::Torn);
                return self.die(crash);
            }
            48..53 => {
                let op = self.here.disk.ops() + self.dice.below(8);
                let fault = *self.dice.pick(&[Fault::Broken, Fault::Full]).unwrap_or(&Fault::Full);
                note!(self, "the disk is going to fail: {fault:?}");
                self.tally.disk_faults += 1;
                self.here.disk.fail_at(op, fault);
            }
            53..60 => {
                let longest = if self.dice.percent(30) { 300_000 } else { 20_000 };
                let ms = self.dice.below(longest);
                note!(self, "the runtime is away for {ms} ms");
                self.tally.runtime_absences += 1;
                self.here.runtime.away_since = self.now;
                self.here.runtime.away_until = Timestamp(self.now.0 + ms);
            }
            60..66 => self.vanish(),
            66..78 => self.actor_crashes(),
            78..82 => return self.volume_actor_crashes(),
            82..94 => self.session_crashes(),
            94..99 => self.lose_space(),
            99..106 => self.damage_record(),
            106..112 => self.clock_jumps(),
            112.. if self.is_cluster() => self.stall_daemon(),
            _ => {}
        }
        Ok(())
    }

    /// The wall clock jumps, by up to a day; the other clock doesn't.
    fn clock_jumps(&mut self) {
        const DAY_MS: u64 = 24 * 3600 * 1000;
        let longest = if self.dice.percent(50) { 60_000 } else { DAY_MS };
        let by = i64::try_from(self.dice.below(longest)).unwrap_or_default();
        let by = if self.dice.percent(50) { by } else { -by };
        note!(self, "the clock jumps by {by} ms");
        self.tally.clock_jumps += 1;
        self.here.skew += by;
    }

    /// Damages a record or flips a bit of the log at random, while neither is being read.
    pub(super) fn may_rot(&mut self) {
        if self.wild && self.dice.percent(self.weather.records_rot) {
            self.damage_record();
        }
        if !self.wild || self.here.rot.is_some() || !self.dice.percent(self.weather.log_rots) {
            return;
        }
        let directory = Path::new(DIRECTORY);
        let files: Vec<(String, usize)> =
            self.here.disk.files(directory).into_iter().map(|(name, bytes)| (name, bytes.len())).collect();
        let Some((file, length)) = self.dice.pick(&files).cloned() else { return };
        let bit = self.dice.index(length.saturating_mul(8));
        note!(self, "bit {bit} of {file} flips");
        self.tally.rots += 1;
        self.here.disk.flip(directory, &file, bit);
        self.here.rot = Some(Rot { file, bit });
    }

    /// Repairs the log from a copy, as an operator would.
    pub(crate) fn mend_log(&mut self) {
        if let Some(Rot { file, bit }) = self.here.rot.take() {
            self.here.disk.flip(Path::new(DIRECTORY), &file, bit);
        }
    }

    /// Removes a container without Mill's knowledge.
    fn vanish(&mut self) {
        let names: Vec<Name> = self.here.runtime.containers.keys().cloned().collect();
        let Some(name) = self.dice.pick(&names).cloned() else { return };
        note!(self, "container {}.{} vanishes", name.0, name.1);
        self.tally.vanished += 1;
        self.forget_number(&name);
        self.remove_container(&name);
    }

    /// A number that only its container told of, since its record is damaged, may be given again.
    fn forget_number(&mut self, name: &Name) {
        let truth = self.truth.as_ref().and_then(|(_, cluster)| cluster.allocs.get(&name.0));
        let heard = truth.map(|alloc| alloc.status.incarnation).unwrap_or_default();
        let unrecorded = self.here.runtime.containers.get(name).is_some_and(|container| container.unrecorded);
        if unrecorded && name.1 > heard {
            self.here.runtime.names.remove(name);
        }
    }

    pub(super) fn calm(&mut self) {
        note!(self, "======== calm");
        self.wild = false;
        self.weather.records_fail = 0;
        self.on_each(|world| {
            world.here.fuse = None;
            world.here.runtime.away_until = Timestamp::default();
            world.find_space();
            world.reattach_data();
            world.reconnect();
            world.resume_daemon();
            // A daemon that has found a record damaged doesn't expect to read it later.
            let daemon = world.here.daemon.as_ref();
            for (alloc, kept) in &mut world.here.records {
                kept.damaged &= daemon.is_some_and(|daemon| !daemon.agent.begun.contains_key(alloc));
            }
            for container in world.here.runtime.containers.values_mut() {
                container.program.ill = None;
            }
        });
        self.at(1000, Event::Look);
    }
}
