//! Starts a builder on a node, and runs the commands of its script.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use mill_api::builders::{BuilderRequest, SCRIPT, START};
use mill_api::client::{Exec, ExecEvent};
use mill_api::exec::{ExecAsk, ExecTold};
use mill_api::tasks::{Task, TaskState};
use mill_api::{Api, ClientError, Code};
use mill_local::builder::{LINE_BYTES_MAX, LINES_KEPT};
use mill_model::limits::{EXEC_WINDOW_BYTES, IMAGE_CONFIG_BYTES_MAX};
use mill_model::{AllocId, ImageRef, NodeName};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::build_run::BuildRun;
use super::steps::Steps;
use crate::error::{Because, CliError};
use crate::exit::Exit;

/// A builder whose image is on its node starts in a few of these intervals.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A builder that its node hasn't accepted by then is waiting for something that only the user can change.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// The builder's node can learn that it runs this much later than the node to which the client is connected.
const STATE_LAG_MAX: Duration = Duration::from_secs(2);

/// A running builder. It ends when this is dropped, or the process dies.
pub(super) struct BuilderTask {
    api: Api,
    pub(super) id: AllocId,
    pub(super) node: NodeName,
    attachment: JoinHandle<()>,
}

/// A call of the builder's script.
#[derive(Default)]
pub(super) struct ScriptCall<'a> {
    pub(super) command: &'a str,
    pub(super) arguments: Vec<String>,
    pub(super) environment: BTreeMap<String, String>,
    pub(super) input: &'a [u8],
}

impl BuilderTask {
    pub(super) async fn start(run: &mut BuildRun<'_, '_>, contexts: Vec<ImageRef>) -> Result<Self, CliError> {
        run.steps.begin(run.ui, "builder", "starting")?;
        let task = run.api.call(START, &run.project, &BuilderRequest { contexts }).await;
        let task = task.map_err(|error| {
            CliError::from(error).context("the builder's task can't be started".to_owned())
        })?;
        let id = task.id.clone();
        let node = until_running(run, task).await?;
        let api = run.api.clone();

        let mut exec = begin(&api, &id, ScriptCall { command: "attach", ..ScriptCall::default() }).await?;
        let attachment = tokio::spawn(async move { while exec.next().await.is_ok() {} });
        let builder = Self { api, id, node, attachment };
        run.steps.update("waiting for the project's other builds");
        builder.run(&mut run.steps, ScriptCall { command: "wait", ..ScriptCall::default() }).await?;
        run.steps.end(run.ui, "started", &format!("{} on {}", builder.id, builder.node))?;
        Ok(builder)
    }

    /// Returns the command's standard output, and shows its standard error as progress.
    pub(super) async fn run(&self, steps: &mut Steps, call: ScriptCall<'_>) -> Result<Vec<u8>, CliError> {
        let mut input = Some(call.input);
        let mut window = EXEC_WINDOW_BYTES;
        let mut exec = begin(&self.api, &self.id, call).await?;
        let mut output = vec![];
        let mut log = LogTail::default();
        loop {
            match exec.next().await? {
                ExecEvent::Output(bytes) => {
                    if output.len() as u64 <= IMAGE_CONFIG_BYTES_MAX {
                        output.extend_from_slice(&bytes);
                    }
                    exec.ask(&ExecAsk::Read { bytes: bytes.len() }).await?;
                }
                ExecEvent::Errors(bytes) => {
                    log.extend(&bytes);
                    steps.update(log.lines.back().map_or("", String::as_str));
                    exec.ask(&ExecAsk::Read { bytes: bytes.len() }).await?;
                }
                ExecEvent::Told(ExecTold::Began { .. }) => {}
                ExecEvent::Told(ExecTold::Read { bytes }) => window += bytes,
                ExecEvent::Told(ExecTold::Ended { code: 0 }) => return Ok(output),
                ExecEvent::Told(ExecTold::Ended { code }) => return Err(self.failure(code, log)),
                ExecEvent::Told(ExecTold::Failed { error, .. }) => {
                    return Err(ClientError::Refused(Box::new(error)).into());
                }
            }

            if let Some(bytes) = input
                && window > 0
            {
                let (part, rest) = bytes.split_at(window.min(bytes.len()));
                if !part.is_empty() {
                    exec.input(part).await;
                }
                window -= part.len();
                input = Some(rest);
                if rest.is_empty() {
                    exec.ask(&ExecAsk::CloseInput).await?;
                    input = None;
                }
            }
        }
    }

    fn failure(&self, code: u8, mut log: LogTail) -> CliError {
        log.extend(b"\n");
        let mut error = CliError::new(Exit::Failed, format!("the builder on {} failed", self.node));
        error.because.push(Because {
            reason: format!("its command exited with code {code}"),
            log_tail: log.lines.into(),
        });
        error.hint(format!("fix the errors above; nothing was deployed. If a step was killed, `mill inspect {}` shows the builder's limits", self.id))
    }
}

impl Drop for BuilderTask {
    fn drop(&mut self) {
        self.attachment.abort();
    }
}

async fn until_running(run: &mut BuildRun<'_, '_>, mut task: Task) -> Result<NodeName, CliError> {
    let begun = Instant::now();
    loop {
        match task.node {
            Some(node) if task.state == TaskState::Running => return Ok(node),
            _ if task.state.is_over() => break,
            None if begun.elapsed() > PLACEMENT_TIMEOUT => {
                run.api.kill(task.id.as_str()).await?;
                break;
            }
            _ => run.steps.update(&task.phase.to_string()),
        }
        sleep(POLL_INTERVAL.max(begun.elapsed() / 20)).await;
        task = run.api.task(task.id.as_str()).await?;
    }
    Err(CliError::new(Exit::Failed, "the builder didn't start")
        .because(task.reason.unwrap_or_else(|| "it exited".to_owned()))
        .hint(format!(
            "check `builder` in `mill settings`, and `mill logs {}`; nothing was deployed",
            task.id
        )))
}

async fn begin(api: &Api, id: &AllocId, call: ScriptCall<'_>) -> Result<Exec, ClientError> {
    let command = ["sh", SCRIPT, call.command].map(str::to_owned).into_iter().chain(call.arguments).collect();
    let begun = Instant::now();
    let mut exec = loop {
        match api.exec(id.as_str()).await {
            Err(ClientError::Refused(error))
                if error.code == Code::Conflict && begun.elapsed() < STATE_LAG_MAX =>
            {
                sleep(POLL_INTERVAL).await;
            }
            result => break result?,
        }
    };
    exec.ask(&ExecAsk::BeginWith {
        command,
        terminal: None,
        user: None,
        env: call.environment,
        workdir: None,
    })
    .await?;
    Ok(exec)
}

/// The last lines of a stream.
#[derive(Default)]
struct LogTail {
    lines: VecDeque<String>,
    unfinished: Vec<u8>,
}

impl LogTail {
    fn extend(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.unfinished.push(*byte);
            if *byte == b'\n' || self.unfinished.len() as u64 >= LINE_BYTES_MAX {
                let line = String::from_utf8_lossy(&self.unfinished).trim_end().to_owned();
                self.unfinished.clear();
                if !line.is_empty() {
                    self.lines.push_back(line);
                }
            }
        }
        self.lines.drain(..self.lines.len().saturating_sub(LINES_KEPT));
    }
}
