//! A containerd of Mill's own, where the machine has none.
//!
//! - owns: nothing; the process is in a session of its own and outlives the daemon
//! - messages from: its process's end
//! - fails when: containerd can't be started, or has ended
//! - restarted by: the node's root, however often; it finds the process that runs, or starts one

use std::path::PathBuf;
use std::sync::Arc;

use mill_drivers_runtime::containers::managed_containerd::{self, ManagedContainerd, OwnConfig};
use mill_drivers_system::process::{ProcessError, keep_small};
use serde_json::json;
use strum::IntoStaticStr;
use tracing::warn;

use crate::kit::{Actor, ActorContext, Crash, TaskHandle, TaskPanicked, TimerHandle};

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    /// The process has ended, or can't be watched.
    Ended,
    /// It has been at work for a while.
    Later,
    /// Result of keeping containerd's log within its size limit.
    Kept(Result<Result<(), ProcessError>, TaskPanicked>),
}

pub struct Containerd {
    own: Arc<ManagedContainerd>,
    log: PathBuf,
    later: TimerHandle,
    keeping: Option<TaskHandle>,
    _watching: TaskHandle,
}

impl Actor for Containerd {
    type Msg = Msg;
    type Args = OwnConfig;

    async fn start(ctx: &ActorContext<Self>, config: OwnConfig) -> Result<Self, Crash> {
        let own = Arc::new(ManagedContainerd::ensure(&config, Arc::clone(ctx.timings())).await?);
        let watched = Arc::clone(&own);
        let watching = ctx.spawn_task("watch", async move { watched.ended().await }, |_| Msg::Ended);
        let later = ctx.send_after(ctx.timings().collect_every, Msg::Later);
        Ok(Self { own, log: managed_containerd::log(&config), later, keeping: None, _watching: watching })
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Ended => return Err(Crash::because("containerd has ended")),
            Msg::Later => {
                let log = self.log.clone();
                self.keeping =
                    Some(ctx.spawn_task("keep-small", async move { keep_small(&log).await }, Msg::Kept));
            }
            Msg::Kept(result) => {
                self.keeping = None;
                self.later = ctx.send_after(ctx.timings().collect_every, Msg::Later);
                if let Err(error) = result? {
                    warn!(%error, "failed to trim containerd's log");
                }
            }
        }
        Ok(())
    }

    fn observe(&self) -> serde_json::Value {
        json!({ "pid": self.own.pid(), "socket": self.own.socket() })
    }
}
