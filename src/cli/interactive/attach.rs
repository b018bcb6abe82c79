//! Follows a task until it ends. The task's output is passed on, and its exit code becomes this command's.
//!
//! The output is read from the task's log, byte by byte. So it isn't lost when the daemon restarts, and a later reader
//! gets the same. The log is bounded, so the program waits when its output is passed on more slowly than it writes.
//! Output may still be lost, for example while the connection is. That is a failure, whatever the program's own exit
//! code was, because the output may be all that the user wanted.

use std::time::Duration;

use mill_api::Api;
use mill_api::client::{ClientError, EventStream, StreamEvent};
use mill_api::logs::{LogChunk, LogQuery, LogStream};
use mill_api::tasks::{Task, TaskState};
use mill_local::signal::{Signal, SignalKind, signal};
use mill_model::{AllocId, Bytes, Timings};
use tokio::time::Instant;

use super::exec::pump::Output;
use super::exec::task_input::{self, InputMode};
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::{Ui, memory};

/// Interval for polling a task that hasn't begun yet.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Minimum interval between lines about the progress of the task's image or the reason for waiting.
const SAY_EVERY: Duration = Duration::from_secs(3);

/// Output that may wait for a slow reader before less is taken. Enough to keep a fast one busy.
const UNWRITTEN_BYTES_MAX: usize = 4 << 20;

/// Interval at which more output is taken while the reader takes none, such as a pager. The program waits meanwhile. A
/// client that took none at all would be cut ([`Timings::api_stalled_after`]).
const TAKE_EVERY: Duration = Duration::from_secs(10);

/// Exit code for Mill's own failures where a program's exit code is expected. It is docker's.
const NOT_RUN: u8 = 125;

/// An error of Mill's own, told apart from the program's.
pub(crate) fn of_mill(error: CliError) -> CliError {
    match error.exit {
        Exit::Failed | Exit::Usage | Exit::Unreachable | Exit::Refused => {
            CliError { exit: Exit::Program(NOT_RUN), ..error }
        }
        Exit::Ok | Exit::Interrupted | Exit::Program(_) => error,
    }
}

/// Follows a task to its end. The first Ctrl-C kills it, the second leaves it to itself.
pub(crate) async fn to_the_end(
    ui: &mut Ui<'_>,
    api: &Api,
    task: Task,
    input: InputMode,
) -> Result<(), CliError> {
    if input == InputMode::Pipe && !task.stdin {
        ui.say("warning: tasks get no input until all nodes are upgraded")?;
    }
    let error = tokio::select! {
        result = Box::pin(follow(ui, api, task.clone())) => return result,
        Err(error) = Box::pin(task_input::forward(api, &task, input)) => error,
        Some(()) = hangup(), if input == InputMode::Terminal => CliError::new(Exit::Interrupted, "the terminal was closed"),
    };
    // The program would wait for the rest of its input until its timeout.
    Err(match api.kill(task.id.as_str()).await {
        Ok(_) => error,
        Err(_) => error.because(format!("the task may still run: `mill kill {}` stops it", task.id)),
    })
}

async fn hangup() -> Option<()> {
    signal(SignalKind::hangup()).ok()?.recv().await
}

async fn follow(ui: &mut Ui<'_>, api: &Api, task: Task) -> Result<(), CliError> {
    let mut following = Following {
        api,
        id: task.id.clone(),
        told: TerminationSignals::hook()?,
        killed: false,
        missed: None,
        said: None,
    };
    let placed = following.placed(ui, task).await?;
    if placed.node.is_some() {
        following.output(ui, placed).await?;
    }
    let ended = following.ends(ui).await?;
    if ui.json {
        ui.line(&ended, |_, _| String::new())?;
    }
    match following.missed.filter(|_| !following.killed) {
        Some(bytes) => Err(missed(&ended, bytes)),
        None => outcome(&ended),
    }
}

/// So much of its output never came here, or an unknown amount (0).
fn missed(task: &Task, bytes: u64) -> CliError {
    let id = &task.id;
    let code = task.exit_code.map_or_else(String::new, |code| format!(" with exit code {code}"));
    let amount = if bytes > 0 { memory(Bytes(bytes)) } else { "some".to_owned() };
    CliError::new(Exit::Program(NOT_RUN), format!("{amount} of the output of {id} is missing"))
        .because("its node couldn't write it, or removed it before it was passed on")
        .because(format!("{id} {}{code}", task.state.as_str()))
        .hint("write large output to a volume or over the network, or use `mill exec`, which never drops output")
}

fn outcome(task: &Task) -> Result<(), CliError> {
    let code = task.exit_code.unwrap_or(NOT_RUN);
    let id = &task.id;
    match (task.state, code) {
        (TaskState::Succeeded, 0) => Ok(()),
        // It said itself what is wrong.
        (TaskState::Failed, code) if code < NOT_RUN => Err(CliError::new(Exit::Program(code), "")),
        (state, code) => {
            let error = CliError::new(Exit::Program(code), format!("{id} {}", state.as_str()));
            let error = task.reason.iter().fold(error, |error, reason| error.because(reason.clone()));
            let hint = task.hint.clone();
            Err(error.hint(hint.unwrap_or_else(|| {
                format!("see `mill logs {id}` for its output and `mill inspect {id}` for details")
            })))
        }
    }
}

