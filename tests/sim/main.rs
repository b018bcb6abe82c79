//! The whole stack of deciders, played from a seed, on one machine or on a cluster of three to nine: a user deploys well
//! and badly, programs crash, disks tear, daemons die at any step, messages get lost, machines are cut off, and what Mill
//! promises is checked all along.
//!
//! - `mill-sim [--seeds N] [--clusters N] [--mirrors N] [--from S]` plays N seeds from S (0) on, after those that once found a
//!   bug, and as many clusters, without and with mirrors. A long run also fails if a kind of fault or operation never happened.
//! - `mill-sim --seed S`, `--cluster S` and `--mirror S` play one and print its whole log.
//!
//! # What is real
//! The log (`mill-wal`, `mill-consensus`, `control::replica`) over the disk that tears, who takes part in it
//! (`control::members`), the state (`mill-fsm`), the leader's decisions and its sessions, the nodes, the lives of allocs,
//! their records as bytes, and the volumes (`mill-volume`). What is told here again is what actors do between them, the network, the runtime, the programs,
//! and the user. Who is down is known, not found out: that gossip finds it out is played in its own room.

mod daemon;
mod environment;
mod rng;
mod seeds;
mod world;

use std::fmt;
use std::io::Write as _;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;

use world::World;
use world::log::Log;
use world::tally::Tally;

/// A run with this many clusters of each kind is long: each kind of fault and operation is expected over twenty times.
const LONG_RUN_CLUSTERS: u64 = 140;

/// Outcomes that a long run has only 5 to 20 times, and so may lack by chance. A run of ten times the length needs them too.
const RARE: [&str; 5] = [
    "secrets kept from being deleted",
    "volumes failed over to an old copy of their mirror",
    "volumes adopted",
    "nodes too needed for that",
    "leases expired",
];

struct SimArgs {
    from: u64,
    seeds: u64,
    clusters: u64,
    mirrors: u64,
    one: Option<SimRun>,
}

/// Parameters of a simulation run, the same each time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SimRun {
    machines: u64,
    has_mirrors: bool,
    seed: u64,
}

impl SimRun {
    const fn alone(seed: u64) -> Self {
        Self { machines: 1, has_mirrors: false, seed }
    }

    /// Three to nine machines.
    const fn cluster(seed: u64) -> Self {
        Self { machines: 3 + seed % 7, has_mirrors: false, seed }
    }

    /// Mostly three machines, where room is scarcest, and else four.
    const fn mirrored(seed: u64) -> Self {
        Self { machines: 3 + seed % 4 / 3, has_mirrors: true, seed }
    }

    fn begin(self, log: Log) -> World {
        let create = if self.has_mirrors { World::with_mirrors } else { World::new };
        create(self.seed, self.machines, log)
    }
}

impl fmt::Display for SimRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self {
            Self { has_mirrors: true, .. } => "mirror",
            Self { machines: 1, .. } => "seed",
            _ => "cluster",
        };
        write!(f, "{kind} {}", self.seed)
    }
}

const USAGE: &str = "usage: mill-sim [--seeds N] [--clusters N] [--mirrors N] [--from S] | --seed S | --cluster S | --mirror S";

fn asked() -> Option<SimArgs> {
    let mut asked = SimArgs { from: 0, seeds: 2000, clusters: 0, mirrors: 0, one: None };
    let mut words = std::env::args().skip(1);
    while let Some(word) = words.next() {
        let number = words.next()?.parse().ok()?;
        match word.as_str() {
            "--seeds" => asked.seeds = number,
            "--from" => asked.from = number,
            "--clusters" => asked.clusters = number,
            "--mirrors" => asked.mirrors = number,
            "--mirror" => asked.one = Some(SimRun::mirrored(number)),
            "--seed" => asked.one = Some(SimRun::alone(number)),
            "--cluster" => asked.one = Some(SimRun::cluster(number)),
            _ => return None,
        }
    }
    Some(asked)
}

