//! Implements the `mill exec` and `mill debug` commands.

pub(crate) mod pump;
pub(crate) mod task_input;
pub(crate) mod terminal;

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use clap::Args;
use mill_api::Api;
use mill_api::client::{ClientError, Exec, ExecEvent};
use mill_api::exec::{ExecAsk, ExecTold};
use mill_local::signal::{Signal, SignalKind, signal};
use mill_model::AllocId;
use mill_model::limits::{EXEC_CHUNK_BYTES, EXEC_WINDOW_BYTES};

use self::pump::{Input, Output};
use crate::error::CliError;
use crate::exit::Exit;

/// Options for the command that is run.
#[derive(Debug, Clone, Args)]
pub(crate) struct ExecOptions {
    /// Allocate a TTY even when not run from a terminal
    #[arg(short, long, conflicts_with = "no_tty")]
    pub(crate) tty: bool,

    /// Don't allocate a TTY
    #[arg(short = 'T', long, alias = "no-TTY")]
    no_tty: bool,

    /// Forward stdin (the default)
    #[arg(short, long, conflicts_with = "no_input")]
    interactive: bool,

    /// Don't forward stdin
    #[arg(short = 'n', long)]
    pub(crate) no_input: bool,

    /// User to run as: `user` or `user:group`, by name or ID
    #[arg(short, long, value_name = "USER")]
    user: Option<String>,

    /// Set an environment variable. Without a value, pass on this shell's
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    pub(crate) env: Vec<String>,

    /// Working directory inside the container
    #[arg(short, long, value_name = "PATH")]
    workdir: Option<String>,
}

/// Reads `NAME=VALUE`, or takes the value of a bare `NAME` from this process. An unset one is left out.
pub(crate) fn variables(written: &[String]) -> BTreeMap<String, String> {
    let variable = |text: &String| match text.split_once('=') {
        Some((name, value)) => Some((name.to_owned(), value.to_owned())),
        None => Some((text.clone(), std::env::var(text).ok()?)),
    };
    written.iter().filter_map(variable).collect()
}

pub(crate) async fn run_in(
    api: &Api,
    name: &str,
    command: &[String],
    options: &ExecOptions,
) -> Result<(), CliError> {
    let terminal = (!options.no_tty && (options.tty || terminal::is_one())).then(terminal::size);
    let (command, env) = (command.to_vec(), variables(&options.env));
    let (user, workdir) = (options.user.clone(), options.workdir.clone());
    let begin = match user.is_none() && workdir.is_none() && env.is_empty() {
        true => ExecAsk::Begin { command, terminal },
        false => ExecAsk::BeginWith { command, terminal, user, env, workdir },
    };
    // Before anything runs: what is told meanwhile isn't lost.
    let signals = Signals::hook()?;
    let mut exec = api.exec(name).await?;
    exec.ask(&begin).await?;
    began(&mut exec).await?;
    follow(Following::new(exec, options.no_input, terminal.is_some()), signals).await
}

/// Starts a command, and leaves it running.
pub(crate) async fn start_in(
    api: &Api,
    name: &str,
    command: &[String],
    options: &ExecOptions,
) -> Result<(), CliError> {
    let ExecOptions { user, workdir, env, .. } = options.clone();
    let mut exec = api.exec(name).await?;
    exec.ask(&ExecAsk::BeginWith {
        command: command.to_vec(),
        terminal: None,
        user,
        env: variables(&env),
        workdir,
    })
    .await?;
    began(&mut exec).await?;
    exec.ask(&ExecAsk::CloseInput).await?;
    exec.ask(&ExecAsk::Detach).await?;
    loop {
        match exec.next().await? {
            ExecEvent::Told(ExecTold::Ended { .. }) => return Ok(()),
            ExecEvent::Told(ExecTold::Failed { error, code }) => return Err(failed(error, code)),
            _ => {}
        }
    }
}

/// Waits for the server's first message, which names the alloc.
pub(crate) async fn began(exec: &mut Exec) -> Result<AllocId, CliError> {
    match exec.next().await? {
        ExecEvent::Told(ExecTold::Began { alloc }) => Ok(alloc),
        ExecEvent::Told(ExecTold::Failed { error, code }) => Err(failed(error, code)),
        ExecEvent::Told(_) | ExecEvent::Output(_) | ExecEvent::Errors(_) => Err(misunderstood()),
    }
}

pub(crate) async fn follow(following: Following, signals: Signals) -> Result<(), CliError> {
    // From here on every way out goes through its end, which puts the terminal back.
    let raw = following.has_terminal.then(terminal::enter_raw_mode);
    let code = following.follow(signals).await;
    drop(raw);
    match code? {
        0 => Ok(()),
        code => Err(CliError::new(Exit::Program(code), "")),
    }
}

pub(crate) fn failed(error: mill_api::ApiError, code: Option<u8>) -> CliError {
    let error = CliError::from(ClientError::Refused(Box::new(error)));
    match code {
        Some(code) => CliError { exit: Exit::Program(code), ..error },
        None => error,
    }
}

fn misunderstood() -> CliError {
    CliError::new(Exit::Failed, "unexpected response to the exec request")
        .because("the cluster runs another version of Mill")
        .hint("compare `mill --version` on this machine and on the nodes")
}

/// Signals that this process may receive while the program runs.
pub(crate) struct Signals {
    resized: Signal,
    interrupt: Signal,
    quit: Signal,
    terminate: Signal,
    hangup: Signal,
}