/// Signals that ask this process to end.
struct TerminationSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl TerminationSignals {
    fn hook() -> Result<Self, CliError> {
        let hook = |kind| {
            signal(kind).map_err(|error| {
                CliError::new(Exit::Failed, "failed to install signal handlers").source(&error)
            })
        };
        Ok(Self { interrupt: hook(SignalKind::interrupt())?, terminate: hook(SignalKind::terminate())? })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

struct Following<'a> {
    api: &'a Api,
    id: AllocId,
    told: TerminationSignals,
    killed: bool,
    /// Number of bytes of the task's output that didn't arrive, as far as it is known. `None`: all arrived.
    missed: Option<u64>,
    /// The last line about what it waits for.
    said: Option<(Instant, String)>,
}

impl Following<'_> {
    /// Waits until the task has a node, or never will have one.
    async fn placed(&mut self, ui: &mut Ui<'_>, mut task: Task) -> Result<Task, CliError> {
        while task.state == TaskState::Waiting && task.node.is_none() {
            self.tell_wait(ui, &task)?;
            task = self.look(ui, LOOK_EVERY).await?;
        }
        Ok(task)
    }

    /// Says what it waits for, if that is news.
    fn tell_wait(&mut self, ui: &mut Ui<'_>, task: &Task) -> Result<(), CliError> {
        let Some(about) = waiting_line(task) else { return Ok(()) };
        let is_news = |(at, said): &(Instant, String)| *said != about && at.elapsed() >= SAY_EVERY;
        if self.said.as_ref().is_none_or(is_news) {
            ui.say(&about)?;
            self.said = Some((Instant::now(), about));
        }
        Ok(())
    }

    /// Passes on what it writes, until it has ended and all of it was passed on. Begins before its program does, so that
    /// the program waits for this reader from its first byte on.
    async fn output(&mut self, ui: &mut Ui<'_>, mut task: Task) -> Result<(), CliError> {
        let query =
            LogQuery { name: self.id.to_string(), follow: true, lossless: true, ..LogQuery::default() };
        let mut stream = self.api.output(&query, String::new()).await?;
        let (mut output, mut unwritten, mut is_over) = (Output::begin(), 0, false);
        while !is_over || unwritten > 0 {
            let waits = task.state == TaskState::Waiting;
            tokio::select! {
                heard = take(&mut stream, unwritten < UNWRITTEN_BYTES_MAX), if !is_over => match heard? {
                    StreamEvent::Item(chunk) => {
                        if chunk.head.missing {
                            let bytes = chunk.head.missing_bytes.unwrap_or_default();
                            self.missed = Some(self.missed.unwrap_or_default().saturating_add(bytes));
                        }
                        let (bytes, is_error) = written(chunk, ui.json)?;
                        unwritten += bytes.len();
                        output.write(bytes, is_error);
                    }
                    StreamEvent::Lost { .. } => ui.say("connection lost; reconnecting")?,
                    StreamEvent::Reset(reset) => {
                        self.missed.get_or_insert_default();
                        ui.say(&reset.message)?;
                    }
                    StreamEvent::End => is_over = true,
                },
                done = output.written() => unwritten -= done?,
                () = self.told.next() => self.interrupted(ui).await?,
                () = tokio::time::sleep(LOOK_EVERY), if waits => {
                    task = self.look(ui, Duration::ZERO).await?;
                    self.tell_wait(ui, &task)?;
                }
            }
        }
        Ok(())
    }

