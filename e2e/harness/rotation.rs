//! Chooses the scenarios that a run adds to the core set.
//!
//! Those that failed last time come first, then those whose code has changed since they passed, then those that passed longest
//! ago. So a new commit can't turn a red run green.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use super::runner::Tally;
use super::{Context as _, Failed};
use crate::scenarios::{AREAS, FURTHER, NFS, Scenario};

/// Scenarios that one run adds. They take about three minutes on two cores.
const CHOSEN: usize = 10;

/// Of those, the most that changes select. The others stay for the oldest, so that each gets its turn.
const FOR_CHANGES_MAX: usize = 7;

/// Age of the oldest commit that counts as a change. A new machine has no results, and would find everything changed.
const CHANGES_SINCE: &str = "1.day";

const DAY_SECONDS: u64 = 86_400;

/// The time at which each scenario last passed on this machine, in seconds. `None` if it has failed since.
pub struct Results {
    file: PathBuf,
    passed_at: BTreeMap<String, Option<u64>>,
}

impl Results {
    /// Reads them from the scenarios' folder.
    ///
    /// # Errors
    /// The file exists, and can't be read.
    pub fn read(folder: &Path) -> Result<Self, Failed> {
        let file = folder.join("results.json");
        let passed_at = match fs::read(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
            read => serde_json::from_slice(&read.or_fail(file.display())?).or_fail(file.display())?,
        };
        Ok(Self { file, passed_at })
    }

    /// Adds the results of a run. A flaky scenario counts as failed.
    ///
    /// # Errors
    /// The file can't be written.
    pub fn record(mut self, scenarios: &[&Scenario], tally: &Tally) -> Result<(), Failed> {
        for Scenario { name, .. } in scenarios {
            let has_passed = !tally.failed.contains(name) && !tally.flaky.contains(name);
            self.passed_at.insert((*name).to_owned(), has_passed.then(now));
        }
        let new = self.file.with_extension(std::process::id().to_string());
        fs::write(&new, serde_json::to_vec(&self.passed_at).or_fail("the results")?)
            .or_fail(new.display())?;
        fs::rename(&new, &self.file).or_fail(self.file.display())
    }

    /// Returns the scenarios for a run in this checkout, the longest first.
    pub fn due(&self) -> Vec<&'static Scenario> {
        self.choose(&recent_changes(), now() / DAY_SECONDS)
    }

    fn choose(&self, changes: &[(String, u64)], day: u64) -> Vec<&'static Scenario> {
        let last = |scenario: &Scenario| self.passed_at.get(scenario.name).copied();
        let passed_at = |scenario: &Scenario| last(scenario).flatten().unwrap_or(0);
        let mut by_age: Vec<&Scenario> =
            FURTHER.iter().filter(|scenario| scenario.name != NFS.name).collect();
        // Machines without results take other scenarios each day.
        let first = usize::try_from(day).unwrap_or(0) * (CHOSEN - FOR_CHANGES_MAX) % by_age.len();
        by_age.rotate_left(first);
        by_age.sort_by_key(|scenario| passed_at(scenario));

        let is_affected = |scenario: &&Scenario| {
            let areas =
                AREAS.iter().filter(|(_, scenarios)| scenarios.iter().any(|it| it.name == scenario.name));
            let mut paths = areas.flat_map(|(paths, _)| *paths);
            paths.any(|area| {
                changes.iter().any(|(path, at)| path.starts_with(area) && *at > passed_at(scenario))
            })
        };
        let mut chosen: Vec<&str> =
            by_age.iter().filter(|it| last(it) == Some(None)).map(|it| it.name).collect();
        let affected = by_age.iter().copied().filter(is_affected).take(FOR_CHANGES_MAX);
        for scenario in affected.chain(by_age.iter().copied()) {
            if chosen.len() < CHOSEN && !chosen.contains(&scenario.name) {
                chosen.push(scenario.name);
            }
        }
        FURTHER.iter().filter(|scenario| chosen.contains(&scenario.name)).collect()
    }
}

/// Returns the paths that recent commits have changed, each with the commit's time. There are none outside a Git checkout.
fn recent_changes() -> Vec<(String, u64)> {
    let log = std::process::Command::new("git")
        .args(["log", "--no-show-signature", "--name-only", "--format=%ct", "--since", CHANGES_SINCE])
        .output();
    let mut changes = vec![];
    let mut at = 0;
    for line in String::from_utf8_lossy(&log.map(|log| log.stdout).unwrap_or_default()).lines() {
        match line.parse() {
            Ok(time) => at = time,
            Err(_) => changes.push((line.to_owned(), at)),
        }
    }
    changes
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const LINEARIZABLE: &str = "linearizable_writes";

    fn results(passed_at: Option<u64>) -> Results {
        let all = FURTHER.iter().filter(|_| passed_at.is_some());
        Results { file: PathBuf::new(), passed_at: all.map(|it| (it.name.to_owned(), passed_at)).collect() }
    }

    fn names(results: &Results, changes: &[(String, u64)], day: u64) -> BTreeSet<&'static str> {
        results.choose(changes, day).into_iter().map(|scenario| scenario.name).collect()
    }

    #[test]
    fn failed_scenario_runs_again_whatever_has_changed() {
        let mut results = results(Some(10));
        results.passed_at.insert(LINEARIZABLE.to_owned(), None);
        let changes: Vec<_> = AREAS.iter().map(|(paths, _)| (paths[0].to_owned(), 20)).collect();
        assert!((0..50).all(|day| names(&results, &changes, day).contains(LINEARIZABLE)));
    }

    #[test]
    fn change_selects_its_scenarios_until_they_pass() {
        let changed_at = |at| [("src/wal/log.rs".to_owned(), at)];
        assert!(names(&results(Some(10)), &changed_at(20), 0).contains(LINEARIZABLE));
        assert!(!names(&results(Some(10)), &changed_at(5), 0).contains(LINEARIZABLE));
    }

    #[test]
    fn each_scenario_gets_its_turn() {
        let mut known = results(None);
        for run in 1..=FURTHER.len().div_ceil(CHOSEN) as u64 {
            for name in names(&known, &[], 0) {
                known.passed_at.insert(name.to_owned(), Some(run));
            }
        }
        assert_eq!(known.passed_at.len(), FURTHER.len() - 1);

        let days = 0..FURTHER.len().div_ceil(CHOSEN - FOR_CHANGES_MAX) as u64;
        let on_new_machines: BTreeSet<_> = days.flat_map(|day| names(&results(None), &[], day)).collect();
        assert_eq!(on_new_machines.len(), FURTHER.len() - 1);
    }

    #[test]
    fn areas_name_existing_paths_and_rotating_scenarios() {
        let top = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        for (paths, scenarios) in AREAS {
            assert!(paths.iter().all(|path| top.join(path).exists()), "{paths:?}");
            assert!(scenarios.iter().all(|own| FURTHER.iter().any(|it| it.name == own.name)), "{paths:?}");
        }
    }
}
