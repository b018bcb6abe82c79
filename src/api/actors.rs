//! `GET /v1/actors`, `POST /v1/actors/restart`: both trees of a node.

use mill_model::{NodeName, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::client::{Api, ClientError};
use crate::endpoint::{Answerer, Effect, EmptyAnswer, Endpoint, Route};

pub const GET: Endpoint<(), (), Actors> = Endpoint::get("/v1/actors", "Show both of a node's actor trees")
    .access(Access::SeeAll)
    .answerer(Answerer::Named);
pub const RESTART: Endpoint<(), RestartActor, EmptyAnswer> =
    Endpoint::post("/v1/actors/restart", "Restart an actor")
        .access(Access::Admin)
        .effect(Effect::Write)
        .answerer(Answerer::Named);

pub(crate) const ROUTES: &[Route] = &[GET.route, RESTART.route];

impl Api {
    pub async fn actors(&self) -> Result<Actors, ClientError> {
        self.call(GET, &(), &()).await
    }

    pub async fn restart_actor(&self, path: &str) -> Result<(), ClientError> {
        self.call(RESTART, &(), &RestartActor { path: path.to_owned() }).await.map(drop)
    }
}

/// Both trees of a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Actors {
    /// Name of the node.
    pub node: NodeName,
    /// The daemon's tree.
    pub daemon: Actor,
    /// The plane's tree; `None`: it didn't answer.
    #[serde(default)]
    pub plane: Option<Actor>,
    /// Reason why the plane didn't answer.
    #[serde(default)]
    pub plane_problem: Option<String>,
}

/// An actor and those below it.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Actor {
    /// Path of the actor: `daemon/agent/allocs/web-7k2f`.
    pub path: String,
    /// Kind of the actor: `alloc`.
    pub kind: String,
    /// Current status of the actor.
    pub status: ActorStatus,
    /// Messages that wait.
    pub mailbox_depth: u64,
    /// Messages handled since its tree was started.
    pub handled: u64,
    /// Messages handled per second, of late.
    pub rate: f64,
    /// Half of its messages are handled in less, in microseconds.
    pub p50_us: u64,
    /// All but one in a hundred are handled in less, in microseconds.
    pub p99_us: u64,
    /// Times that it was started again.
    pub restarts: u64,
    /// Its last crash.
    #[serde(default)]
    pub last_error: Option<ActorError>,
    /// Message that the actor is processing, if that takes long.
    #[serde(default)]
    pub busy_with: Option<Busy>,
    /// State that the actor reports about itself.
    #[serde(default)]
    pub observed: serde_json::Value,
    /// Those that it supervises.
    #[serde(default)]
    pub children: Vec<Actor>,
}

/// Status of an actor.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ActorStatus {
    /// It isn't ready yet.
    Starting,
    /// It handles messages.
    #[default]
    Running,
    /// It crashed and is started again soon.
    Restarting,
    /// It was told to stop; those below it go first.
    Stopping,
    /// It has ended.
    Stopped,
}

impl ActorStatus {
    /// As people read it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Restarting => "restarting",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
        }
    }
}

/// Crash of an actor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ActorError {
    /// Text of the error.
    pub text: String,
    /// Time of the crash.
    pub at: Timestamp,
}

/// A message that takes long.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Busy {
    /// Name of the message.
    pub message: String,
    /// Processing time so far.
    pub for_ms: u64,
}

/// Body of `POST /v1/actors/restart`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RestartActor {
    /// Path of the actor, as in [`Actor::path`].
    pub path: String,
}
