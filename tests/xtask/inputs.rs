//! Skips a slow check that has passed on this machine with the same inputs.
//!
//! The inputs of a check are the folders of the crates that it compiles, the workspace's settings, this program and the
//! compiler. Git has a hash of each of these folders, so nothing is read twice. A check with uncommitted inputs always runs.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use crate::shell::{CommandError, PathContext as _, Shell, say};
use crate::tally::Outcome;
use crate::workspace::Workspace;

/// Paths that can change the result of any check.
const SETTINGS: [&str; 6] =
    [".cargo", ".clippy.toml", ".deny.toml", "Cargo.lock", "Cargo.toml", "tests/xtask"];

/// A check whose result depends only on one package and its dependencies.
#[derive(Debug)]
pub(crate) struct Check<'a> {
    /// The name of its record in `target/passed`.
    pub(crate) name: &'a str,
    pub(crate) package: &'a str,
    /// The targets for which it builds the package. If there is none, it builds for this machine.
    pub(crate) targets: &'a [&'a str],
}

impl Check<'_> {
    /// Runs the check unless it has passed with the present inputs. A skipped check doesn't count as passed.
    pub(crate) fn run_if_changed(
        &self,
        workspace: &Workspace,
        run: impl FnOnce() -> Result<Outcome, CommandError>,
    ) -> Result<Outcome, CommandError> {
        let record = workspace.target.join("passed").join(self.name);
        run_unless_recorded(&record, self.inputs(workspace)?.as_deref(), run)
    }

    /// Describes the inputs. Returns `None` if Git doesn't have them as they are.
    fn inputs(&self, workspace: &Workspace) -> Result<Option<String>, CommandError> {
        if workspace.commit("%h").is_none() {
            return Ok(None);
        }

        let mut tree = workspace.cargo().args(["tree", "--locked", "--package", self.package]);
        for target in self.targets {
            tree = tree.args(["--target", target]);
        }
        let packages = tree.args(["--edges", "no-dev", "--prefix", "none", "--format", "{p}"]).read()?;
        let mut paths = folders_in(&workspace.top, &packages);
        paths.extend(SETTINGS);

        let edits = workspace.git().args(["status", "--porcelain", "--"]).args(&paths).read()?;
        if !edits.trim().is_empty() {
            return Ok(None);
        }
        let hashes = workspace.git().args(["ls-tree", "HEAD", "--"]).args(&paths).read()?;
        let compiler = Shell::new("rustc").args(["--version"]).within(&workspace.top).read()?;
        Ok(Some(format!("{compiler}{hashes}")))
    }
}

fn run_unless_recorded(
    record: &Path,
    inputs: Option<&str>,
    run: impl FnOnce() -> Result<Outcome, CommandError>,
) -> Result<Outcome, CommandError> {
    let Some(inputs) = inputs else { return run() };
    if fs::read_to_string(record).is_ok_and(|passed| passed == inputs) {
        say(&format!(
            "skipped: it has passed with these crates. To run it again, remove {}",
            record.display()
        ));
        return Ok(Outcome::all_of(0));
    }

    let outcome = run()?;
    if outcome.is_success() {
        record.parent().map_or(Ok(()), fs::create_dir_all).about(record)?;
        fs::write(record, inputs).about(record)?;
    }
    Ok(outcome)
}

/// Finds the workspace's crates in the output of `cargo tree`, where their lines read `NAME VERSION (DIRECTORY)`.
fn folders_in<'a>(top: &Path, packages: &'a str) -> BTreeSet<&'a str> {
    let prefix = format!(" ({}/", top.display());
    packages.lines().filter_map(|line| Some(line.split_once(&prefix)?.1.split_once(')')?.0)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_crates_of_the_workspace_are_inputs() {
        let packages = "mill-sim v0.5.0 (/src/mill (2)/tests/sim)\nserde v1.0.0\nserde_derive v1.0.0 (proc-macro)\n\
                        mill-model v0.5.0 (/src/mill (2)/src/model) (*)\n";
        assert_eq!(folders_in(Path::new("/src/mill (2)"), packages), ["src/model", "tests/sim"].into());
    }

    #[test]
    fn check_is_skipped_only_after_it_has_passed_with_the_same_inputs() {
        let directory = std::env::temp_dir().join(format!("mill-inputs-{}", std::process::id()));
        let runs = |inputs, result: Result<Outcome, CommandError>| {
            let mut has_run = false;
            let _ = run_unless_recorded(&directory.join("check"), inputs, || {
                has_run = true;
                result
            });
            has_run
        };

        let ran = [
            runs(Some("a"), Err(CommandError::Lost)),
            runs(Some("a"), Ok(Outcome::trouble(&CommandError::Lost))),
            runs(Some("a"), Ok(Outcome::passed())),
            runs(Some("a"), Ok(Outcome::passed())),
            runs(None, Ok(Outcome::passed())),
            runs(Some("b"), Ok(Outcome::passed())),
        ];
        fs::remove_dir_all(&directory).unwrap();
        assert_eq!(ran, [true, true, true, false, true, true]);
    }
}
