//! Runs a member's background jobs, each as an actor of its own.
//!
//! - owns: the job's current work
//! - messages from: the published state, role, keys and gossip; its own task
//! - fails when: the work panics
//! - restarted by: the daemon's root, without limit
//!
//! A job is one function, a [`Plan`], that compares the state with the node and returns the work that is due. It is
//! called at the start, after each change and after each work, but never during work. So work that has failed pauses
//! before it ends, and periodic work ends with a pause.

mod disk_mounts;
mod durations;
mod each;
mod file_servers;
mod image_copies;
mod key_rotation;
mod level;
mod provider;
mod registration;
mod removal_check;
mod revocation;
mod state_backups;
mod store_prune;
mod unseal;
mod volume_adoption;
mod volume_backups;
mod volume_removal;
mod volume_transfers;
mod volume_watch;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use mill_drivers::node_drivers::NodeDrivers;
use mill_fsm::{Cluster, Command, CommandOutput};
use mill_model::Timestamp;
use serde_json::{Value, json};
use strum::IntoStaticStr;
use thiserror::Error;

use crate::kit::{
    Actor, ActorContext, Address, AskError, ChildError, Crash, Restart, TaskHandle, TaskPanicked,
};
use crate::member::MemberContext;
use crate::raft::{self, ProposeError};

/// Starts all jobs as children of the caller.
pub(crate) fn start<O: NodeDrivers>(
    ctx: &ActorContext<impl Actor>,
    node: &Arc<MemberContext<O>>,
    raft: &Address<raft::Msg>,
) -> Result<(), ChildError> {
    let log = Log { raft: raft.clone(), deadline: node.timings.write_deadline };
    let start = |name: &str, plan: Plan<O>| {
        let args = Args { node: Arc::clone(node), log: log.clone(), plan };
        ctx.spawn_child::<Job<O>>(name, args, Restart::Forever).map(drop)
    };
    start("disk-mounts", disk_mounts::plan)?;
    start("durations", durations::plan)?;
    start("file-servers", file_servers::plan)?;
    start("image-copies", image_copies::plan)?;
    start("key-rotation", key_rotation::plan)?;
    start("level", level::plan)?;
    start("provider", provider::plan)?;
    start("provider-servers", provider::plan_servers)?;
    start("registration", registration::plan)?;
    start("removal-check", removal_check::plan)?;
    start("revocation", revocation::plan)?;
    start("state-backups", state_backups::plan)?;
    start("store-prune", store_prune::plan)?;
    start("unseal", unseal::plan)?;
    start("volume-adoption", volume_adoption::plan)?;
    start("volume-backups", volume_backups::plan)?;
    start("volume-expiry", volume_removal::plan_expiry)?;
    start("volume-removal", volume_removal::plan)?;
    start("volume-transfers", volume_transfers::plan)?;
    start("volume-watch", volume_watch::plan)?;
    Ok(())
}

/// Returns the work that is due. `None` if there is none until something changes.
type Plan<O> = fn(Arc<MemberContext<O>>, Log) -> Option<Work>;

type Work = BoxFuture<'static, ()>;

/// Work that waits for a time, or for a change of the state. It ends earlier too, since the machine's clock may be set.
fn wait_until<O: NodeDrivers>(node: &MemberContext<O>, seen: Arc<Cluster>, due: Timestamp) -> Work {
    let mut published = node.published.cluster.subscribe();
    let pause = due.since(node.now()).min(node.timings.backup_look);
    Box::pin(async move {
        drop(tokio::time::timeout(pause, published.wait_for(|cluster| !Arc::ptr_eq(cluster, &seen))).await);
    })
}

/// A job's access to the replicated log.
#[derive(Clone)]
struct Log {
    raft: Address<raft::Msg>,
    deadline: Duration,
}

/// Reason why a command wasn't applied.
#[derive(Debug, Error)]
enum WriteError {
    #[error(transparent)]
    Unanswered(#[from] AskError),
    #[error(transparent)]
    Refused(#[from] ProposeError),
}

impl Log {
    /// Has a command applied by whichever node leads.
    async fn write(&self, command: Command) -> Result<CommandOutput, WriteError> {
        Ok(self.raft.ask(self.deadline, |reply| raft::Msg::Write { command, reply }).await??)
    }

    /// Waits until this node's state has everything that any client was told before.
    async fn catch_up(&self) -> Result<(), AskError> {
        self.raft.ask(self.deadline, raft::Msg::Read).await
    }

    /// Has a command applied only if this node leads. Another leader decides anew.
    async fn propose(&self, command: Command) -> Result<CommandOutput, WriteError> {
        Ok(self.raft.ask(self.deadline, |reply| raft::Msg::Propose { command, reply }).await??)
    }
}

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
enum Msg {
    Changed,
    Done(Result<(), TaskPanicked>),
}

#[derive(Clone)]
struct Args<O> {
    node: Arc<MemberContext<O>>,
    log: Log,
    plan: Plan<O>,
}

struct Job<O> {
    args: Args<O>,
    work: Option<TaskHandle>,
}

impl<O: NodeDrivers> Actor for Job<O> {
    type Msg = Msg;
    type Args = Args<O>;

    async fn start(ctx: &ActorContext<Self>, args: Args<O>) -> Result<Self, Crash> {
        let MemberContext { published, channels, .. } = &*args.node;
        ctx.watch(published.cluster.subscribe(), || Msg::Changed);
        ctx.watch(published.role.subscribe(), || Msg::Changed);
        ctx.watch(channels.seen.subscribe(), || Msg::Changed);
        ctx.watch(channels.mesh_keys.subscribe(), || Msg::Changed);
        ctx.watch(channels.keys_in_use.subscribe(), || Msg::Changed);
        ctx.watch(channels.is_unsealed.subscribe(), || Msg::Changed);
        let mut job = Self { args, work: None };
        job.handle(ctx, Msg::Changed).await?;
        Ok(job)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Changed if self.work.is_some() => return Ok(()),
            Msg::Changed => {}
            Msg::Done(result) => result?,
        }
        let Args { node, log, plan } = self.args.clone();
        self.work = plan(node, log).map(|work| ctx.spawn_task("work", work, Msg::Done));
        Ok(())
    }

    fn observe(&self) -> Value {
        json!({ "working": self.work.is_some() })
    }
}
