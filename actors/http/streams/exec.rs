//! Runs a program inside a container, over a WebSocket. [`mill_api::exec`] defines the messages.
//!
//! # Why
//! - **One task that nothing blocks.** It always receives the client's messages. Windows limit the data that is in
//!   transit in each direction. So the task waits neither for a program that doesn't read nor for a user who doesn't.
//! - **Running a program is a write.** A user who may deploy may do it. The audit log records it before it begins,
//!   with only the program's name, because the arguments may contain secrets.
//! - **A lost client ends the program.** A client is lost if it closes the connection, is cut off, or answers no ping
//!   for as long as a stream may be silent. This task then ends and drops its handle of the program.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::extract::{FromRequest as _, Request};
use axum::response::Response;
use bytes::Bytes;
use mill_api::exec::{self, ERRORS, ExecAsk, ExecTold, INPUT, OUTPUT, PROTOCOL, TerminalSize, message};
use mill_api::{ApiError, Code};
use mill_drivers_runtime::containers::{
    ContainerError, ExecControl, ExecHandle, ExecOverrides, ExecRequest, ExecSession, Input, Output, Size,
};
use mill_fsm::Command;
use mill_model::limits::{EXEC_CHUNK_BYTES, EXEC_MESSAGE_BYTES_MAX, EXEC_SESSIONS_MAX, EXEC_WINDOW_BYTES};
use mill_model::{AllocId, ContainerName, ExecErrorKind};
use serde::Serialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, interval, sleep_until, timeout};

use super::replica;
use crate::caller::Caller;
use crate::resources::data_origins;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router.serve(exec::OPEN, |call, name| open(call, name, false));
    router.serve(exec::DEBUG, |call, name| open(call, name, true));
}

/// Typed on a terminal where the input ends. The first Ctrl-D may only complete a line that has no end yet.
const TERMINAL_INPUT_END: &[u8] = b"\x04\x04";

async fn open(call: Call, name: String, has_tools: bool) -> Answer<Response> {
    let Call { server, caller, cluster, head } = call;
    let request = Request::from_parts(head, axum::body::Body::empty());
    let alloc = match has_tools {
        true => replica::any(&server, &cluster, &name, caller.is_passed_on)?,
        false => replica::only(&server, &cluster, &name)?,
    };
    caller.may_deploy(&alloc.workload.project)?;
    data_origins::check_access(&cluster, &caller, &alloc.workload.project)?;
    if server.is_elsewhere(&cluster, alloc) && !caller.is_passed_on {
        return server.pass_on(&caller, alloc.node, request).await;
    }
    let container = ContainerName { alloc: alloc.id.clone(), incarnation: alloc.status.incarnation };
    let (upgrade, permit) = accept(&server, request, PROTOCOL).await?;
    let asked = ExecTarget { caller, container, has_tools };
    Ok(upgrade.on_upgrade(move |socket| begin(server, asked, socket, permit)))
}

/// Takes a WebSocket in, if the node has room for another session.
pub(super) async fn accept(
    server: &Server,
    request: Request,
    protocol: &'static str,
) -> Answer<(WebSocketUpgrade, OwnedSemaphorePermit)> {
    let upgrade = WebSocketUpgrade::from_request(request, &()).await.map_err(|rejected| {
        ApiError::new(Code::BadRequest, "this route requires a WebSocket")
            .because(rejected.body_text())
            .hint("use `mill`, or see docs/reference/api.md for the messages")
    })?;
    let permit = Arc::clone(&server.sessions).try_acquire_owned().map_err(|_| {
        ApiError::new(Code::Overloaded, "too many exec, copy and port forwarding sessions")
            .because(format!("a node allows {EXEC_SESSIONS_MAX} at a time"))
            .hint("end some, or try again in a moment")
    })?;
    let upgrade = upgrade.protocols([protocol]).max_message_size(EXEC_MESSAGE_BYTES_MAX);
    Ok((
        upgrade.max_frame_size(EXEC_MESSAGE_BYTES_MAX).max_write_buffer_size(4 * EXEC_MESSAGE_BYTES_MAX),
        permit,
    ))
}

/// Caller that wants to run a program, and the container for it.
struct ExecTarget {
    caller: Caller,
    container: ContainerName,
    has_tools: bool,
}

