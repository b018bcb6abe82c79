//! Mill as its users have it: the command line.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::failed::expect;
use super::hosts::Inside;
use super::json::Fields as _;
use super::{Context as _, Failed, Running};

/// The binary, and the home in which it keeps its contexts.
#[derive(Debug, Clone)]
pub struct Mill {
    binary: PathBuf,
    home: PathBuf,
    env: Vec<(String, String)>,
    inside: Inside,
}

/// A finished command.
#[derive(Debug)]
pub struct FinishedCommand {
    /// Its exit code; 255 when a signal ended it.
    pub code: i32,
    pub out: String,
    pub err: String,
    pub took: Duration,
}

impl FinishedCommand {
    fn of(output: &Output, begun: Instant) -> Self {
        Self {
            code: output.status.code().unwrap_or(255),
            out: String::from_utf8_lossy(&output.stdout).into_owned(),
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
            took: begun.elapsed(),
        }
    }

    fn succeeded(self, args: &[&str]) -> Result<Self, Failed> {
        match self.code {
            0 => Ok(self),
            code => {
                Err(Failed::because(format!("`mill {}` ended with {code}:\n{}", args.join(" "), self.all())))
            }
        }
    }

    pub fn all(&self) -> String {
        format!("{}{}", self.out, self.err)
    }
}

impl Mill {
    /// The binary at `binary`.
    pub fn new(binary: &Path, home: &Path) -> Self {
        Self { binary: binary.to_owned(), home: home.to_owned(), env: vec![], inside: Inside::default() }
    }

    /// Returns the same binary for another user, who has no data yet.
    ///
    /// # Errors
    /// The home directory can't be created.
    pub fn of_another(&self, home: &Path) -> Result<Self, Failed> {
        std::fs::create_dir_all(home).or_fail("another home")?;
        Ok(Self::new(&self.binary, home))
    }

    /// The same with a variable in its environment.
    #[must_use]
    pub fn with_env(mut self, name: &str, value: &str) -> Self {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    /// The same with another program.
    #[must_use]
    pub fn with_binary(self, binary: &Path) -> Self {
        Self { binary: binary.to_owned(), ..self }
    }

    /// The same on another machine.
    #[must_use]
    pub fn on(self, inside: &Inside) -> Self {
        Self { inside: inside.clone(), ..self }
    }

    /// Returns the directory in which the client keeps its contexts.
    pub fn home(&self) -> &Path {
        &self.home
    }

    pub fn binary(&self) -> &Path {
        &self.binary
    }

    /// A command of it, not started yet: nothing to read, no colours, a home of its own.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = self.inside.within(&self.home).command(&self.binary);
        command.args(args).stdin(Stdio::null()).env("HOME", &self.home).env("NO_COLOR", "1");
        command.env_remove("XDG_CONFIG_HOME").current_dir(&self.home);
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Runs a command to its end, whatever its code.
    ///
    /// # Errors
    /// It can't be started.
    pub fn run(&self, args: &[&str]) -> Result<FinishedCommand, Failed> {
        let begun = Instant::now();
        let output = self.command(args).output().or_fail("can't run mill")?;
        Ok(FinishedCommand::of(&output, begun))
    }

    /// Runs a command that must succeed.
    ///
    /// # Errors
    /// It doesn't: says its outputs.
    pub fn ok(&self, args: &[&str]) -> Result<FinishedCommand, Failed> {
        self.run(args)?.succeeded(args)
    }

    /// Runs a command that must succeed, with something on its standard input, which no file and no command line holds.
    ///
    /// # Errors
    /// It doesn't: says its outputs.
    pub fn feed(&self, args: &[&str], input: &str) -> Result<FinishedCommand, Failed> {
        let begun = Instant::now();
        let piped = |command: &mut Command| {
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()
        };
        let mut child = piped(&mut self.command(args)).or_fail("can't run mill")?;
        let mut stdin = child.stdin.take().or_fail("its standard input")?;
        stdin.write_all(input.as_bytes()).or_fail("writing to its standard input")?;
        drop(stdin);
        let output = child.wait_with_output().or_fail("waiting for mill")?;
        FinishedCommand::of(&output, begun).succeeded(args)
    }

    /// Runs a command with `--json` that must succeed; answers its document.
    ///
    /// # Errors
    /// It fails, or what it prints is no JSON.
    pub fn json(&self, args: &[&str]) -> Result<Value, Failed> {
        let ran = self.ok(&[args, &["--json"]].concat())?;
        serde_json::from_str(&ran.out).or_fail(format_args!("`mill {} --json`: {}", args.join(" "), ran.out))
    }

    /// Checks that `mill status` has no warning but those about the machine itself: a scenario has no influence on its
    /// disk, its memory or its updates.
    ///
    /// # Errors
    /// It has another one.
    pub fn warns_of_nothing(&self) -> Result<(), Failed> {
        let status = self.json(&["status"])?;
        let of_machine = ["a node's disk is ", "a node is running out of ", "a node needs a reboot"];
        let is_of_machine =
            |warning: &Value| of_machine.iter().any(|text| warning.to_string().contains(text));
        let ill = status.list("/warnings")?.iter().find(|warning| !is_of_machine(warning));
        expect(ill.is_none(), "`mill status` warns of nothing", ill)
    }

    /// Runs a streaming command with `--json` that must succeed; answers one document per line.
    ///
    /// # Errors
    /// It fails, or a line is no JSON.
    pub fn json_lines(&self, args: &[&str]) -> Result<Vec<Value>, Failed> {
        let ran = self.ok(&[args, &["--json"]].concat())?;
        let lines = ran.out.lines().filter(|line| !line.is_empty());
        lines.map(|line| serde_json::from_str(line).or_fail(format_args!("no JSON: {line}"))).collect()
    }

    /// Starts a command that is looked at while it runs.
    ///
    /// # Errors
    /// It can't be started.
    pub fn begin(&self, args: &[&str]) -> Result<Running, Failed> {
        Running::start(self.command(args))
    }

    /// Starts a command and leaves it running; its outputs are dropped.
    ///
    /// # Errors
    /// It can't be started.
    pub fn start(&self, args: &[&str]) -> Result<Child, Failed> {
        self.command(args).stdout(Stdio::null()).stderr(Stdio::null()).spawn().or_fail("can't run mill")
    }
}
