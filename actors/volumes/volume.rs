//! Runs the state machine of one persistent volume.
//!
//! - owns: the state machine; the running operation and the resources of each activity
//! - messages from: the published state; its own tasks and timer; the supervisor, with connections of other nodes
//! - fails when: an operation panics
//! - restarted by: the volumes' supervisor, without limit

use std::collections::BTreeMap;
use std::sync::Arc;

use mill_fsm::{Command, DataCommand};
use mill_model::VolumeId;
use mill_model::text::space;
use mill_volume::{
    Activity, Context, Effect, ErrorKind, Input, Operation, OperationResult, VolumeStateMachine,
};
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::time::Instant;
use tracing::{info, warn};

use super::operations::{Resources, SharedLimits, execute};
use super::{Connection, usage, with_context};
use crate::backups::store::record_duration;
use crate::channels::VolumeTrouble;
use crate::kit::{Actor, ActorContext, Crash, TaskHandle, TaskPanicked, TimerHandle};
use crate::member::JobContext;

#[derive(IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(super) enum Msg {
    /// The state has changed, or the timer has fired.
    Changed,
    Connected(Activity, Box<Connection>),
    Finished(Activity, Result<(Box<Resources>, OperationResult), TaskPanicked>),
    WatchEnded(Result<(), TaskPanicked>),
}

#[derive(Clone)]
pub(super) struct Args {
    pub(super) context: JobContext,
    pub(super) limits: SharedLimits,
    pub(super) id: VolumeId,
}

pub(super) struct Volume {
    args: Args,
    machine: VolumeStateMachine,
    started: Instant,
    /// A running operation has the resources of its activity.
    running: BTreeMap<Activity, TaskHandle>,
    resources: BTreeMap<Activity, Box<Resources>>,
    timer: Option<TimerHandle>,
    troubles: Arc<[VolumeTrouble]>,
    /// The last report of a backup. It is logged once, however often its write is retried.
    reported: Option<Box<Command>>,
    _usage: TaskHandle,
}

impl Actor for Volume {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        let node = &args.context.node;
        ctx.watch(node.published.cluster.subscribe(), || Msg::Changed);
        ctx.watch(node.channels.is_unsealed.subscribe(), || Msg::Changed);
        let mut volume = Self {
            _usage: ctx.spawn_task("usage", usage::watch(Arc::clone(node), args.id.clone()), Msg::WatchEnded),
            machine: VolumeStateMachine::new(args.id.clone()),
            args,
            started: Instant::now(),
            running: BTreeMap::new(),
            resources: BTreeMap::new(),
            timer: None,
            troubles: Arc::default(),
            reported: None,
        };
        volume.step(ctx, Input::Changed);
        Ok(volume)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Changed => self.step(ctx, Input::Changed),
            Msg::Connected(activity, connection) => {
                self.machine.connect(activity.clone());
                self.release(&activity);
                self.resources.insert(activity, Resources::new(Some(connection)));
                self.step(ctx, Input::Changed);
            }
            Msg::Finished(activity, finished) => {
                let (resources, result) = finished?;
                self.running.remove(&activity);
                self.resources.insert(activity.clone(), resources);
                self.step(ctx, Input::Finished(activity, result));
            }
            Msg::WatchEnded(ended) => ended?,
        }
        Ok(())
    }

    fn observe(&self) -> Value {
        with_context(&self.args.context.node, self.started, |context| {
            let mut summary = vec![];
            let mut activities = vec![];
            for status in self.machine.activities() {
                let name = status.activity.describe(context);
                let bytes = self.bytes_of(status.activity).filter(|bytes| *bytes > 0);
                let progress = bytes.map(|bytes| format!(", {}", space(bytes))).unwrap_or_default();
                // Every volume has this check, so it is only of interest when it fails.
                if !matches!(status.activity, Activity::Check(_)) || status.trouble.is_some() {
                    summary.push(format!("{name}: {}{progress}", status.phase));
                }
                activities.push(json!({
                    "activity": name,
                    "phase": status.phase,
                    "bytes": bytes,
                    "error": status.trouble.map(|trouble| &trouble.error.message),
                    "failures_in_row": status.trouble.map_or(0, |trouble| trouble.failures),
                }));
            }
            let phase = self.machine.phase(context);
            summary.insert(0, phase.clone());
            json!({ "summary": summary.join("; "), "phase": phase, "activities": activities })
        })
    }
}

