//! Asks the container runtime every few seconds whether it answers, and publishes if it is silent.
//!
//! - owns: when the silence began
//! - messages from: its own timer and task
//! - fails when: a question panics
//! - restarted by: the daemon's root, without limit
//!
//! # Why
//! A runtime that hangs takes orders and never answers them. Replicas would wait there while other nodes have room. One whose
//! disk has turned read-only answers, but starts nothing, so it counts as silent too.

#[cfg(test)]
mod tests;

use mill_drivers::node_drivers::Drivers;
use mill_drivers_runtime::containers::ContainerError;
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::kit::{Actor, ActorContext, Crash, TaskHandle, TaskPanicked, TimerHandle};

/// Messages to the probe.
#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    Ask,
    Answered(Result<Result<(), ProbeError>, TaskPanicked>),
}

#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    #[error(transparent)]
    Runtime(#[from] ContainerError),
    #[error("the data directory is read-only")]
    ReadOnly,
}

#[derive(Clone)]
pub struct Args {
    pub drivers: Drivers,
    /// Channel that says whether the runtime is silent.
    pub is_silent: watch::Sender<bool>,
}

pub struct RuntimeProbe {
    args: Args,
    asked_at: Instant,
    /// Time of the first question of those in a row that had no answer.
    silent_since: Option<Instant>,
    asking: TaskHandle,
    due: Option<TimerHandle>,
}

impl Actor for RuntimeProbe {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        let asking = ask(ctx, &args.drivers);
        Ok(Self { args, asked_at: Instant::now(), silent_since: None, asking, due: None })
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Ask => {
                self.asked_at = Instant::now();
                self.asking = ask(ctx, &self.args.drivers);
            }
            Msg::Answered(answer) => {
                self.answered(ctx, answer?);
                self.due = Some(ctx.send_after(ctx.timings().runtime_probe, Msg::Ask));
            }
        }
        Ok(())
    }

    fn observe(&self) -> Value {
        json!({ "silent_s": self.silent_since.map(|since| since.elapsed().as_secs()) })
    }
}

fn ask(ctx: &ActorContext<RuntimeProbe>, drivers: &Drivers) -> TaskHandle {
    let drivers = drivers.clone();
    let within = ctx.timings().runtime_probe;
    let probe = async move {
        drivers.containers.probe(within).await?;
        if drivers.records.is_read_only().await { Err(ProbeError::ReadOnly) } else { Ok(()) }
    };
    ctx.spawn_task("ask", probe, Msg::Answered)
}

impl RuntimeProbe {
    fn answered(&mut self, ctx: &ActorContext<Self>, answer: Result<(), ProbeError>) {
        let was_silent = *self.args.is_silent.borrow();
        match answer {
            Ok(()) => {
                self.silent_since = None;
                if was_silent {
                    info!("the container runtime answers again");
                    self.args.is_silent.send_replace(false);
                }
            }
            Err(error) => {
                let since = *self.silent_since.get_or_insert(self.asked_at);
                if !was_silent && since.elapsed() >= ctx.timings().runtime_silence {
                    warn!(%error, "the container runtime doesn't answer");
                    self.args.is_silent.send_replace(true);
                }
            }
        }
    }
}
