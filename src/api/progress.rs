//! Defines the messages of `GET /v1/deploys/{id}/progress`: the steps of a deploy, until its end.
//!
//! One stream serves the live drawing and the plain lines. A client that lost the connection, or comes later, names
//! the last id that it has and receives the rest. The ids are those of the cluster's corresponding events. So they
//! stay valid after a change of leaders and a restart of the daemon. Between two ids of a deploy there may be ids of
//! other events.
//!
//! [`Step::Pulling`], [`Step::Pulled`], [`Step::Unplaced`], [`Step::Blocked`] and [`Step::Promoted`] are sent only to clients that are
//! connected at the moment. They carry the id of the event before them, aren't kept for replay, and may be thinned out (the bytes of a
//! later `pulling` include those of an earlier). If the cluster has dropped some of the events, a new client first
//! receives the current state of each service, all under the id of the newest event, and then the following steps.

use mill_model::{AllocId, DeployId, Failure, NodeName, Timestamp, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::client::{Api, ClientError, EventStream};
use crate::endpoint::{Endpoint, Events};
use crate::plan::NodeRefusal;
use crate::pulling::Pulling;

pub const FOLLOW: Endpoint<DeployId, (), Events<Progress>> = Endpoint::get(
    "/v1/deploys/{id}/progress",
    "Follow a deploy's progress from start to finish",
)
.details(
    "Event IDs are the numbers of the corresponding cluster events, and are valid on every node and after \
         a restart. If some events have expired, the stream reports each service's current state instead.",
);

impl Api {
    pub async fn progress(&self, id: DeployId) -> Result<EventStream<Progress>, ClientError> {
        self.follow(FOLLOW, &id, &()).await
    }
}

/// Something that happened in a deploy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Progress {
    /// Grows within the deploy; also the stream's event id.
    pub id: u64,
    /// Time of the step.
    pub at: Timestamp,
    /// To which service or task; `None`: to the deploy as a whole.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<WorkloadName>,
    /// To which alloc of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alloc: Option<AllocId>,
    /// Step that was taken.
    #[serde(flatten)]
    pub step: Step,
}

/// Step of a deploy. In brackets: the object that it concerns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "step", rename_all = "snake_case")]
pub enum Step {
    /// (deploy) Another deploy of the project has to end first.
    Queued {
        /// Deploy that it waits for.
        behind: DeployId,
    },
    /// (deploy) It begins. Names all services and tasks in order.
    Planned {
        /// Names of the services and tasks.
        services: Vec<WorkloadName>,
    },
    /// (service) It is what the config says; it isn't touched.
    Unchanged,
    /// (service) Others have to be healthy or done first.
    Waiting {
        /// Services and tasks that it waits for.
        on: Vec<WorkloadName>,
    },
    /// (service or alloc) No node can take it now; it is placed as soon as one can.
    Unplaced {
        /// Reason of each node.
        nodes: Vec<NodeRefusal>,
    },
    /// (service) Its update can take no step until a node returns, or a person acts.
    Blocked {
        /// The cause in one sentence.
        reason: String,
        /// The way to end the wait.
        hint: String,
    },
    /// (service) A node fetches its image. An image that is there already is never announced.
    Pulling {
        /// Node on which it happens.
        node: NodeName,
        /// Progress of the pull.
        #[serde(flatten)]
        pulling: Pulling,
    },
    /// (service) The node has its image.
    Pulled {
        /// Node on which it happens.
        node: NodeName,
        /// Bytes fetched; `None`: the image was complete before its size was seen.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        bytes: Option<u64>,
    },
    /// (alloc) Its container is being made.
    Starting {
        /// Node on which it happens.
        node: NodeName,
    },
    /// (alloc) Its container runs.
    Running,
    /// (alloc) Its container runs, and takes long to become healthy.
    NotYetHealthy {
        /// Result of the last check.
        last: String,
        /// Number of the alloc's attempt, from 1.
        attempt: u32,
        /// Its last log lines, oldest first, at most [`mill_model::limits::LOG_TAIL_LINES`].
        #[serde(default)]
        log_tail: Vec<String>,
    },
    /// (alloc) It is healthy and may have traffic.
    Healthy,
    /// (alloc) It was healthy and isn't any more.
    Unhealthy {
        /// Result of the last check.
        last: String,
    },
    /// (alloc) A task has run to success.
    Succeeded,
    /// (alloc) It was told to stop.
    Stopping {
        /// True if the alloc is of the version that is replaced.
        old: bool,
    },
    /// (alloc) It has stopped.
    Stopped {
        /// True if the alloc is of the version that is replaced.
        old: bool,
    },
    /// (alloc, or service when it never came to an alloc) An attempt failed.
    Failed {
        /// Cause of the failure.
        failure: Failure,
        /// Number of the alloc's attempt, from 1.
        attempt: u32,
        /// Its last log lines, oldest first, at most [`mill_model::limits::LOG_TAIL_LINES`].
        #[serde(default)]
        log_tail: Vec<String>,
    },
    /// (service) Its canaries serve, or its new replicas are watched. A client that connects later is told again.
    OnTrial {
        /// True for canaries, false for a watch.
        is_canary: bool,
        /// Length of the trial in milliseconds. Absent: it waits for a promotion.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        for_ms: Option<u64>,
    },
    /// (service) Its canaries were promoted.
    Promoted,
    /// (service) It failed for good, or the deploy was called off: its old version comes back.
    RollingBack {
        /// Reason in one sentence.
        reason: String,
    },
    /// (service) The rollback has ended. Unless it `failed`, the old version runs at full count.
    RolledBack {
        /// True if the old version isn't healthy either.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        failed: bool,
        /// For a stop-first service: how long no replica was healthy.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        gap_ms: Option<u64>,
    },
    /// (service) It isn't begun, since something that it needs failed.
    Skipped {
        /// Reason for the cancellation.
        because: String,
    },
    /// (service) It left the config and is stopped.
    Removed,
    /// (service) It is what the config says.
    Done {
        /// Duration in milliseconds.
        took_ms: u64,
        /// For a stop-first service: how long no replica was healthy.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        gap_ms: Option<u64>,
    },
    /// (deploy) It is over. The last of every stream.
    Finished {
        /// Outcome of the deploy.
        outcome: Outcome,
        /// Duration in milliseconds.
        took_ms: u64,
    },
    /// A step of a later version of Mill.
    #[serde(other)]
    Unknown,
}

