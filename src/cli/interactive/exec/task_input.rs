//! Passes this process's standard input to a task.
//!
//! The task outlives the connection, so a lost connection is opened again. That is only safe if the node has confirmed all input.

use std::convert::Infallible;
use std::io::IsTerminal as _;
use std::time::Duration;

use bytes::Bytes;
use mill_api::Api;
use mill_api::client::ExecEvent;
use mill_api::exec::{ExecAsk, ExecTold};
use mill_api::tasks::{SpawnRequest, Task, TaskState};
use mill_local::signal::{SignalKind, signal};
use mill_local::terminal::stdin_is_null;
use mill_model::limits::{EXEC_CHUNK_BYTES, EXEC_WINDOW_BYTES};
use mill_model::{AllocId, Timings};
use tokio::time::{Instant, sleep};

use super::pump::Input;
use super::{began, failed, terminal};
use crate::error::CliError;
use crate::exit::Exit;

/// Interval for trying to connect. It is short because the program waits for its input.
const CONNECT_EVERY: Duration = Duration::from_millis(100);

/// The standard input of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InputMode {
    Closed,
    Pipe,
    Terminal,
}

impl InputMode {
    /// Input is passed without a flag, unless it is a terminal or `/dev/null`.
    pub(crate) fn detect() -> Self {
        if std::io::stdin().is_terminal() || stdin_is_null() { Self::Closed } else { Self::Pipe }
    }

    pub(crate) fn apply(self, request: SpawnRequest) -> SpawnRequest {
        SpawnRequest { stdin: self != Self::Closed, tty: self == Self::Terminal, ..request }
    }
}

/// Passes input on until the future is dropped. Returns only if the task doesn't get all of it.
pub(crate) async fn forward(api: &Api, task: &Task, mode: InputMode) -> Result<Infallible, CliError> {
    if mode != InputMode::Closed {
        let mut input = Input::begin();
        // A pipe that stays silent needs no connection.
        let first = if mode == InputMode::Pipe { input.next().await } else { None };
        if task.stdin {
            let mut sender =
                InputSender { api, id: &task.id, mode, input, first, unconfirmed: 0, failing_since: None };
            sender.run().await?;
        } else if first.is_some() || mode == InputMode::Terminal {
            return Err(CliError::new(Exit::Failed, format!("{} got no input", task.id))
                .because("a node runs a version of Mill that can't pass input to tasks")
                .hint(
                    "upgrade all nodes, or use `mill exec`; add `< /dev/null` if the task needs no input",
                ));
        }
    }
    std::future::pending().await
}

struct InputSender<'a> {
    api: &'a Api,
    id: &'a AllocId,
    mode: InputMode,
    input: Input,
    /// Input that was read before the first connection.
    first: Option<Bytes>,
    /// Bytes that were sent, and that the node hasn't confirmed.
    unconfirmed: usize,
    failing_since: Option<Instant>,
}

impl InputSender<'_> {
    async fn run(&mut self) -> Result<(), CliError> {
        loop {
            let attempt = match self.api.task(self.id.as_str()).await.map(|task| task.state) {
                Ok(TaskState::Waiting) => {
                    self.failing_since = None;
                    sleep(CONNECT_EVERY).await;
                    continue;
                }
                Ok(TaskState::Running) => self.send().await,
                Ok(_) => Ok(()),
                Err(error) => Err(error.into()),
            };
            let Err(cause) = attempt else { return Ok(()) };
            let failing_for = self.failing_since.get_or_insert_with(Instant::now).elapsed();
            if self.unconfirmed > 0 || failing_for >= Timings::default().api_reconnect_for {
                return Err(CliError::new(Exit::Failed, format!("{} didn't get all of its input", self.id))
                    .because(cause.message)
                    .hint(format!("`mill logs {}` shows how far it got; then run it again", self.id)));
            }
            sleep(CONNECT_EVERY).await;
        }
    }

    /// Sends over one connection, until the node has closed the input or the task has ended.
    async fn send(&mut self) -> Result<(), CliError> {
        let mut resized = signal(SignalKind::window_change())?;
        let mut exec = self.api.task_input(self.id.as_str()).await?;
        began(&mut exec).await?;
        self.failing_since = None;
        let has_terminal = self.mode == InputMode::Terminal;
        let _raw = has_terminal.then(terminal::enter_raw_mode);
        if has_terminal {
            exec.ask(&ExecAsk::Resize(terminal::size())).await?;
        }
        let mut is_open = true;
        loop {
            let has_room = self.unconfirmed + EXEC_CHUNK_BYTES <= EXEC_WINDOW_BYTES;
            tokio::select! {
                event = exec.next() => match event? {
                    ExecEvent::Told(ExecTold::Read { bytes }) => self.unconfirmed = self.unconfirmed.saturating_sub(bytes),
                    ExecEvent::Told(ExecTold::Ended { .. }) => return Ok(()),
                    ExecEvent::Told(ExecTold::Failed { error, .. }) => return Err(failed(error, None)),
                    _ => {}
                },
                chunk = self.next_chunk(), if is_open && has_room => match chunk {
                    Some(chunk) => {
                        self.unconfirmed += chunk.len();
                        exec.input(&chunk).await;
                    }
                    None => {
                        is_open = false;
                        exec.ask(&ExecAsk::CloseInput).await?;
                    }
                },
                _ = resized.recv(), if has_terminal => exec.ask(&ExecAsk::Resize(terminal::size())).await?,
            }
        }
    }

    async fn next_chunk(&mut self) -> Option<Bytes> {
        match self.first.take() {
            None => self.input.next().await,
            first => first,
        }
    }
}
