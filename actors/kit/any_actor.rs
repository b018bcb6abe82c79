//! Erases the types of actors and messages, so that the rest of the kit is compiled once.

use std::any::{Any, type_name};
use std::sync::Arc;

use futures::future::BoxFuture;
use serde_json::Value;

use super::actor::{Actor, Crash, Message};
use super::context::ActorContext;
use super::mailbox::{Mailbox, Slot};

/// A message of any actor.
pub(super) struct AnyMessage {
    name: &'static str,
    value: Box<dyn Any + Send>,
}

impl AnyMessage {
    pub(super) fn new<M: Message>(msg: M) -> Self {
        Self { name: msg.name(), value: Box::new(msg) }
    }

    pub(super) fn name(&self) -> &'static str {
        self.name
    }
}

/// A started actor of any type.
pub(super) trait AnyActor: Send {
    fn handle(&mut self, msg: AnyMessage) -> BoxFuture<'_, Result<(), Crash>>;
    fn stop(&mut self) -> BoxFuture<'_, ()>;
    fn observe(&self) -> Value;
}

struct ActorInstance<A: Actor> {
    ctx: ActorContext<A>,
    actor: A,
}

impl<A: Actor> AnyActor for ActorInstance<A> {
    fn handle(&mut self, msg: AnyMessage) -> BoxFuture<'_, Result<(), Crash>> {
        Box::pin(async move {
            // An address and a context accept only the actor's own message type.
            let Ok(value) = msg.value.downcast() else {
                return Err(Crash::because(format!("message `{}` has the wrong type", msg.name)));
            };
            self.actor.handle(&self.ctx, *value).await
        })
    }

    fn stop(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move { self.actor.stop(&self.ctx).await })
    }

    fn observe(&self) -> Value {
        self.actor.observe()
    }
}

type Starting = BoxFuture<'static, Result<Box<dyn AnyActor>, Crash>>;

/// Starts each run of one actor, with a clone of its arguments.
#[derive(Clone)]
pub(super) struct ActorFactory {
    /// The actor's type name, without its path and parameters.
    pub(super) kind: &'static str,
    start: Arc<dyn Fn(Mailbox, Arc<Slot>) -> Starting + Send + Sync>,
}

impl ActorFactory {
    pub(super) fn new<A: Actor>(args: A::Args) -> Self {
        let start = move |mailbox, slot| -> Starting {
            let args = args.clone();
            Box::pin(async move {
                let ctx = ActorContext::new(mailbox, slot);
                let actor = A::start(&ctx, args).await?;
                Ok(Box::new(ActorInstance { ctx, actor }) as Box<dyn AnyActor>)
            })
        };
        Self { kind: short_name(type_name::<A>()), start: Arc::new(start) }
    }

    pub(super) fn start(&self, mailbox: Mailbox, slot: Arc<Slot>) -> Starting {
        (self.start)(mailbox, slot)
    }
}

fn short_name(type_name: &'static str) -> &'static str {
    let path = type_name.split('<').next().unwrap_or(type_name);
    path.rsplit("::").next().unwrap_or(path)
}
