//! An actor's place in the tree, over all its runs.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::mailbox::Slot;
use super::run::ActorRun;
use super::stats::Stats;

/// Path of an actor in its tree: `daemon/agent/allocs/web-7k2f`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct ActorPath(Arc<str>);

impl ActorPath {
    pub(super) fn root(name: &str) -> Self {
        Self(name.into())
    }

    pub(super) fn join(&self, name: &str) -> Self {
        Self(format!("{self}/{name}").into())
    }

    /// The path as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<String> for ActorPath {
    fn from(text: String) -> Self {
        Self(text.into())
    }
}

impl From<ActorPath> for String {
    fn from(path: ActorPath) -> Self {
        path.0.as_ref().to_owned()
    }
}

impl fmt::Display for ActorPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for ActorPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

/// Commands to the supervisor of an actor.
pub(super) enum SupervisorCommand {
    /// Stop the actor gracefully, by this time.
    Stop { deadline: Instant },
    /// Kill it and start it again; answered when that is done.
    Restart(oneshot::Sender<()>),
}

/// A place in the tree.
pub(super) struct ActorNode {
    pub(super) path: ActorPath,
    pub(super) name: String,
    pub(super) kind: &'static str,
    pub(super) stats: Stats,
    /// Fired when the supervisor has ended, so that no further run will begin.
    pub(super) ended: CancellationToken,
    /// The last crash, if the supervisor gave up for too many.
    pub(super) gave_up: OnceLock<String>,
    commands: mpsc::UnboundedSender<SupervisorCommand>,
    children: Mutex<Children>,
    current: Mutex<Option<Arc<ActorRun>>>,
}

/// The children of a run.
#[derive(Default)]
pub(super) struct Children {
    /// True if no more children may be started.
    pub(super) closed: bool,
    /// The children that haven't been told to stop, by name.
    pub(super) active: BTreeMap<String, Arc<ActorNode>>,
    /// The children that were told to stop. Their names are free, but a successor waits for their end.
    pub(super) stopping: Vec<Arc<ActorNode>>,
    /// Slots of children, by name, so that existing addresses reach the child of the next run.
    slots: BTreeMap<String, Weak<Slot>>,
}

impl Children {
    pub(super) fn all(&self) -> Vec<Arc<ActorNode>> {
        self.active.values().chain(&self.stopping).cloned().collect()
    }

    /// Returns the slot that this child had in an earlier run of its parent, if an address still refers to it and the message
    /// type is the same. Otherwise it stores and returns `new`.
    pub(super) fn reuse_slot(&mut self, name: &str, new: Slot) -> Arc<Slot> {
        let earlier = self.slots.get(name).and_then(Weak::upgrade);
        let slot =
            earlier.filter(|slot| slot.message_type == new.message_type).unwrap_or_else(|| Arc::new(new));
        self.slots.retain(|_, slot| slot.strong_count() > 0);
        self.slots.insert(name.to_owned(), Arc::downgrade(&slot));
        slot
    }

    pub(super) fn forget(&mut self, name: &str) {
        self.slots.remove(name);
    }
}

impl ActorNode {
    pub(super) fn new(
        path: ActorPath,
        name: String,
        kind: &'static str,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<SupervisorCommand>) {
        let (commands, receiver) = mpsc::unbounded_channel();
        let node = Self {
            path,
            name,
            kind,
            stats: Stats::new(),
            ended: CancellationToken::new(),
            gave_up: OnceLock::new(),
            commands,
            children: Mutex::default(),
            current: Mutex::default(),
        };
        (Arc::new(node), receiver)
    }

    pub(super) fn children(&self) -> MutexGuard<'_, Children> {
        self.children.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn current(&self) -> Option<Arc<ActorRun>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn set_current(&self, run: Option<Arc<ActorRun>>) {
        *self.current.lock().unwrap_or_else(PoisonError::into_inner) = run;
    }

    /// Sends a command to the supervisor. Returns false if it has ended.
    pub(super) fn send(&self, command: SupervisorCommand) -> bool {
        self.commands.send(command).is_ok()
    }
}