    async fn ends(&mut self, ui: &mut Ui<'_>) -> Result<Task, CliError> {
        loop {
            let task = self.look(ui, Duration::ZERO).await?;
            if task.state.is_over() {
                return Ok(task);
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Returns the task after a pause. Waits for a daemon that restarts.
    async fn look(&mut self, ui: &mut Ui<'_>, pause: Duration) -> Result<Task, CliError> {
        let until = Instant::now() + Timings::default().api_reconnect_for;
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = self.told.next() => self.interrupted(ui).await?,
        }
        loop {
            match self.api.task(self.id.as_str()).await {
                Ok(task) => return Ok(task),
                Err(error) if error.is_unreachable() && Instant::now() < until => {
                    tokio::time::sleep(LOOK_EVERY).await;
                }
                Err(error) => return Err(self.lost(error)),
            }
        }
    }

    fn lost(&self, error: ClientError) -> CliError {
        let id = &self.id;
        CliError {
            hint: Some(format!(
                "the task continues; follow it with `mill logs -f {id}`, or stop it with `mill kill {id}`"
            )),
            ..error.into()
        }
    }

    /// Kills it at the first time; at the second leaves.
    async fn interrupted(&mut self, ui: &mut Ui<'_>) -> Result<(), CliError> {
        let id = self.id.clone();
        if self.killed {
            return Err(CliError::new(Exit::Interrupted, format!("detached from {id}"))
                .because("the task is still stopping")
                .hint(format!(
                    "check its state with `mill ps`, or follow its output with `mill logs -f {id}`"
                )));
        }
        self.killed = true;
        ui.say(&format!("stopping {id}; press Ctrl-C again to detach"))?;
        match self.api.kill(id.as_str()).await {
            Ok(_) => Ok(()),
            Err(error) => Err(self.lost(error)),
        }
    }
}

/// Describes why a task hasn't started. Once it has ended, its reason describes the end instead.
fn waiting_line(task: &Task) -> Option<String> {
    if task.state != TaskState::Waiting {
        return None;
    }
    match &task.pulling {
        Some(pulling) => Some(format!("{}: pulling {pulling}", task.id)),
        None => task.reason.as_ref().map(|reason| format!("{} waits: {reason}", task.id)),
    }
}

/// The next event, or after a pause if there is no room for it.
async fn take(
    stream: &mut EventStream<LogChunk>,
    has_room: bool,
) -> Result<StreamEvent<LogChunk>, ClientError> {
    if !has_room {
        tokio::time::sleep(TAKE_EVERY).await;
    }
    stream.next().await
}

/// Returns the bytes to write for some output, and whether to write them to stderr.
fn written(chunk: LogChunk, json: bool) -> Result<(bytes::Bytes, bool), CliError> {
    if json {
        let mut lines = vec![];
        for (_, line) in chunk.lines(usize::MAX) {
            serde_json::to_writer(&mut lines, &line)?;
            lines.push(b'\n');
        }
        return Ok((lines.into(), false));
    }
    // What Mill has to say is none of the program's output.
    let is_error = chunk.head.stream == LogStream::Stderr || chunk.head.missing;
    Ok((chunk.bytes, is_error))
}

#[cfg(test)]
mod tests {
    use mill_api::logs::LogLine;

    use super::*;
    use crate::tests::fixtures;

    #[test]
    fn task_that_ended_between_two_polls_is_not_reported_as_waiting() {
        let task = Task { reason: Some("reason".to_owned()), pulling: None, ..fixtures::tasks().remove(0) };
        let line = |state| waiting_line(&Task { state, ..task.clone() });
        assert_eq!(line(TaskState::Waiting), Some(format!("{} waits: reason", task.id)));
        assert_eq!(line(TaskState::Failed), None);
    }

    #[test]
    fn the_command_ends_as_its_program_did_and_says_what_that_did_not_say() {
        for (state, code, exit, silent) in [
            (TaskState::Failed, 3, 3, true),
            (TaskState::Failed, 137, 137, false),
            (TaskState::TimedOut, 124, 124, false),
            (TaskState::Killed, 143, 143, false),
            (TaskState::Failed, 125, 125, false),
        ] {
            let task = Task { state, exit_code: Some(code), ..fixtures::tasks().remove(0) };
            let error = outcome(&task).unwrap_err();
            assert_eq!((error.exit.code(), error.is_silent()), (exit, silent), "{state:?}");
        }
        let done = Task { state: TaskState::Succeeded, exit_code: Some(0), ..fixtures::tasks().remove(0) };
        assert!(outcome(&done).is_ok());
    }

    #[test]
    fn output_comes_as_it_was_written_and_what_is_missing_is_no_part_of_it() {
        let chunk = |bytes: &'static [u8], missing, stream| {
            let head = LogLine { text: String::new(), missing, stream, ..fixtures::log_lines().remove(0) };
            LogChunk { head, bytes: bytes::Bytes::from_static(bytes) }
        };
        for (bytes, missing, stream, is_error) in [
            (&b"a\xff\0\nb"[..], false, LogStream::Stdout, false),
            (b"[mill: gone]\n", true, LogStream::Stdout, true),
            (b"oh\n", false, LogStream::Stderr, true),
        ] {
            let (written, to_errors) = written(chunk(bytes, missing, stream), false).unwrap();
            assert_eq!((&*written, to_errors), (bytes, is_error));
        }
        let (json, to_errors) = written(chunk(b"one\ntwo", false, LogStream::Stderr), true).unwrap();
        assert_eq!((json.iter().filter(|byte| **byte == b'\n').count(), to_errors), (2, false));
        let error = missed(&fixtures::tasks().remove(0), 3 << 20);
        assert!(error.exit.code() == 125 && error.message.starts_with("3M of the output"), "{error:?}");
    }

    #[test]
    fn mills_own_failures_are_told_apart_from_the_programs() {
        for (exit, code) in
            [(Exit::Refused, 125), (Exit::Usage, 125), (Exit::Program(1), 1), (Exit::Interrupted, 130)]
        {
            assert_eq!(of_mill(CliError::new(exit, "no")).exit.code(), code);
        }
    }
}