fn main() -> ExitCode {
    let mut out = std::io::stdout().lock();
    let Some(asked) = asked() else {
        let _ = writeln!(out, "{USAGE}");
        return ExitCode::FAILURE;
    };
    let failed = match asked.one {
        Some(story) => one(&mut out, story),
        None => many(&mut out, &asked),
    };
    // The reader of the output may have gone away.
    match failed {
        Ok(0) => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

fn one(out: &mut impl std::io::Write, story: SimRun) -> std::io::Result<u64> {
    let mut world = story.begin(Log::whole());
    let result = world.play();
    for line in world.log.lines() {
        writeln!(out, "{line}")?;
    }
    let failed = u64::from(result.is_err());
    if let Err(what) = result {
        writeln!(out, "{story} failed: {what}")?;
    }
    writeln!(out, "{}", world.tally)?;
    writeln!(out, "{} passed, {failed} failed", 1 - failed)?;
    Ok(failed)
}

fn many(out: &mut impl std::io::Write, asked: &SimArgs) -> std::io::Result<u64> {
    let SimArgs { from: first, seeds, clusters, mirrors, .. } = asked;
    writeln!(out, "mill-sim --from {first} --seeds {seeds} --clusters {clusters} --mirrors {mirrors}")?;

    let from = |count: u64| asked.from..asked.from.saturating_add(count);
    let known = seeds::REGRESSIONS.iter().map(|(seed, _)| *seed);
    let alone = known.chain(from(asked.seeds)).map(SimRun::alone);
    let mut stories: Vec<SimRun> = alone.chain(from(asked.clusters).map(SimRun::cluster)).collect();
    stories.extend(from(asked.mirrors).map(SimRun::mirrored));
    let (failures, tally) = play_all(&stories);
    for (story, what) in &failures {
        tell(out, *story, what)?;
    }
    writeln!(out, "{tally}")?;
    let mut failed = failures.len() as u64;
    let passed = stories.len() as u64 - failed;
    match clusters.min(mirrors) / LONG_RUN_CLUSTERS {
        0 => {}
        1..10 => failed += report_missing(out, &tally, &RARE)?,
        10.. => failed += report_missing(out, &tally, &[])?,
    }
    writeln!(out, "{passed} passed, {failed} failed")?;
    Ok(failed)
}

/// Names each kind of event that never happened, and returns their number. Its rules have checked nothing.
fn report_missing(out: &mut impl std::io::Write, tally: &Tally, except: &[&str]) -> std::io::Result<u64> {
    let mut missing = tally.missing();
    missing.retain(|name| !except.contains(&name.as_str()));
    for name in &missing {
        writeln!(out, "coverage failed: this run had 0 {name}")?;
    }
    Ok(missing.len() as u64)
}

/// Plays a failed story again, for the end of its log.
fn tell(out: &mut impl std::io::Write, story: SimRun, what: &String) -> std::io::Result<()> {
    let mut world = story.begin(Log::last());
    let again = world.play();
    writeln!(out, "{story} failed: {what}")?;
    if again.as_ref().err() != Some(what) {
        writeln!(out, "  played again: {again:?}")?;
    }
    for line in world.log.lines() {
        writeln!(out, "  {line}")?;
    }
    writeln!(out, "  again, with all of its log: cargo xtask sim --{story}")
}

/// Plays on all cores; the failures, by seed, and what was played.
fn play_all(stories: &[SimRun]) -> (Vec<(SimRun, String)>, Tally) {
    let next = AtomicU64::new(0);
    let (tell, told) = mpsc::channel();
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    std::thread::scope(|scope| {
        for _ in 0..cores {
            let tell = tell.clone();
            scope.spawn(|| {
                let tell = tell;
                while let Some(story) = take(stories, &next) {
                    let mut world = story.begin(Log::off());
                    let result = world.play();
                    let _ = tell.send((story, result, world.tally));
                }
            });
        }
    });
    drop(tell);
    let (mut failures, mut tally) = (vec![], Tally::default());
    for (story, result, played) in told {
        tally += played;
        failures.extend(result.err().map(|what| (story, what)));
    }
    failures.sort();
    failures.dedup();
    (failures, tally)
}

fn take(stories: &[SimRun], next: &AtomicU64) -> Option<SimRun> {
    let index = usize::try_from(next.fetch_add(1, Ordering::Relaxed)).ok()?;
    stories.get(index).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::data::SkippedStep;
    use crate::world::mirrors::operations::Operation;

    fn printed(print: impl Fn(&mut Vec<u8>) -> std::io::Result<()>) -> String {
        let mut out = vec![];
        print(&mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    fn story(seed: u64) -> String {
        printed(|out| one(out, SimRun::alone(seed)).map(|_| ()))
    }

    /// Seeds in whose stories much happens.
    fn lively() -> impl Iterator<Item = u64> {
        (0..).filter(|seed| story(*seed).lines().count() > 300)
    }

    #[test]
    fn a_seed_tells_the_same_story_each_time_and_another_one_another() {
        let seeds: Vec<u64> = lively().take(3).collect();
        let stories: Vec<String> = seeds.iter().map(|seed| story(*seed)).collect();
        for (seed, first) in seeds.iter().zip(&stories) {
            assert!(first.ends_with("1 passed, 0 failed\n"), "{first}");
            assert!(*first == story(*seed), "seed {seed} told two stories");
        }
        assert!(stories[0] != stories[1] && stories[1] != stories[2]);
    }

    #[test]
    fn a_failure_names_its_seed_and_shows_the_end_of_its_log() {
        let seed = lively().next().unwrap();
        let told = printed(|out| tell(out, SimRun::alone(seed), &"made up".to_owned()));
        let begin = format!("seed {seed} failed: made up\n  played again: Ok(())\n");
        assert!(told.starts_with(&begin), "{told}");
        assert!(told.ends_with(&format!("cargo xtask sim --seed {seed}\n")), "{told}");
        let last = |text: &str, behind: usize| {
            let lines = text.lines().rev().skip(behind).take(80).map(|line| line.trim().to_owned());
            lines.collect::<Vec<_>>()
        };
        assert_eq!(last(&told, 1), last(&story(seed), 2));
    }

    #[test]
    fn skipped_step_of_a_volume_is_caught() {
        for (step, complaint) in [
            (SkippedStep::LastPass, "P14"),
            (SkippedStep::Detach, "P7"),
            (SkippedStep::KeepReplaced, "P14"),
            (SkippedStep::Journal, "P14: the standby copy"),
            (SkippedStep::Pause, "P15"),
            (SkippedStep::DataCheck, "P14"),
        ] {
            let failure = (1..200).step_by(2).find_map(|seed| {
                let mut world = SimRun::cluster(seed).begin(Log::off());
                world.volumes.skipped = Some(step);
                world.play_until(|world| !world.wild).err().filter(|it| it.starts_with(complaint))
            });
            assert!(failure.is_some(), "{step:?} isn't caught");
        }
    }

    /// A cluster at the level before keeps the earlier rules, which give the second copy up.
    #[test]
    fn operation_that_leaves_the_sync_is_caught() {
        for operation in [
            Operation::AddVolume,
            Operation::Grow,
            Operation::Resize,
            Operation::Drain,
            Operation::MoveAway,
            Operation::Restore,
        ] {
            let failure = (0..40).find_map(|seed| {
                let mut world = SimRun::mirrored(seed).begin(Log::off());
                world.level = mill_fsm::level::MIRROR_CHANGES - 1;
                let operator = world.operator.as_mut().unwrap();
                operator.rounds = [operation].into();
                operator.fault_percent = 0;
                world.play().err().filter(|it| it.starts_with("P20"))
            });
            assert!(failure.is_some(), "{operation:?} isn't caught");
        }
    }

    #[test]
    fn kind_of_event_that_never_happened_is_a_failure() {
        let (_, tally) = play_all(&(0..12).map(SimRun::alone).collect::<Vec<_>>());

        let report =
            printed(|out| report_missing(out, &tally, &["leases expired"]).map(|failed| assert!(failed > 0)));

        for name in ["machines cut off", "times Reboot"] {
            assert!(report.contains(&format!("coverage failed: this run had 0 {name}\n")), "{report}");
        }
        for name in ["deploys", "containers run", "power losses", "leases expired"] {
            assert!(!report.contains(&format!(" 0 {name}\n")), "{report}");
        }
    }
}
