//! Runs the state machine of this node's mirrors.
//!
//! - owns: the state machine; the running operation of each task
//! - messages from: the published state; its own tasks and timer
//! - fails when: an operation panics
//! - restarted by: the volumes' supervisor, without limit

use std::collections::BTreeMap;

use mill_volume::{Effect, Input, MirrorStateMachine, MirrorTask, OperationResult};
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::time::Instant;
use tracing::warn;

use super::operations::{Resources, SharedLimits, execute};
use super::with_context;
use crate::kit::{Actor, ActorContext, Crash, TaskHandle, TaskPanicked, TimerHandle};
use crate::member::JobContext;

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(super) enum Msg {
    /// The state has changed, or the timer has fired.
    Changed,
    Finished(MirrorTask, Result<OperationResult, TaskPanicked>),
}

pub(super) struct Mirrors {
    context: JobContext,
    machine: MirrorStateMachine,
    started: Instant,
    running: BTreeMap<MirrorTask, TaskHandle>,
    timer: Option<TimerHandle>,
}

impl Actor for Mirrors {
    type Msg = Msg;
    type Args = JobContext;

    async fn start(ctx: &ActorContext<Self>, context: JobContext) -> Result<Self, Crash> {
        ctx.watch(context.node.published.cluster.subscribe(), || Msg::Changed);
        let machine = MirrorStateMachine::default();
        let mut mirrors =
            Self { context, machine, started: Instant::now(), running: BTreeMap::new(), timer: None };
        mirrors.step(ctx, Input::Changed);
        Ok(mirrors)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Changed => self.step(ctx, Input::Changed),
            Msg::Finished(task, result) => {
                self.running.remove(&task);
                self.step(ctx, Input::Finished(task, result?));
            }
        }
        Ok(())
    }

    fn observe(&self) -> Value {
        let tasks: Vec<String> = with_context(&self.context.node, self.started, |context| {
            self.machine
                .activities()
                .map(|it| format!("{}: {}", it.activity.describe(context), it.phase))
                .collect()
        });
        json!({ "summary": if tasks.is_empty() { "idle".to_owned() } else { tasks.join("; ") } })
    }
}

impl Mirrors {
    fn step(&mut self, ctx: &ActorContext<Self>, input: Input<MirrorTask>) {
        let node = &self.context.node;
        let marked = node.outside.drivers.volumes.marked_copies();
        for effect in with_context(node, self.started, |context| self.machine.step(context, &marked, input)) {
            match effect {
                Effect::Run(task, operation) => {
                    let context = self.context.clone();
                    let work = async move {
                        execute(&context, &SharedLimits::default(), &mut Resources::new(None), operation)
                            .await
                    };
                    let name = task.clone();
                    self.running.insert(
                        task,
                        ctx.spawn_task("operation", work, |result| Msg::Finished(name, result)),
                    );
                }
                Effect::Release(task) => _ = self.running.remove(&task),
                Effect::Warn(task, error) => {
                    let task = with_context(node, self.started, |context| task.describe(context));
                    warn!(task, %error, "work on a mirror has failed");
                    ctx.record_error(format!("{task}: {error}"));
                }
                Effect::SetTimer(after) => self.timer = Some(ctx.send_after(after, Msg::Changed)),
            }
        }
    }
}
