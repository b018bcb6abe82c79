//! Starts the runs of one actor, one after another, until its restart policy or its parent ends it.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Fuse, FusedFuture as _};
use mill_model::limits;
use ractor::ActorRuntime;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use super::actor::Crash;
use super::any_actor::ActorFactory;
use super::context::ChildError;
use super::mailbox::{Mailbox, Slot};
use super::ractor_adapter::{AdapterArgs, RactorAdapter};
use super::run::{ActorRun, RunEnd, TreeContext};
use super::stats::LifecycleState;
use super::tree_node::{ActorNode, SupervisorCommand};

/// Policy for restarting an actor whose run has ended, and for the effect of its crashes on its parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restart {
    /// After every end, even a graceful one. Too many ends crash the parent.
    Always,
    /// After a crash; too many crash the parent.
    OnCrash,
    /// After a crash, however many: for actors whose crashes say nothing about their parent, such as an alloc's.
    Forever,
    /// Not at all: it is forgotten.
    Never,
}

/// Supervises one actor over all its runs.
pub(super) struct Supervisor {
    slot: Arc<Slot>,
    pub(super) node: Arc<ActorNode>,
    factory: ActorFactory,
    restart: Restart,
    parent: Option<Arc<ActorRun>>,
    /// Fired when the parent's run, or the tree, is over.
    pub(super) orphaned: CancellationToken,
    tree: Arc<TreeContext>,
    commands: mpsc::UnboundedReceiver<SupervisorCommand>,
    /// Receives the result of the first start. If that fails, there is no second.
    pub(super) first_start: Option<oneshot::Sender<Result<(), Crash>>>,
    /// Crashes in a row: they make the pauses longer.
    crashes: u32,
    /// The crashes among them that were the actor's own fault, which count towards its limit.
    faults: u32,
    last_crash: Option<Instant>,
    must_stop: bool,
    restart_requests: Vec<oneshot::Sender<()>>,
}

/// A run, and a future that completes when its actor has exited.
struct RunHandle {
    run: Arc<ActorRun>,
    exited: Fuse<BoxFuture<'static, ()>>,
}

enum Next {
    Finish,
    Now,
    After(Duration),
}

/// Starts a child of a run. Returns its slot, which is that of its predecessor if an address of that one still exists.
pub(super) fn start_child(
    parent: &Arc<ActorRun>,
    name: String,
    slot: Slot,
    factory: ActorFactory,
    restart: Restart,
) -> Result<Arc<Slot>, ChildError> {
    let mut children = parent.node.children();
    if children.closed || parent.is_closed() || parent.ended.is_cancelled() {
        return Err(ChildError::Stopping { path: slot.path });
    }
    if children.active.contains_key(&name) {
        return Err(ChildError::Duplicate { path: slot.path });
    }

    let predecessor = children.stopping.iter().rev().find(|node| node.name == name).cloned();
    let slot = children.reuse_slot(&name, slot);
    let mut supervisor =
        Supervisor::new(name.clone(), Arc::clone(&slot), factory, restart, Arc::clone(&parent.tree));
    supervisor.orphaned = parent.ended.clone();
    supervisor.parent = Some(Arc::clone(parent));
    children.active.insert(name, Arc::clone(&supervisor.node));
    supervisor.spawn(predecessor);
    Ok(slot)
}

impl Supervisor {
    pub(super) fn new(
        name: String,
        slot: Arc<Slot>,
        factory: ActorFactory,
        restart: Restart,
        tree: Arc<TreeContext>,
    ) -> Self {
        let (node, commands) = ActorNode::new(slot.path.clone(), name, factory.kind);
        Self {
            slot,
            node,
            factory,
            restart,
            parent: None,
            orphaned: CancellationToken::new(),
            tree,
            commands,
            first_start: None,
            crashes: 0,
            faults: 0,
            last_crash: None,
            must_stop: false,
            restart_requests: Vec::new(),
        }
    }

    /// Starts the supervisor's task. Without a predecessor, the first run begins at once, so that it accepts messages.
    pub(super) fn spawn(mut self, predecessor: Option<Arc<ActorNode>>) {
        let first_run = predecessor.is_none().then(|| self.launch());
        tokio::spawn(self.supervise(first_run, predecessor));
    }

