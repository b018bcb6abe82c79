//! `/v1/tasks`: programs that run to their end. Spawned from a task of a deployed project, or from an image; killed;
//! listed, also when they have ended.

use std::collections::BTreeMap;

use mill_model::{
    Advice, AllocId, DeployId, ImageRef, NodeName, Phase, ProjectName, Timestamp, Workload, WorkloadName,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::client::{Api, ClientError};
use crate::deploys::DeployRequest;
use crate::endpoint::{Effect, Endpoint, Messages, Route};
use crate::error::Code;
use crate::exec::{ExecAsk, ExecTold};
use crate::plan::{NodeRefusal, Warning};
use crate::pulling::Pulling;

pub const LIST: Endpoint<(), TaskQuery, Vec<Task>> =
    Endpoint::get("/v1/tasks", "List waiting and running tasks");
pub const SPAWN: Endpoint<(), SpawnRequest, Task> =
    Endpoint::post("/v1/tasks", "Run a task once; returns before the task starts").refusals(&[
        Code::NotFound,
        Code::BadConfig,
        Code::NoImage,
    ]);
pub const RUN: Endpoint<(), RunRequest, Task> = Endpoint::post(
    "/v1/runs",
    "Run a service of a config file once, without deploying the file",
)
.refusals(&[Code::BadConfig, Code::NoImage])
.details(
    "The task has the service's container and volumes, but not its ports. The request's secrets are stored.",
);
pub const GET: Endpoint<String, (), Task> =
    Endpoint::get("/v1/tasks/{task}", "Show a task's state or result").refusals(&[Code::Ambiguous]);
pub const KILL: Endpoint<String, (), Task> =
    Endpoint::post("/v1/tasks/{task}/kill", "Stop a task: stop signal, grace period, SIGKILL")
        .refusals(&[Code::Ambiguous]);
pub const FORGET: Endpoint<String, (), Task> =
    Endpoint::post("/v1/tasks/{task}/forget", "Remove an ended one-off container from the lists")
        .refusals(&[Code::Ambiguous]);
pub const SIGNAL: Endpoint<String, SignalRequest, Task> =
    Endpoint::post("/v1/tasks/{task}/signal", "Send a signal to a task")
        .effect(Effect::Write)
        .refusals(&[Code::Ambiguous]);
pub const INPUT: Endpoint<String, (), Messages<ExecAsk, ExecTold>> = Endpoint::get(
    "/v1/tasks/{task}/input",
    "Write to a task's standard input, over a WebSocket",
)
.access(Access::Deploy)
.effect(Effect::Write)
.refusals(&[Code::Ambiguous])
.details(
    "Like `/v1/exec/{name}` without `begin` and without output, which goes to the task's log. Standard \
             input stays open if the connection is lost.",
);

pub(crate) const JOB_STUCK: Advice = Advice::mend(
    "a run has lasted for more than an hour and past the next scheduled time, and no later run starts until it ends",
    "see what it does with `mill logs ID`, and end it with `mill kill ID`; the task's `timeout` does that automatically",
);

pub(crate) const ROUTES: &[Route] =
    &[LIST.route, SPAWN.route, RUN.route, GET.route, KILL.route, FORGET.route, SIGNAL.route, INPUT.route];

impl Api {
    pub async fn tasks(&self, query: &TaskQuery) -> Result<Vec<Task>, ClientError> {
        self.call(LIST, &(), query).await
    }

    pub async fn spawn(&self, request: &SpawnRequest) -> Result<Task, ClientError> {
        self.call(SPAWN, &(), request).await
    }

    pub async fn task(&self, id: &str) -> Result<Task, ClientError> {
        self.call(GET, &id.to_owned(), &()).await
    }

    pub async fn kill(&self, id: &str) -> Result<Task, ClientError> {
        self.call(KILL, &id.to_owned(), &()).await
    }

    pub async fn signal(&self, id: &str, request: &SignalRequest) -> Result<Task, ClientError> {
        self.call(SIGNAL, &id.to_owned(), request).await
    }
}

/// The project of what is run without one.
pub const DEFAULT_PROJECT: &str = "default";

/// Filter for the list of tasks.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskQuery {
    /// Only of this project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<ProjectName>,
    /// Only of this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<WorkloadName>,
    /// Ended ones too.
    #[serde(default)]
    pub all: bool,
}