/// Waits for the first word, and has the program run.
async fn begin(
    server: Server,
    ExecTarget { caller, container, has_tools }: ExecTarget,
    mut socket: WebSocket,
    _permit: OwnedSemaphorePermit,
) {
    let patience = server.timings.log_tail_deadline;
    let first = timeout(server.timings.api_head_deadline, socket.recv()).await;
    let wanted = match first {
        Ok(Some(Ok(Message::Text(text)))) => serde_json::from_str(&text).map_err(|error| error.to_string()),
        Ok(Some(Ok(_))) => Err("it isn't text".to_owned()),
        // The client has left.
        Ok(None | Some(Err(_))) | Err(_) => return,
    };
    let (command, terminal, overrides) = match wanted {
        Ok(ExecAsk::Begin { command, terminal }) if !command.is_empty() => {
            (command, terminal, ExecOverrides::default())
        }
        Ok(ExecAsk::BeginWith { command, terminal, user, env, workdir }) if !command.is_empty() => {
            (command, terminal, ExecOverrides { user, env, workdir })
        }
        Ok(_) => {
            return close_with(&mut socket, unexpected("the first message has no command"), patience).await;
        }
        Err(why) => return close_with(&mut socket, unexpected(&why), patience).await,
    };
    let user = overrides.user.as_ref().map(|user| format!(" as {user}")).unwrap_or_default();
    let done = format!("{} in {}{user}", command.first().map_or("", String::as_str), container.alloc);
    if let Err(error) = server.propose(&caller.doing(&done), Command::AuditOnly).await {
        return close_with(&mut socket, ExecTold::Failed { error, code: None }, patience).await;
    }
    let attach = ExecRequest { argv: command, terminal: terminal.map(size), has_tools, overrides };
    let attached = server.backend.drivers().containers.attach(&container, &attach).await;
    match attached {
        Ok(session) => relay(&server, caller, socket, (container.alloc, session), terminal.is_some()).await,
        Err(error) => close_with(&mut socket, refused(&container.alloc, &error, has_tools), patience).await,
    }
}

/// Passes the streams of a session on, until its end.
pub(super) async fn relay(
    server: &Server,
    caller: Caller,
    mut socket: WebSocket,
    (alloc, session): (AllocId, ExecSession),
    has_terminal: bool,
) {
    if tell(&mut socket, &ExecTold::Began { alloc }).await.is_ok() {
        Parts::of(socket, session, has_terminal).run(server, caller).await;
    }
}

fn unexpected(why: &str) -> ExecTold {
    let error = ApiError::new(Code::BadRequest, "invalid message for this route").because(why);
    ExecTold::Failed { error: error.hint("docs/reference/api.md describes the messages"), code: None }
}

fn refused(alloc: &AllocId, error: &ContainerError, has_tools: bool) -> ExecTold {
    let (code, exit, hint) = match error {
        ContainerError::NoSuchCommand { reason, .. } => match reason.kind {
            ExecErrorKind::NotFound if has_tools => {
                (Code::NotFound, Some(127), "`busybox --list` there lists the tools")
            }
            ExecErrorKind::NotFound => (
                Code::NotFound,
                Some(127),
                "only the image's programs are available, and many images have no shell: `mill debug` provides one",
            ),
            kind @ (ExecErrorKind::Interpreter | ExecErrorKind::CarriageReturn) => {
                (Code::NotFound, Some(127), kind.advice().todo)
            }
            kind => (Code::Conflict, Some(126), kind.advice().todo),
        },
        ContainerError::BadOverride(_) => {
            (Code::BadRequest, Some(126), "correct `--user`, `--env` or `--workdir`")
        }
        ContainerError::NoTools => {
            (Code::Conflict, None, "install it on that node: `apt install busybox-static`")
        }
        ContainerError::NotFound { .. } => {
            (Code::Conflict, None, "it has just ended: `mill allocs` shows what runs")
        }
        _ => (Code::Unavailable, None, "`mill doctor` on its node looks for the cause"),
    };
    let refusal = ApiError::new(code, format!("failed to run the command in {alloc}"));
    let refusal = refusal.because(mill_drivers_system::error_chain(error)).hint(hint);
    ExecTold::Failed { error: refusal, code: exit }
}

const fn size(size: TerminalSize) -> Size {
    Size { columns: size.columns, rows: size.rows }
}

/// The client is gone.
struct ClientGone;

async fn tell(socket: &mut WebSocket, told: &(impl Serialize + Sync)) -> Result<(), ClientGone> {
    let text = serde_json::to_string(told).map_err(|_| ClientGone)?;
    socket.send(Message::text(text)).await.map_err(|_| ClientGone)
}

/// The last word. The client closes when it has heard it: a connection that is closed while something of the client's
/// is on its way takes what it was sent along.
pub(super) async fn close_with(
    socket: &mut WebSocket,
    told: impl Serialize + Send + Sync,
    patience: Duration,
) {
    // A client that doesn't receive this has left.
    let _ = tell(socket, &told).await;
    let _ = socket.send(Message::Close(None)).await;
    let _ = timeout(patience, async { while let Some(Ok(_)) = socket.recv().await {} }).await;
}

/// A program that runs, and its client.
struct Session {
    socket: WebSocket,
    /// Output that was sent, and that the client didn't say to have read.
    unread: usize,
    input: Feed,
    heard: Instant,
    is_detached: bool,
}