    async fn supervise(mut self, mut handle: Option<RunHandle>, predecessor: Option<Arc<ActorNode>>) {
        if let Some(predecessor) = predecessor {
            predecessor.ended.cancelled().await;
        }
        let mut begun = handle.is_some();
        loop {
            // A run that has begun is supervised to its end. After a stop command, no other run begins.
            if handle.is_none() && !self.may_start() {
                break;
            }
            if handle.is_none() && begun {
                self.node.stats.restarted();
            }
            begun = true;
            let mut current = handle.take().unwrap_or_else(|| self.launch());
            self.wait_for_exit(&mut current).await;
            let end = self.clean_up(&current.run).await;
            match self.next(end) {
                Next::Finish => break,
                Next::Now => {}
                Next::After(delay) => self.pause(delay).await,
            }
        }
        self.finish();
    }

    /// Begins a run.
    fn launch(&mut self) -> RunHandle {
        let run = Arc::new(ActorRun::new(Arc::clone(&self.node), Arc::clone(&self.tree)));
        self.node.children().closed = false;
        self.node.stats.set_status(LifecycleState::Starting);
        self.node.set_current(Some(Arc::clone(&run)));
        let args = AdapterArgs {
            slot: Arc::clone(&self.slot),
            run: Arc::clone(&run),
            factory: self.factory.clone(),
        };
        let exited = match ActorRuntime::spawn_instant(None, RactorAdapter, args) {
            Ok((actor, started)) => {
                self.slot.set(Some(Mailbox::attach(actor, Arc::clone(&run))));
                let exited = async move {
                    if let Ok(Ok(ended)) = started.await {
                        let _ = ended.await;
                    }
                };
                exited.boxed().fuse()
            }
            Err(error) => {
                run.record_end(RunEnd::Crashed(error.into()));
                std::future::ready(()).boxed().fuse()
            }
        };
        for asked in self.restart_requests.drain(..) {
            let _ = asked.send(());
        }
        RunHandle { run, exited }
    }

    /// Waits until a run has ended. Stops or kills it on a command, or when the parent ends.
    async fn wait_for_exit(&mut self, handle: &mut RunHandle) {
        let mut killed = false;
        loop {
            tokio::select! {
                biased;
                () = &mut handle.exited => break,
                () = self.orphaned.cancelled(), if !killed => {
                    killed = true;
                    handle.run.kill();
                }
                () = handle.run.started.cancelled(), if self.first_start.is_some() => self.report_first_start(Ok(())),
                () = handle.run.stop_requested.cancelled() => {
                    let deadline = Instant::now() + self.tree.timings.shutdown_deadline;
                    self.stop_gracefully(handle, deadline).await;
                    break;
                }
                Some(command) = self.commands.recv() => match command {
                    SupervisorCommand::Stop { deadline } => {
                        self.must_stop = true;
                        self.stop_gracefully(handle, deadline).await;
                        break;
                    }
                    SupervisorCommand::Restart(asked) => {
                        info!(actor = %self.node.path, "actor restarted by hand");
                        self.restart_requests.push(asked);
                        handle.run.record_end(RunEnd::ManualRestart);
                        handle.run.kill();
                    }
                },
            }
        }
        if handle.run.started.is_cancelled() {
            self.report_first_start(Ok(()));
        }
    }

    /// Stops a run, children first. Actors that haven't stopped by the deadline are killed.
    async fn stop_gracefully(&self, handle: &mut RunHandle, deadline: Instant) {
        let children = {
            let mut children = self.node.children();
            children.closed = true;
            children.all()
        };
        self.node.stats.set_status(LifecycleState::Stopping);
        // The parent keeps a quarter of the time, so that its `stop` runs even if a child hangs.
        let now = Instant::now();
        let children_deadline = now + deadline.saturating_duration_since(now) * 3 / 4;
        for child in &children {
            child.send(SupervisorCommand::Stop { deadline: children_deadline });
        }
        let graceful = async {
            for child in &children {
                child.ended.cancelled().await;
            }
            handle.run.stop_gracefully();
            (&mut handle.exited).await;
        };
        let in_time = tokio::select! {
            biased;
            () = graceful => true,
            () = self.orphaned.cancelled() => false,
            () = tokio::time::sleep_until(deadline) => {
                warn!(actor = %self.node.path, "actor did not stop in time, killed");
                false
            }
        };
        if !in_time {
            handle.run.kill();
            if !handle.exited.is_terminated() {
                (&mut handle.exited).await;
            }
        }
    }

