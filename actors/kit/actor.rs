//! Defines an actor: its behaviour, its messages, its crashes.

use std::any::Any;
use std::error::Error;
use std::fmt;

use mill_drivers_system::error_chain;

use super::context::ActorContext;

/// A message that an actor takes. An enum that derives [`strum::IntoStaticStr`] is one.
pub trait Message: Send + 'static {
    /// Name of the variant, such as `"look_again"`. Messages are counted by it, and `mill actors` shows it.
    fn name(&self) -> &'static str;
}

impl<M> Message for M
where
    M: Send + 'static,
    for<'a> &'a M: Into<&'static str>,
{
    fn name(&self) -> &'static str {
        self.into()
    }
}

/// An actor: its state during one run, and what it does with a message.
///
/// One message is handled at a time. A handler that awaits for long blocks the actor, so long work belongs into
/// [`ActorContext::spawn_task`].
///
/// Don't use `async_trait` here. Its lifetime bounds keep rustc from caching that the cluster state is `Send`, which doubles the
/// build time of the actors.
pub trait Actor: Sized + Send + 'static {
    type Msg: Message;
    /// Arguments with which the actor starts. They are cloned for every run.
    type Args: Clone + Send + Sync + 'static;

    /// Most messages that may wait: [`super::Address::try_tell`] and `ask` refuse beyond. A thousand small messages
    /// are well under a megabyte and under a second of work.
    const MAILBOX_MAX: usize = 1024;

    /// Begins a run. Messages sent meanwhile wait.
    fn start(ctx: &ActorContext<Self>, args: Self::Args) -> impl Future<Output = Result<Self, Crash>> + Send;

    /// Handles one message. An error or a panic ends this run.
    fn handle(
        &mut self,
        ctx: &ActorContext<Self>,
        msg: Self::Msg,
    ) -> impl Future<Output = Result<(), Crash>> + Send;

    /// Cleans up during a graceful stop, after the children have ended. Not called after a crash, nor
    /// when the deadline of the stop has passed.
    fn stop(&mut self, _ctx: &ActorContext<Self>) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Returns the part of the state that `mill actors` shows. It must be small and contain no secrets.
    fn observe(&self) -> serde_json::Value;
}

/// Error that ended a run of an actor. Any error can be converted with `?`.
///
/// This type doesn't implement [`Error`], because then it couldn't be converted from every other error.
pub struct Crash {
    error: Box<dyn Error + Send + Sync>,
    is_external: bool,
}

impl Crash {
    /// Creates a crash from a text.
    pub fn because(reason: impl Into<String>) -> Self {
        Self { error: reason.into().into(), is_external: false }
    }

    /// Creates a crash with an external cause, such as a full disk, which a restart of the parent wouldn't fix. The actor is
    /// restarted without limit.
    pub fn external(error: impl Error + Send + Sync + 'static) -> Self {
        Self { error: error.into(), is_external: true }
    }

    /// Returns true if the crash doesn't count towards the actor's crash limit.
    pub(super) fn is_external(&self) -> bool {
        self.is_external
    }

    /// Creates a crash from the payload of a panic.
    pub(super) fn panicked(payload: &(dyn Any + Send)) -> Self {
        Self::because(format!("panicked: {}", panic_text(payload)))
    }

    /// Returns the cause.
    pub fn into_error(self) -> Box<dyn Error + Send + Sync> {
        self.error
    }
}

impl<E: Error + Send + Sync + 'static> From<E> for Crash {
    fn from(error: E) -> Self {
        Self { error: error.into(), is_external: false }
    }
}

impl fmt::Display for Crash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&error_chain(&*self.error))
    }
}

impl fmt::Debug for Crash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Crash({self})")
    }
}

/// Returns the message of a panic, if it is text.
pub(super) fn panic_text(payload: &(dyn Any + Send)) -> String {
    let text = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| payload.downcast_ref::<String>().cloned()).unwrap_or_else(|| "no words".to_owned())
}
