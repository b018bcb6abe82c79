//! Samples the resource use of this node's containers every few seconds.
//!
//! - owns: the last sample
//! - messages from: its own timer and task
//! - fails when: a sample panics
//! - restarted by: the daemon's root, without limit; it takes two samples to know the use of each container again
//!
//! # Why
//!
//! The list of groups comes from the kernel, not from the agent. So there are numbers while an alloc's actor
//! restarts, and for allocs that the leader doesn't know of yet. Nothing of this is replicated, because it belongs to
//! this node and is outdated within seconds.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use mill_api::nodes::Usage;
use mill_drivers::node_drivers::Drivers;
use mill_drivers_runtime::containers::{self, ContainerError, OomKills};
use mill_model::{ContainerName, Millicores};
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{debug, warn};

use crate::channels::ContainerUsage;
use crate::kit::{Actor, ActorContext, Crash, TaskHandle, TaskPanicked, TimerHandle};

/// Processes of each container that the kernel killed because memory ran out. Without the containers that lost none.
pub type ContainerOomKills = BTreeMap<ContainerName, OomKills>;

/// Messages to the metrics actor.
#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    /// Time to look.
    Look,
    Looked(Result<Result<UsageSample, ContainerError>, TaskPanicked>),
}

#[derive(Debug)]
pub struct UsageSample {
    at: Instant,
    used: BTreeMap<ContainerName, containers::Usage>,
}

#[derive(Clone)]
pub struct Args {
    /// The node's hands.
    pub drivers: Drivers,
    /// Channel on which the last sample is published.
    pub used: watch::Sender<Arc<ContainerUsage>>,
    /// Channel that changes when a process was killed for memory.
    pub oom_kills: watch::Sender<Arc<ContainerOomKills>>,
}

pub struct Metrics {
    args: Args,
    last: Option<UsageSample>,
    /// Looks in a row that came to nothing.
    failed: u32,
    looking: TaskHandle,
    due: Option<TimerHandle>,
}

impl Actor for Metrics {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        let looking = look(ctx, &args.drivers);
        Ok(Self { args, last: None, failed: 0, looking, due: None })
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Look => self.looking = look(ctx, &self.args.drivers),
            Msg::Looked(seen) => {
                self.looked(seen?);
                self.due = Some(ctx.send_after(ctx.timings().usage_every, Msg::Look));
            }
        }
        Ok(())
    }

    fn observe(&self) -> Value {
        let used = self.args.used.borrow();
        let total = used.values().fold(Usage::default(), Usage::plus);
        json!({ "containers": used.len(), "cpu": total.cpu, "memory": total.memory, "failed_looks": self.failed })
    }
}

fn look(ctx: &ActorContext<Metrics>, drivers: &Drivers) -> TaskHandle {
    let containers = drivers.containers.clone();
    let look = async move {
        let used = containers.usage().await?;
        Ok(UsageSample { at: Instant::now(), used })
    };
    ctx.spawn_task("look", look, Msg::Looked)
}

impl Metrics {
    fn looked(&mut self, seen: Result<UsageSample, ContainerError>) {
        match seen {
            Ok(seen) => {
                self.failed = 0;
                self.tell_kills(&seen);
                if let Some(last) = self.last.replace(seen) {
                    self.show(&last);
                }
            }
            // What can't be measured any more isn't shown as if it were.
            Err(error) => {
                match self.failed {
                    0 => warn!(%error, "failed to measure the containers' resource usage"),
                    _ => debug!(%error, "failed to measure the containers' resource usage"),
                }
                self.failed = self.failed.saturating_add(1);
                self.last = None;
                self.args.used.send_replace(Arc::default());
            }
        }
    }

    fn tell_kills(&self, seen: &UsageSample) {
        let kills = seen.used.iter().filter_map(|(name, usage)| Some((name.clone(), usage.oom?)));
        let kills: ContainerOomKills = kills.collect();
        self.args.oom_kills.send_if_modified(|known| {
            let is_new = **known != kills;
            if is_new {
                *known = Arc::new(kills);
            }
            is_new
        });
    }

    fn show(&self, before: &UsageSample) {
        let Some(now) = &self.last else { return };
        let millis = now.at.duration_since(before.at).as_micros() / 1000;
        let of_container = |(name, usage): (&ContainerName, &containers::Usage)| {
            // One that wasn't there at the last look has used all of its time since.
            let earlier = before.used.get(name).map(|usage| usage.cpu_time).unwrap_or_default();
            let spent = usage.cpu_time.saturating_sub(earlier).as_micros();
            let cpu = u32::try_from(spent.checked_div(millis)?).unwrap_or(u32::MAX);
            Some((name.clone(), Usage { cpu: Millicores(cpu), memory: usage.memory }))
        };
        self.args.used.send_replace(Arc::new(now.used.iter().filter_map(of_container).collect()));
    }
}