/// Input for the program to read.
struct Feed {
    hand: ExecHandle,
    input: Option<Input>,
    /// Input that the program hasn't taken yet.
    waiting: Vec<u8>,
    /// Amount of input that the program took and the client doesn't know of yet.
    taken: usize,
    /// True if no more input will come.
    is_over: bool,
    has_terminal: bool,
}

/// Result of a program's run. `None` if it can't be determined any more.
type Outcome = Option<Result<u8, ContainerError>>;

/// Result of one step of a session.
type Step = Result<(), Option<Box<ExecTold>>>;

/// A session and what it listens to.
struct Parts {
    session: Session,
    output: Output,
    errors: Output,
    ended: oneshot::Receiver<Result<u8, ContainerError>>,
}

impl Parts {
    fn of(socket: WebSocket, attached: ExecSession, has_terminal: bool) -> Self {
        let ExecSession { input, output, errors, hand, ended } = attached;
        let input =
            Feed { hand, input: Some(input), waiting: vec![], taken: 0, is_over: false, has_terminal };
        let session = Session { socket, unread: 0, input, heard: Instant::now(), is_detached: false };
        Self { session, output, errors, ended }
    }

    /// Until the program has ended, or the client has left, or may do this no more.
    async fn run(self, server: &Server, caller: Caller) {
        let Self { mut session, mut output, mut errors, mut ended } = self;
        let timings = &server.timings;
        let (mut chunk, mut error_chunk) = (vec![0; EXEC_CHUNK_BYTES], vec![0; EXEC_CHUNK_BYTES]);
        let (mut writes, mut errs) = (true, true);
        let mut outcome: Option<(Outcome, Instant)> = None;
        let mut pings = interval(timings.api_keepalive);
        let mut leaving = pin!(server.leaving.cancelled());
        let mut over = pin!(super::access_ends(caller, server.clone()));
        let last = loop {
            if let Some((outcome, _)) = outcome.take_if(|_| !writes && !errs) {
                break last_word(outcome);
            }
            let has_room = session.unread < EXEC_WINDOW_BYTES;
            let patience =
                outcome.as_ref().map_or_else(Instant::now, |(_, since)| *since + timings.log_tail_deadline);
            let step = tokio::select! {
                said = session.socket.recv() => session.hear(said).await,
                read = output.read(&mut chunk), if writes && has_room => {
                    session.pass_on(OUTPUT, read, &chunk, &mut writes).await
                }
                read = errors.read(&mut error_chunk), if errs && has_room => {
                    session.pass_on(ERRORS, read, &error_chunk, &mut errs).await
                }
                took = session.input.feed(), if session.input.has_work() => session.fed(took).await,
                how = &mut ended, if outcome.is_none() => {
                    outcome = Some((how.ok(), Instant::now()));
                    Ok(())
                }
                // All that it wrote is there by then; who else holds its streams is no business of this program's end.
                () = sleep_until(patience), if outcome.is_some() && has_room => {
                    (writes, errs) = (false, false);
                    Ok(())
                }
                _ = pings.tick() => session.look(timings.api_silence).await,
                () = &mut leaving => Err(Some(Box::new(leaves()))),
                error = &mut over => Err(Some(Box::new(ExecTold::Failed { error, code: None }))),
            };
            // A client that reads slowly still gets the program's last output.
            if let Some((_, since)) = outcome.as_mut().filter(|_| !has_room) {
                *since = Instant::now();
            }
            match step {
                Ok(()) => {}
                Err(Some(told)) => break *told,
                Err(None) => return,
            }
        };
        close_with(&mut session.socket, last, timings.log_tail_deadline).await;
        if session.is_detached && outcome.is_none() {
            tokio::select! {
                () = run_detached(session.input, output, errors) => {}
                _ = ended => {}
                () = leaving => {}
            }
        }
    }
}

/// Keeps a program alive, and discards its output. It never returns.
async fn run_detached(mut input: Feed, output: Output, errors: Output) {
    input.waiting.clear();
    let discard = async |mut stream: Output| tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
    // A stream that fails has ended.
    let _ = tokio::join!(input.feed(), discard(output), discard(errors));
    std::future::pending::<()>().await;
}

fn last_word(outcome: Outcome) -> ExecTold {
    let lost = |why: String| {
        let error = ApiError::new(Code::Unavailable, "the program's exit status is unknown").because(why);
        ExecTold::Failed { error: error.hint("`mill doctor` on its node looks for the cause"), code: None }
    };
    match outcome {
        Some(Ok(code)) => ExecTold::Ended { code },
        Some(Err(error)) => lost(mill_drivers_system::error_chain(&error)),
        None => lost("the daemon lost track of the process".to_owned()),
    }
}