/// Outcome of a deploy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Outcome {
    /// Everything is as asked for.
    Succeeded,
    /// Some services were rolled back or skipped.
    Failed {
        /// Failed services with their reasons, in the order of the config.
        services: Vec<FailedService>,
        /// Services that keep their new version: stateful ones, and those of a first deploy.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        not_rolled_back: Vec<WorkloadName>,
        /// Tasks that ran successfully. Their effects aren't undone.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        completed_tasks: Vec<WorkloadName>,
    },
    /// A person called it off; what it had changed is as before.
    Cancelled,
    /// A later deploy took its place.
    Replaced {
        /// Deploy that replaced it.
        by: DeployId,
    },
}

/// A service that a deploy left on its old version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailedService {
    /// Name of the service or task.
    pub name: WorkloadName,
    /// Reason for the failure, in a sentence.
    pub reason: String,
    /// Advice for solving the problem.
    #[serde(default)]
    pub hint: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_one_flat_object() {
        let progress = Progress {
            id: 7,
            at: Timestamp(0),
            service: Some("web".parse().unwrap()),
            alloc: Some("web-7k2f".parse().unwrap()),
            step: Step::Starting { node: "node-2".parse().unwrap() },
        };
        let text = serde_json::to_string(&progress).unwrap();
        assert_eq!(
            text,
            r#"{"id":7,"at":"1970-01-01T00:00:00.000Z","service":"web","alloc":"web-7k2f","step":"starting","node":"node-2"}"#
        );
        assert_eq!(serde_json::from_str::<Progress>(&text).unwrap(), progress);
    }

    #[test]
    fn a_pull_is_flat_too_and_one_without_layers_is_read() {
        let step = r#""service":"web","step":"pulling","node":"node-2","bytes_done":1,"bytes_total":2"#;
        let short = format!(r#"{{"id":7,"at":"1970-01-01T00:00:00.000Z",{step}}}"#);
        let progress: Progress = serde_json::from_str(&short).unwrap();
        let pulling = Pulling { bytes_done: 1, bytes_total: 2, ..Pulling::default() };
        assert_eq!(progress.step, Step::Pulling { node: "node-2".parse().unwrap(), pulling });
        let text = serde_json::to_string(&progress).unwrap();
        assert_eq!(text, short.replace("\"bytes_total\":2}", "\"bytes_total\":2,\"layers\":[]}"));
    }

    #[test]
    fn a_step_of_a_later_version_is_read_as_unknown() {
        let text = r#"{"id":1,"at":"1970-01-01T00:00:00Z","step":"teleporting","where":"mars"}"#;
        assert_eq!(serde_json::from_str::<Progress>(text).unwrap().step, Step::Unknown);
    }
}
