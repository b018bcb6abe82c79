//! Runs a state machine whose tasks need nothing but their operations: that of the mirrors, or that of the cloud provider.
//!
//! - owns: the state machine; the running operation of each task
//! - messages from: the published state; its own tasks and timer
//! - fails when: an operation panics
//! - restarted by: the volumes' supervisor, without limit

use std::collections::BTreeMap;
use std::fmt::Debug;

use mill_volume::{
    CloudTask, Context, Effect, Input, MirrorStateMachine, MirrorTask, OperationResult, ProviderStateMachine,
};
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::time::Instant;
use tracing::warn;

use super::operations::{Resources, SharedLimits, execute};
use super::with_context;
use crate::kit::{Actor, ActorContext, Crash, TaskHandle, TaskPanicked, TimerHandle};
use crate::member::{JobContext, MemberContext};

pub(super) trait TaskMachine: Default + Send + 'static {
    type Task: Debug + Clone + Ord + Send + 'static;

    fn advance(
        &mut self,
        node: &MemberContext,
        context: &Context<'_>,
        input: Input<Self::Task>,
    ) -> Vec<Effect<Self::Task>>;

    /// Returns the tasks that are under way, with their phases.
    fn phases(&self) -> impl Iterator<Item = (&Self::Task, &'static str)>;

    fn describe(task: &Self::Task, context: &Context<'_>) -> String;
}

impl TaskMachine for MirrorStateMachine {
    type Task = MirrorTask;

    fn advance(
        &mut self,
        node: &MemberContext,
        context: &Context<'_>,
        input: Input<MirrorTask>,
    ) -> Vec<Effect<MirrorTask>> {
        self.step(context, &node.outside.drivers.volumes.marked_copies(), input)
    }

    fn phases(&self) -> impl Iterator<Item = (&MirrorTask, &'static str)> {
        self.activities().map(|it| (it.activity, it.phase))
    }

    fn describe(task: &MirrorTask, context: &Context<'_>) -> String {
        task.describe(context)
    }
}

impl TaskMachine for ProviderStateMachine {
    type Task = CloudTask;

    fn advance(
        &mut self,
        _: &MemberContext,
        context: &Context<'_>,
        input: Input<CloudTask>,
    ) -> Vec<Effect<CloudTask>> {
        self.step(context, input)
    }

    fn phases(&self) -> impl Iterator<Item = (&CloudTask, &'static str)> {
        self.activities().map(|it| (it.activity, it.phase))
    }

    fn describe(task: &CloudTask, _: &Context<'_>) -> String {
        task.describe()
    }
}

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(super) enum Msg<T> {
    /// The state has changed, or the timer has fired.
    Changed,
    Finished(T, Result<OperationResult, TaskPanicked>),
}

pub(super) struct Tasks<M: TaskMachine> {
    context: JobContext,
    machine: M,
    started: Instant,
    running: BTreeMap<M::Task, TaskHandle>,
    timer: Option<TimerHandle>,
}

impl<M: TaskMachine> Actor for Tasks<M> {
    type Msg = Msg<M::Task>;
    type Args = JobContext;

    async fn start(ctx: &ActorContext<Self>, context: JobContext) -> Result<Self, Crash> {
        ctx.watch(context.node.published.cluster.subscribe(), || Msg::Changed);
        let mut tasks = Self {
            context,
            machine: M::default(),
            started: Instant::now(),
            running: BTreeMap::new(),
            timer: None,
        };
        tasks.step(ctx, Input::Changed);
        Ok(tasks)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Self::Msg) -> Result<(), Crash> {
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
            self.machine.phases().map(|(task, phase)| format!("{}: {phase}", self.describe(task))).collect();
        json!({ "summary": if tasks.is_empty() { "idle".to_owned() } else { tasks.join("; ") } })
    }
}

impl<M: TaskMachine> Tasks<M> {
    fn step(&mut self, ctx: &ActorContext<Self>, input: Input<M::Task>) {
        let node = &self.context.node;
        for effect in with_context(node, self.started, |context| self.machine.advance(node, context, input)) {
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
                    let task = self.describe(&task);
                    warn!(task, %error, "work on volumes has failed; retrying");
                    ctx.record_error(format!("{task}: {error}"));
                }
                Effect::SetTimer(after) => self.timer = Some(ctx.send_after(after, Msg::Changed)),
            }
        }
    }

    fn describe(&self, task: &M::Task) -> String {
        with_context(&self.context.node, self.started, |context| M::describe(task, context))
    }
}