enum ExecSignal {
    Resized,
    /// For the program to hear.
    PassOn(&'static str),
    /// To end, with this code.
    End(u8),
}

impl Signals {
    pub(crate) fn hook() -> Result<Self, CliError> {
        let hook = |kind| {
            signal(kind).map_err(|error| {
                CliError::new(Exit::Failed, "failed to install signal handlers").source(&error)
            })
        };
        Ok(Self {
            resized: hook(SignalKind::window_change())?,
            interrupt: hook(SignalKind::interrupt())?,
            quit: hook(SignalKind::quit())?,
            terminate: hook(SignalKind::terminate())?,
            hangup: hook(SignalKind::hangup())?,
        })
    }

    /// The next one. A terminal in raw mode makes none of its keys: there Ctrl-C is a byte like others.
    async fn told(&mut self) -> ExecSignal {
        tokio::select! {
            _ = self.resized.recv() => ExecSignal::Resized,
            _ = self.interrupt.recv() => ExecSignal::PassOn("SIGINT"),
            _ = self.quit.recv() => ExecSignal::PassOn("SIGQUIT"),
            _ = self.terminate.recv() => ExecSignal::End(143),
            _ = self.hangup.recv() => ExecSignal::End(129),
        }
    }
}

/// A program, and the streams that are passed on.
pub(crate) struct Following {
    exec: Exec,
    input: Option<Input>,
    output: Output,
    has_terminal: bool,
    /// Input that is on its way.
    on_way: usize,
    /// Output that isn't written yet.
    unwritten: usize,
    /// Output that was written, and the server doesn't know of yet.
    read: usize,
}

impl Following {
    pub(crate) fn new(exec: Exec, no_input: bool, has_terminal: bool) -> Self {
        let input = if no_input { Input::none() } else { Input::begin() };
        Self {
            exec,
            input: Some(input),
            output: Output::begin(),
            has_terminal,
            on_way: 0,
            unwritten: 0,
            read: 0,
        }
    }

    /// Until the program has ended: its exit code. An end that this process is told of is the program's too.
    async fn follow(mut self, mut signals: Signals) -> Result<u8, CliError> {
        let mut ended = None;
        loop {
            if let Some(code) = ended.filter(|_| self.unwritten == 0) {
                return Ok(code);
            }
            let has_room = self.on_way + EXEC_CHUNK_BYTES <= EXEC_WINDOW_BYTES;
            tokio::select! {
                heard = self.exec.next(), if ended.is_none() => ended = self.hear(heard?)?,
                chunk = next(&mut self.input), if self.input.is_some() && has_room => self.pass_on(chunk).await?,
                written = self.output.written() => match written {
                    Ok(count) => self.wrote(count).await?,
                    // Same exit code as a shell reports for a program that writes to a pipe without a reader.
                    Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(141),
                    Err(error) => return Err(error.into()),
                },
                told = signals.told() => match told {
                    ExecSignal::Resized if self.has_terminal => self.exec.ask(&ExecAsk::Resize(terminal::size())).await?,
                    ExecSignal::Resized => {}
                    ExecSignal::PassOn(name) => self.exec.ask(&ExecAsk::Signal { name: name.to_owned() }).await?,
                    ExecSignal::End(code) => return Ok(code),
                },
            }
        }
    }

    /// Answers the exit code if that is what was heard.
    fn hear(&mut self, heard: ExecEvent) -> Result<Option<u8>, CliError> {
        match heard {
            ExecEvent::Output(bytes) => self.write(bytes, false),
            ExecEvent::Errors(bytes) => self.write(bytes, true),
            ExecEvent::Told(ExecTold::Read { bytes }) => self.on_way = self.on_way.saturating_sub(bytes),
            ExecEvent::Told(ExecTold::Ended { code }) => return Ok(Some(code)),
            ExecEvent::Told(ExecTold::Failed { error, code }) => return Err(failed(error, code)),
            ExecEvent::Told(ExecTold::Began { .. }) => {}
        }
        Ok(None)
    }

    /// Sends what was read, or says that there is no more.
    async fn pass_on(&mut self, chunk: Option<Bytes>) -> Result<(), CliError> {
        match chunk {
            Some(chunk) => {
                self.on_way += chunk.len();
                self.exec.input(&chunk).await;
            }
            None => {
                self.input = None;
                self.exec.ask(&ExecAsk::CloseInput).await?;
            }
        }
        Ok(())
    }

    fn write(&mut self, bytes: Bytes, is_error: bool) {
        self.unwritten += bytes.len();
        self.output.write(bytes, is_error);
    }

    /// Says what was read here, once it matters.
    async fn wrote(&mut self, count: usize) -> Result<(), CliError> {
        self.unwritten -= count;
        self.read += count;
        if self.read >= EXEC_WINDOW_BYTES / 4 {
            let bytes = std::mem::take(&mut self.read);
            self.exec.ask(&ExecAsk::Read { bytes }).await?;
        }
        Ok(())
    }
}

async fn next(input: &mut Option<Input>) -> Option<Bytes> {
    input.as_mut()?.next().await
}

#[cfg(test)]
mod tests {
    use super::*;

    use mill_api::{ApiError, Code};

    #[test]
    fn a_program_that_is_missing_ends_as_in_a_shell_and_says_why() {
        let error =
            failed(ApiError::new(Code::NotFound, "nothing could be run").because("no `nope`"), Some(127));
        assert_eq!((error.exit.code(), error.is_silent()), (127, false));
        let error = failed(ApiError::new(Code::Unavailable, "it stops"), None);
        assert_eq!(error.exit, Exit::Unreachable);
    }
}
