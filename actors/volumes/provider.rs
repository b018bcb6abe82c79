//! Runs the state machine of the cloud provider, while this node leads.
//!
//! - owns: the state machine; the running request of each task
//! - messages from: the published state; its own tasks and timer
//! - fails when: a request panics
//! - restarted by: the volumes' supervisor, without limit

use std::collections::BTreeMap;

use mill_volume::{CloudTask, Effect, Input, OperationResult, ProviderStateMachine};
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
    Finished(CloudTask, Result<OperationResult, TaskPanicked>),
}

pub(super) struct Provider {
    context: JobContext,
    machine: ProviderStateMachine,
    started: Instant,
    running: BTreeMap<CloudTask, TaskHandle>,
    timer: Option<TimerHandle>,
}

impl Actor for Provider {
    type Msg = Msg;
    type Args = JobContext;

    async fn start(ctx: &ActorContext<Self>, context: JobContext) -> Result<Self, Crash> {
        ctx.watch(context.node.published.cluster.subscribe(), || Msg::Changed);
        let machine = ProviderStateMachine::default();
        let mut provider =
            Self { context, machine, started: Instant::now(), running: BTreeMap::new(), timer: None };
        provider.step(ctx, Input::Changed);
        Ok(provider)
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
        let tasks: Vec<String> =
            self.machine.activities().map(|it| format!("{}: {}", it.activity.describe(), it.phase)).collect();
        json!({ "summary": if tasks.is_empty() { "idle".to_owned() } else { tasks.join("; ") } })
    }
}

impl Provider {
    fn step(&mut self, ctx: &ActorContext<Self>, input: Input<CloudTask>) {
        for effect in
            with_context(&self.context.node, self.started, |context| self.machine.step(context, input))
        {
            match effect {
                Effect::Run(task, operation) => {
                    let context = self.context.clone();
                    let work = async move {
                        execute(&context, &SharedLimits::default(), &mut Resources::new(None), operation)
                            .await
                    };
                    let name = task.clone();
                    self.running
                        .insert(task, ctx.spawn_task("request", work, |result| Msg::Finished(name, result)));
                }
                Effect::Release(task) => _ = self.running.remove(&task),
                Effect::Warn(task, error) => {
                    warn!(volumes = task.describe(), %error, "a cloud volume waits; retrying");
                    ctx.record_error(format!("{}: {error}", task.describe()));
                }
                Effect::SetTimer(after) => self.timer = Some(ctx.send_after(after, Msg::Changed)),
            }
        }
    }
}
