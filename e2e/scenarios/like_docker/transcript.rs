//! Runs the commands of a transcript, and compares their output with it.
//!
//! `$ COMMAND` runs once, and `~ COMMAND` is repeated until its output matches. The lines that follow are its stdout, and then
//! `[exit N]` unless it exits with 0. Empty lines and lines that begin with `#` are comments.

use std::process::{Command, Stdio};
use std::time::Duration;

use crate::harness::{Context as _, Failed, PollResult, until};

/// Longest wait for the output of a repeated command. It covers a restart after the longest backoff.
const MATCHES_WITHIN: Duration = Duration::from_secs(90);

struct Step<'a> {
    command: &'a str,
    is_repeated: bool,
    expected: Vec<&'a str>,
}

/// Runs all steps, and fails with each one whose output differs. `shell` makes the process for a command line.
pub(super) fn check(transcript: &str, shell: impl Fn(&str) -> Command) -> Result<(), Failed> {
    let mut differences = vec![];
    for step in steps(transcript) {
        let run = || step.run(shell(step.command));
        let result = match step.is_repeated && differences.is_empty() {
            true => until("the output matches", MATCHES_WITHIN, || {
                Ok(run()?.map_or(PollResult::Yes(()), PollResult::No))
            }),
            false => run()?.map_or(Ok(()), |seen| Err(Failed::because(seen))),
        };
        if let Err(seen) = result {
            differences.push(format!(
                "$ {}\nexpected:\n{}\nseen:\n{seen}",
                step.command,
                step.expected.join("\n")
            ));
        }
    }
    if differences.is_empty() { Ok(()) } else { Err(Failed::because(differences.join("\n\n"))) }
}

fn steps(transcript: &str) -> Vec<Step<'_>> {
    let mut steps: Vec<Step<'_>> = vec![];
    for line in transcript.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match (line.strip_prefix("$ ").or(line.strip_prefix("~ ")), steps.last_mut()) {
            (Some(command), _) => {
                steps.push(Step { command, is_repeated: line.starts_with('~'), expected: vec![] });
            }
            (None, step) => step.into_iter().for_each(|step| step.expected.push(line)),
        }
    }
    steps
}

impl Step<'_> {
    /// Returns the command's stdout and stderr if they aren't as expected.
    fn run(&self, mut shell: Command) -> Result<Option<String>, Failed> {
        let output = shell.stdin(Stdio::null()).output().or_fail("can't run sh")?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        let exit =
            (!output.status.success()).then(|| format!("[exit {}]", output.status.code().unwrap_or(-1)));
        let seen: Vec<&str> = stdout
            .lines()
            .map(str::trim_end)
            .filter(|line| !line.is_empty())
            .chain(exit.as_deref())
            .collect();
        Ok((seen != self.expected)
            .then(|| format!("{}\nstderr:\n{}", seen.join("\n"), String::from_utf8_lossy(&output.stderr))))
    }
}
