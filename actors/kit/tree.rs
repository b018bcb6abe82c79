//! Starts and stops a tree of actors.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use mill_model::Timings;
use thiserror::Error;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::Span;

use super::actor::{Actor, Crash, Message};
use super::address::Address;
use super::any_actor::ActorFactory;
use super::introspect::Introspect;
use super::mailbox::Slot;
use super::run::TreeContext;
use super::supervisor::{Restart, Supervisor};
use super::tree_node::{ActorNode, ActorPath, SupervisorCommand};

/// A running tree of actors. Dropping it kills them.
pub struct ActorTree<M> {
    root: Address<M>,
    node: Arc<ActorNode>,
    timings: Arc<Timings>,
    dropped: CancellationToken,
}

/// Error of starting an actor tree. Nothing of the tree is left.
#[derive(Debug, Error)]
#[error("failed to start `{name}`")]
pub struct StartError {
    /// The root's name.
    pub name: String,
    pub source: Box<dyn Error + Send + Sync>,
}

/// Actors that couldn't be stopped, because they hold a thread without an await. The process should exit.
#[derive(Debug, Error)]
#[error("did not stop within {deadline:?}: {}", list(.stuck))]
pub struct StopError {
    pub deadline: Duration,
    pub stuck: Vec<ActorPath>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TreeEnd {
    /// The tree has stopped gracefully, on request or by itself.
    Stopped,
    /// The root crashed too often, or a child of it did.
    GaveUp {
        /// The root's last crash.
        error: String,
    },
}

impl<M: Message> ActorTree<M> {
    /// Starts a tree with `A` at its root, and waits until that is up.
    ///
    /// The current tracing span becomes the parent of each actor's.
    ///
    /// # Errors
    /// The root's first start failed. Later crashes restart it, up to the budget.
    pub async fn start<A: Actor<Msg = M>>(
        name: &str,
        args: A::Args,
        timings: Arc<Timings>,
    ) -> Result<Self, StartError> {
        let slot = Arc::new(Slot::new::<A>(ActorPath::root(name)));
        let root = Address::new(Arc::clone(&slot));
        let context = Arc::new(TreeContext { timings: Arc::clone(&timings), span: Span::current() });
        let factory = ActorFactory::new::<A>(args);
        let mut supervisor = Supervisor::new(name.to_owned(), slot, factory, Restart::OnCrash, context);
        let (first_start, started) = oneshot::channel();
        supervisor.first_start = Some(first_start);
        let tree =
            Self { root, node: Arc::clone(&supervisor.node), timings, dropped: supervisor.orphaned.clone() };
        supervisor.spawn(None);

        match started.await.unwrap_or_else(|_| Err(Crash::because("it stopped before it was up"))) {
            Ok(()) => Ok(tree),
            Err(crash) => {
                tree.node.ended.cancelled().await;
                Err(StartError { name: name.to_owned(), source: crash.into_error() })
            }
        }
    }

    /// Returns the address of the root actor.
    pub fn root(&self) -> Address<M> {
        self.root.clone()
    }

    /// A view of the tree, to hand out.
    pub fn introspect(&self) -> Introspect {
        Introspect::new(Arc::clone(&self.node), Arc::clone(&self.timings))
    }

    /// Ends the tree, children first. A tenth of the time is kept for killing what doesn't stop.
    ///
    /// # Errors
    /// Something holds a thread without an await, and can't be killed.
    pub async fn stop(&self, deadline: Duration) -> Result<(), StopError> {
        let begun = Instant::now();
        self.node.send(SupervisorCommand::Stop { deadline: begun + deadline * 9 / 10 });
        let ended = tokio::time::timeout_at(begun + deadline, self.node.ended.cancelled()).await;
        ended.map_err(|_| StopError { deadline, stuck: running(&self.node) })
    }

    /// Waits until the tree has ended.
    pub async fn ended(&self) -> TreeEnd {
        self.node.ended.cancelled().await;
        let error = self.node.gave_up.get().cloned();
        error.map_or(TreeEnd::Stopped, |error| TreeEnd::GaveUp { error })
    }
}

impl<M> Drop for ActorTree<M> {
    fn drop(&mut self) {
        self.dropped.cancel();
    }
}

/// Returns the innermost actors that still run. Actors that only wait for these aren't listed.
fn running(node: &Arc<ActorNode>) -> Vec<ActorPath> {
    let children = node.children().all();
    let stuck: Vec<ActorPath> = children.iter().flat_map(running).collect();
    match stuck.is_empty() && !node.ended.is_cancelled() {
        true => vec![node.path.clone()],
        false => stuck,
    }
}

fn list(paths: &[ActorPath]) -> String {
    paths.iter().map(ActorPath::as_str).collect::<Vec<_>>().join(", ")
}
