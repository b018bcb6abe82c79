//! Writes backups of the cluster at the times that the node's settings name.
//!
//! - owns: the time of the next backup
//! - messages from: its own timer and task
//! - fails when: a backup panics
//! - restarted by: the daemon's root, without limit
//!
//! # Why
//! The newest file says when the next one is due. So a node that was off at that time makes up for it, and a new directory
//! gets its first backup at once, which shows whether the settings are right.
//!
//! The directory is often on a file server, which may hang. So it is touched in tasks alone, on threads that may wait for it.

pub mod images;
pub mod store;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use futures::future::BoxFuture;
use mill_drivers_system::clock::{Clock, time_zone};
use mill_model::Timestamp;
use mill_model::schedule::Schedule;
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::sync::watch;
use tracing::{info, warn};

use crate::kit::{Actor, ActorContext, Crash, TaskHandle, TaskPanicked, TimerHandle};
use crate::raft::PublishedState;

/// Messages to the actor.
#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    /// The time of the newest backup is known. `None` if there is none.
    Found(Result<Option<Timestamp>, TaskPanicked>),
    /// A backup may be due.
    Look,
    Written(Result<Result<(), String>, TaskPanicked>),
}

/// Backups that a node writes by itself.
#[derive(Clone)]
pub struct BackupPlan {
    pub schedule: Schedule,
    /// Returns the time of the newest backup. `None` if there is none.
    pub newest: OnDisk<Option<Timestamp>>,
    /// Writes a backup, or says why it can't.
    pub write: OnDisk<Result<(), String>>,
}

/// Work that may wait for a disk, on a thread of its own.
pub type OnDisk<T> = Arc<dyn Fn() -> BoxFuture<'static, T> + Send + Sync>;

#[derive(Clone)]
pub struct Args {
    pub plan: BackupPlan,
    pub clock: Arc<dyn Clock>,
    pub published: PublishedState,
    /// Channel that says why the last backup failed. `None` if it didn't.
    pub trouble: watch::Sender<Option<String>>,
}

pub struct Backups {
    args: Args,
    /// `None` if the schedule names no further time.
    due: Option<Timestamp>,
    writing: Option<TaskHandle>,
    timer: Option<TimerHandle>,
    _finding: TaskHandle,
}

impl Actor for Backups {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        let finding = ctx.spawn_task("find", (args.plan.newest)(), Msg::Found);
        Ok(Self { args, due: None, writing: None, timer: None, _finding: finding })
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Found(newest) => {
                let now = self.args.clock.now();
                self.due =
                    newest?.map_or(Some(now), |at| self.args.plan.schedule.next_after(at, time_zone()));
                self.look(ctx);
            }
            Msg::Look if self.writing.is_some() => {
                warn!("a backup is slow");
                self.args
                    .trouble
                    .send_replace(Some("the backup is slow: check that the disk responds".to_owned()));
            }
            Msg::Look => self.look(ctx),
            Msg::Written(written) => self.written(ctx, written?),
        }
        Ok(())
    }

    fn observe(&self) -> Value {
        json!({ "due": self.due, "writing": self.writing.is_some() })
    }
}

impl Backups {
    fn look(&mut self, ctx: &ActorContext<Self>) {
        let is_due = self.due.is_some_and(|due| due <= self.args.clock.now());
        // A rehearsal may have the real cluster's directory, and would displace its files.
        let is_real = |cluster: &mill_fsm::Cluster| cluster.is_bootstrapped() && !cluster.is_rehearsal;
        if is_due && is_real(&self.args.published.cluster.borrow()) {
            self.writing = Some(ctx.spawn_task("write", (self.args.plan.write)(), Msg::Written));
            self.timer = Some(ctx.send_after(ctx.timings().backup_retry, Msg::Look));
        } else {
            self.timer = Some(ctx.send_after(ctx.timings().backup_look, Msg::Look));
        }
    }

    fn written(&mut self, ctx: &ActorContext<Self>, written: Result<(), String>) {
        self.writing = None;
        let now = self.args.clock.now();
        let next = self.args.plan.schedule.next_after(now, time_zone());
        match written {
            Ok(()) => {
                info!("a backup is written");
                self.due = next;
                self.args.trouble.send_replace(None);
            }
            Err(reason) => {
                warn!(reason, "a backup wasn't written");
                let again = now.after(ctx.timings().backup_retry);
                self.due = Some(next.map_or(again, |next| next.min(again)));
                self.args.trouble.send_replace(Some(reason));
            }
        }
        self.look(ctx);
    }
}