    /// Waits until the children, tasks and timers of a run have ended.
    async fn clean_up(&self, run: &ActorRun) -> Option<RunEnd> {
        run.close();
        self.slot.set(None);
        if self.node.stats.status() != LifecycleState::Stopping {
            self.node.stats.set_status(LifecycleState::Restarting);
        }
        run.ended.cancel();
        run.tasks.close();
        let children = self.node.children().all();
        for child in children {
            child.ended.cancelled().await;
        }
        run.tasks.wait().await;
        self.node.stats.idle();
        self.node.set_current(None);
        run.take_end()
    }

    /// Returns true if another run may begin. Reads the commands that arrived while no task was listening.
    fn may_start(&mut self) -> bool {
        while let Ok(command) = self.commands.try_recv() {
            match command {
                SupervisorCommand::Stop { .. } => self.must_stop = true,
                SupervisorCommand::Restart(asked) => self.restart_requests.push(asked),
            }
        }
        !self.must_stop && !self.orphaned.is_cancelled()
    }

    fn next(&mut self, end: Option<RunEnd>) -> Next {
        if self.must_stop || self.orphaned.is_cancelled() {
            return Next::Finish;
        }
        let crash = match end {
            Some(RunEnd::ManualRestart) => return Next::Now,
            Some(RunEnd::Stopped) if self.restart != Restart::Always => return Next::Finish,
            Some(RunEnd::Stopped) => Crash::because("it stopped unexpectedly"),
            Some(RunEnd::Crashed(crash)) => crash,
            None => Crash::because("it exited without a reason"),
        };
        if let Some(first) = self.first_start.take() {
            let _ = first.send(Err(crash));
            return Next::Finish;
        }
        if self.restart == Restart::Never {
            warn!(actor = %self.node.path, error = %crash, "actor crashed, not restarted");
            return Next::Finish;
        }
        let forgiven_after = self.tree.timings.actor_forgiven_after;
        if self.last_crash.is_none_or(|last| last.elapsed() >= forgiven_after) {
            self.crashes = 0;
            self.faults = 0;
        }
        self.crashes = self.crashes.saturating_add(1);
        self.faults = self.faults.saturating_add(u32::from(!crash.is_external()));
        self.last_crash = Some(Instant::now());
        if self.restart != Restart::Forever && self.faults > limits::ACTOR_CRASHES_MAX {
            self.give_up(&crash);
            return Next::Finish;
        }
        let delay = self.tree.timings.actor_delay(self.crashes);
        warn!(actor = %self.node.path, error = %crash, crashes = self.crashes, ?delay, "actor crashed, restarting");
        Next::After(delay)
    }

    fn give_up(&self, crash: &Crash) {
        error!(actor = %self.node.path, error = %crash, crashes = self.crashes, "actor keeps crashing, given up");
        let _ = self.node.gave_up.set(crash.to_string());
        if let Some(parent) = &self.parent {
            parent.fail(Crash::because(format!("child `{}` keeps crashing: {crash}", self.node.name)));
        }
    }

    /// Waits before the next run. A command or the parent's end cuts the pause short.
    async fn pause(&mut self, delay: Duration) {
        tokio::select! {
            biased;
            () = self.orphaned.cancelled() => {}
            Some(command) = self.commands.recv() => match command {
                SupervisorCommand::Stop { .. } => self.must_stop = true,
                SupervisorCommand::Restart(asked) => self.restart_requests.push(asked),
            },
            () = tokio::time::sleep(delay) => {}
        }
    }

    fn report_first_start(&mut self, up: Result<(), Crash>) {
        if let Some(first) = self.first_start.take() {
            let _ = first.send(up);
        }
    }

    fn finish(self) {
        self.node.stats.set_status(LifecycleState::Stopped);
        if let Some(parent) = &self.parent {
            let mut children = parent.node.children();
            let is_self = |node: &Arc<ActorNode>| Arc::ptr_eq(node, &self.node);
            if children.active.get(&self.node.name).is_some_and(is_self) {
                children.active.remove(&self.node.name);
                // If the actor ended by itself, a later actor of the same name is a different one. If it ended with
                // its parent, it comes back.
                if !parent.ended.is_cancelled() {
                    children.forget(&self.node.name);
                }
            }
            children.stopping.retain(|node| !is_self(node));
        }
        self.node.ended.cancel();
    }
}