/// Request to run a task: either `task`, with the fields to override, or `image`. Texts are written as in a config:
/// `${secret(NAME)}` is filled in, `$$` is a dollar.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SpawnRequest {
    /// Project of the task; `default` if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<ProjectName>,
    /// A task of that project as it was deployed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<WorkloadName>,
    /// A service of that project. The task has its container without its ports. With the strict lifecycle it has only those
    /// persistent volumes that are shared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<WorkloadName>,
    /// Name of the task if it isn't a deployed one. If absent, it is named after its image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<WorkloadName>,
    /// Its image; with `task`, another one. A tag is resolved to its digest now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<ImageRef>,
    /// Its arguments instead of the image's or the task's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<Vec<String>>,
    /// The program instead of the image's or the task's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entrypoint: Option<Vec<String>>,
    /// Variables over the image's and the task's.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// CPU in cores, such as `0.5`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu: Option<f64>,
    /// Memory size, such as `512M`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<String>,
    /// `10m`: after this it is stopped and counts as failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<String>,
    /// `user`, `user:group`, by name or number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Working directory of the program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workdir: Option<String>,
    /// Capabilities beyond those of the task, such as `NET_RAW`. An admin has to ask for them, or each node allow them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cap_add: Vec<String>,
    /// Keep the program's standard input open for `/v1/tasks/{task}/input`. The answer says whether the cluster supports that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stdin: bool,
    /// With `stdin`: give the program a terminal instead of pipes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tty: bool,
}

/// Request to run a service or task of a config file that needn't be deployed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RunRequest {
    /// The config file, as for a deploy.
    pub config: DeployRequest,
    /// The service or task in it.
    pub service: WorkloadName,
    /// List the container among those of its project after its exit, until it is forgotten.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub kept: bool,
    /// Name of the task. By default the service's with `-run`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<WorkloadName>,
    /// Keep the program's standard input open for `/v1/tasks/{task}/input`.
    #[serde(default)]
    pub stdin: bool,
    /// With `stdin`: give the program a terminal instead of pipes.
    #[serde(default)]
    pub tty: bool,
}

/// Signal to send to a task's program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SignalRequest {
    /// A signal of Linux by its name, `HUP` or `SIGHUP`, or its number.
    pub signal: String,
}

/// A task that was asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Task {
    /// Its id: an alloc's as soon as it has a place.
    pub id: AllocId,
    /// Service or task of which the alloc is an instance.
    pub workload: Workload,
    /// State of the task.
    pub state: TaskState,
    /// Phase of the alloc's life cycle.
    pub phase: Phase,
    /// Time of the last change.
    pub since: Timestamp,
    /// Time of the request.
    pub asked_at: Timestamp,
    /// Requester of the task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// Deploy that ran the task. `None` if a user ran it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deploy: Option<DeployId>,
    /// Node of the task. `None` while the task waits for placement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeName>,
    /// Image that it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<ImageRef>,
    /// After this long it is stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// Time of its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<Timestamp>,
    /// Exit code of an ended task, as a shell reports it: the program's own code, 128 + n for signal n, 124 for a
    /// timeout, 127 if there is no such program, 137 if it ran out of memory, 143 if it was killed on request, 125 if
    /// Mill couldn't run it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<u8>,
    /// Reason for which the task waits, or ended with another code than 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Remedy for the failure with which it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// While it waits for a place: why no node can take it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodeRefusal>,
    /// While it waits for its image: how far that is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pulling: Option<Pulling>,
    /// In the answer to the request that ran it: what to know about it, such as an image that couldn't be looked up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
    /// In the answer to the request that ran it: true if its standard input is open.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stdin: bool,
}

/// State of a task.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TaskState {
    /// For a place, its image, its start.
    #[default]
    Waiting,
    /// Its program runs.
    Running,
    /// It is being ended.
    Stopping,
    /// It ended with 0.
    Succeeded,
    /// It ended otherwise, or never ran.
    Failed,
    /// It ran longer than its timeout.
    TimedOut,
    /// The task was killed on request.
    Killed,
}

mill_model::every!(TaskState: Waiting, Running, Stopping, Succeeded, Failed, TimedOut, Killed);

impl TaskState {
    /// Returns the meaning of the state, and advice for the user.
    pub const fn advice(self) -> Advice {
        match self {
            Self::Waiting => Advice::mend(
                "the task is waiting for a node, for its image, or for its container to start",
                "`mill inspect ID` shows the reason; `mill kill ID` cancels the task",
            ),
            Self::Running => Advice::fine("the task is running"),
            Self::Stopping => Advice::fine(
                "the container was sent its stop signal, and gets SIGKILL after the grace period",
            ),
            Self::Succeeded => Advice::fine("the task exited with code 0"),
            Self::Failed => Advice::mend(
                "the task didn't exit with code 0, or never started",
                "`mill ps` shows the reason, and `mill logs ID` the logs; tasks aren't retried automatically",
            ),
            Self::TimedOut => {
                Advice::mend("the task exceeded its timeout, and was stopped", "increase `timeout`")
            }
            Self::Killed => Advice::fine("the task was stopped on request"),
        }
    }

    /// Returns true if the deploy has ended.
    pub const fn is_over(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::TimedOut | Self::Killed)
    }

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Stopping => "stopping",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::TimedOut => "timed out",
            Self::Killed => "killed",
        }
    }
}