fn leaves() -> ExecTold {
    let error = ApiError::new(Code::Unavailable, "the daemon is stopping, and the program ends with it");
    ExecTold::Failed { error: error.hint("run it again when the daemon is back"), code: None }
}

impl Session {
    /// Passes on what the program wrote; the end of a stream is noted.
    async fn pass_on(&mut self, stream: u8, read: io::Result<usize>, chunk: &[u8], open: &mut bool) -> Step {
        let Ok(count @ 1..) = read else {
            *open = false;
            return Ok(());
        };
        self.unread += count;
        let bytes = Bytes::from(message(stream, chunk.get(..count).unwrap_or_default()));
        self.socket.send(Message::Binary(bytes)).await.map_err(|_| None)
    }

    async fn hear(&mut self, said: Option<Result<Message, axum::Error>>) -> Step {
        self.heard = Instant::now();
        match said {
            Some(Ok(Message::Text(text))) => match serde_json::from_str(&text) {
                Ok(ask) => self.obey(ask).await,
                Err(error) => Err(Some(Box::new(unexpected(&error.to_string())))),
            },
            Some(Ok(Message::Binary(bytes))) => match bytes.split_first() {
                Some((&INPUT, bytes)) if self.input.take(bytes) => Ok(()),
                Some((&INPUT, _)) => {
                    Err(Some(Box::new(unexpected("the input exceeds the flow control window"))))
                }
                _ => Err(Some(Box::new(unexpected("there is no such stream")))),
            },
            Some(Ok(Message::Ping(_) | Message::Pong(_))) => Ok(()),
            Some(Ok(Message::Close(_)) | Err(_)) | None => Err(None),
        }
    }

    async fn obey(&mut self, ask: ExecAsk) -> Step {
        match ask {
            ExecAsk::Begin { .. } | ExecAsk::BeginWith { .. } => {
                return Err(Some(Box::new(unexpected("the command is already running"))));
            }
            ExecAsk::Read { bytes } => self.unread = self.unread.saturating_sub(bytes),
            ExecAsk::Resize(to) => self.input.hand.ask(ExecControl::Resize(size(to))).await,
            ExecAsk::Signal { name } => match name.parse() {
                Ok(signal) => self.input.hand.ask(ExecControl::Signal(signal)).await,
                Err(_) => return Err(Some(Box::new(unexpected("there is no such signal")))),
            },
            ExecAsk::CloseInput => self.input.end(),
            ExecAsk::Detach => {
                self.is_detached = true;
                return Err(Some(Box::new(ExecTold::Ended { code: 0 })));
            }
        }
        Ok(())
    }

    /// Tells the client what the program took, when it matters to it.
    async fn fed(&mut self, took: io::Result<usize>) -> Step {
        let Feed { waiting, taken, .. } = &mut self.input;
        match took {
            Ok(count) => {
                waiting.drain(..count.min(waiting.len()));
                *taken += count;
            }
            // It reads no more; what comes is dropped.
            Err(_) => *taken += std::mem::take(waiting).len(),
        }
        let bytes = *taken;
        if bytes == 0 || (!waiting.is_empty() && bytes < EXEC_WINDOW_BYTES / 4) {
            return Ok(());
        }
        *taken = 0;
        tell(&mut self.socket, &ExecTold::Read { bytes }).await.map_err(|ClientGone| None)
    }

    /// Checks that the client is still connected.
    async fn look(&mut self, silence: Duration) -> Step {
        match self.heard.elapsed() < silence {
            true => self.socket.send(Message::Ping(Bytes::new())).await.map_err(|_| None),
            false => Err(None),
        }
    }
}

impl Feed {
    /// Takes bytes for the program, unless they are too many.
    fn take(&mut self, bytes: &[u8]) -> bool {
        let fits = self.waiting.len() + self.taken + bytes.len() <= EXEC_WINDOW_BYTES;
        if fits && !self.is_over {
            self.waiting.extend_from_slice(bytes);
        }
        fits
    }

    /// Takes no more input. A terminal whose input is closed hangs up and takes the program along, so the end is typed.
    fn end(&mut self) {
        if self.has_terminal && !self.is_over {
            self.waiting.extend_from_slice(TERMINAL_INPUT_END);
        }
        self.is_over = true;
    }

    /// Returns true if there is input to write, or the end of the input to report.
    fn has_work(&self) -> bool {
        !self.waiting.is_empty() || (self.is_over && self.input.is_some())
    }

    /// Writes what the program takes, and closes what it reads when that was all. May be dropped at any time.
    async fn feed(&mut self) -> io::Result<usize> {
        match &mut self.input {
            Some(input) if !self.waiting.is_empty() => input.write(&self.waiting).await,
            Some(_) => {
                if !self.has_terminal {
                    self.hand.ask(ExecControl::CloseInput).await;
                }
                self.input = None;
                Ok(0)
            }
            None => Ok(self.waiting.len()),
        }
    }
}