impl Volume {
    fn step(&mut self, ctx: &ActorContext<Self>, input: Input<Activity>) {
        let node = Arc::clone(&self.args.context.node);
        with_context(&node, self.started, |context| {
            for effect in self.machine.step(context, input) {
                match effect {
                    Effect::Run(activity, operation) => self.run(ctx, activity, operation),
                    Effect::Release(activity) => self.release(&activity),
                    Effect::Warn(activity, error) => {
                        let activity = activity.describe(context);
                        warn!(volume = %self.args.id, activity, %error, "work on a volume has failed");
                        ctx.record_error(format!("{activity}: {error}"));
                    }
                    Effect::SetTimer(after) => self.timer = Some(ctx.send_after(after, Msg::Changed)),
                }
            }
            self.publish_troubles(context);
        });
    }

    fn run(&mut self, ctx: &ActorContext<Self>, activity: Activity, operation: Operation) {
        if let Operation::Write(command) = &operation {
            self.log_backup(command);
        }
        let mut resources = self.resources.remove(&activity).unwrap_or_else(|| Resources::new(None));
        let Args { context, limits, .. } = self.args.clone();
        let work = async move {
            let result = execute(&context, &limits, &mut resources, operation).await;
            (resources, result)
        };
        let name = activity.clone();
        self.running
            .insert(activity, ctx.spawn_task("operation", work, |result| Msg::Finished(name, result)));
    }

    fn release(&mut self, activity: &Activity) {
        self.running.remove(activity);
        self.resources.remove(activity);
    }

    fn log_backup(&mut self, command: &Command) {
        let Command::Data(data) = command else { return };
        let DataCommand::ReportBackup { volume: Some(volume), result } = data else { return };
        if self.reported.replace(Box::new(command.clone())).as_deref() == Some(command) {
            return;
        }
        let begun_at = result.as_ref().map_or_else(|failure| failure.begun_at, |saved| saved.begun_at);
        record_duration(result.is_ok(), self.args.context.node.now().since(begun_at));
        if let Ok(saved) = result {
            info!(%volume, backup = saved.id, "a volume is backed up");
        }
    }

    fn bytes_of(&self, activity: &Activity) -> Option<u64> {
        let progress = &self.args.context.node.channels.volumes;
        match activity {
            Activity::Receive(id) => progress.transfer_bytes(*id).map(|bytes| bytes.0),
            Activity::BackUp => progress.backup(&self.args.id).map(|backup| backup.bytes.0),
            _ => None,
        }
    }

    /// Failed backups, syncs and mounts are left out, because the replicated state has them.
    fn publish_troubles(&mut self, context: &Context<'_>) {
        let unreported = self
            .machine
            .activities()
            .filter(|it| !matches!(it.activity, Activity::BackUp | Activity::Sync | Activity::Mount));
        let troubles: Vec<VolumeTrouble> = unreported
            .filter_map(|status| {
                let trouble = status.trouble?;
                Some(VolumeTrouble {
                    transfer: if let Activity::Receive(id) = status.activity { Some(*id) } else { None },
                    prevents_creation: matches!(status.activity, Activity::Create(_))
                        && trouble.error.kind == ErrorKind::Failed,
                    activity: status.activity.describe(context),
                    error: trouble.error.message.clone(),
                    failures: trouble.failures,
                })
            })
            .collect();
        if *self.troubles != troubles {
            self.troubles = troubles.into();
            self.args.context.node.channels.volumes.show_troubles(&self.args.id, &self.troubles);
        }
    }
}
