//! A room's behaviour as ractor wants it: counts, catches panics, refuses what was taken back.

use std::marker::PhantomData;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::FutureExt as _;
use ractor::{ActorProcessingErr, ActorRef};
use tracing::{Instrument as _, Span, info_span};

use super::actor::{Actor, Crash, Message as _};
use super::address::{Envelope, Mailbox, Slot, SystemMessage};
use super::context::ActorContext;
use super::run::{ActorRun, RunEnd};
use super::stats::LifecycleState;

/// Text of a panic that was requested through [`super::Introspect::panic`].
const ORDERED: &str = "ordered to";

/// The ractor actor around a room.
pub(super) struct RactorAdapter<A>(PhantomData<fn() -> A>);

impl<A> RactorAdapter<A> {
    pub(super) fn new() -> Self {
        Self(PhantomData)
    }
}

/// Arguments with which a run of an actor begins.
pub(super) struct AdapterArgs<A: Actor> {
    pub(super) slot: Arc<Slot<A::Msg>>,
    pub(super) life: Arc<ActorRun>,
    pub(super) args: A::Args,
}

/// State that ractor holds for the kit.
pub(super) struct Inside<A: Actor> {
    ctx: ActorContext<A>,
    actor: A,
    span: Span,
}

impl<A: Actor> ractor::Actor for RactorAdapter<A> {
    type Msg = Envelope<A::Msg>;
    /// Empty once the run has ended in order. So a remaining reference to the ractor actor doesn't delay the end of
    /// the run.
    type State = Option<Inside<A>>;
    type Arguments = AdapterArgs<A>;

    async fn pre_start(
        &self,
        myself: ActorRef<Self::Msg>,
        birth: AdapterArgs<A>,
    ) -> Result<Self::State, ActorProcessingErr> {
        let AdapterArgs { slot, life, args } = birth;
        let mailbox = Mailbox { actor: myself, life: Arc::clone(&life) };
        embody(&mailbox);
        slot.set(Some(mailbox.clone()));
        let ctx = ActorContext::new(mailbox, slot);
        let span = info_span!(parent: &life.world.span, "actor", path = %life.node.path);
        life.node.stats.begin("start");
        let started = caught(A::start(&ctx, args)).instrument(span.clone()).await;
        life.node.stats.idle();
        match started {
            Ok(actor) => {
                life.node.stats.set_status(LifecycleState::Running);
                life.up.cancel();
                Ok(Some(Inside { ctx, actor, span }))
            }
            Err(crash) => Err(ended_by(&life, crash)),
        }
    }

    async fn handle(
        &self,
        _myself: ActorRef<Self::Msg>,
        envelope: Self::Msg,
        inside: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        let Some(inside) = inside else { return Ok(()) };
        let life = Arc::clone(inside.ctx.life());
        match envelope {
            Envelope::Aside(SystemMessage::Panic) => {
                life.node.stats.begin("panic");
                #[expect(clippy::panic, reason = "it is what was ordered")]
                let panicked = caught::<()>(async { panic!("{ORDERED}") });
                panicked.instrument(inside.span.clone()).await.map_err(|crash| ended_by(&life, crash))
            }
            Envelope::Aside(SystemMessage::Observe(reply)) => {
                life.observing.store(false, Ordering::Release);
                let observed = std::panic::catch_unwind(AssertUnwindSafe(|| inside.actor.observe()));
                let _ = reply.send(observed.unwrap_or_else(|_| "its observe panicked".into()));
                Ok(())
            }
            Envelope::Work { msg, source } => {
                life.depth.fetch_sub(1, Ordering::Relaxed);
                if !source.take() || life.is_closed() {
                    return Ok(());
                }
                life.node.stats.begin(msg.name());
                let handled = caught(inside.actor.handle(&inside.ctx, msg));
                let handled = handled.instrument(inside.span.clone()).await;
                life.node.stats.handled();
                handled.map_err(|crash| ended_by(&life, crash))
            }
        }
    }

    async fn post_stop(
        &self,
        _myself: ActorRef<Self::Msg>,
        inside: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        let Some(Inside { ctx, mut actor, span }) = inside.take() else { return Ok(()) };
        let life = Arc::clone(ctx.life());
        life.close();
        life.node.stats.begin("stop");
        let stopped = async {
            actor.stop(&ctx).await;
            Ok(())
        };
        let stopped = caught(stopped).instrument(span).await;
        life.node.stats.idle();
        match stopped {
            Ok(()) => life.note(RunEnd::Stopped),
            Err(crash) => return Err(ended_by(&life, crash)),
        }
        Ok(())
    }
}

/// Ties a life to its actor. Both the maker and the actor itself do, since either may be first.
pub(super) fn embody<M: super::actor::Message>(mailbox: &Mailbox<M>) {
    let asked = mailbox.actor.clone();
    let prompter = Box::new(move |aside| asked.send_message(Envelope::Aside(aside)).is_ok());
    mailbox.life.attach(mailbox.actor.get_cell(), prompter);
}

/// Runs a room's code: a panic is a crash with what it said.
async fn caught<T>(code: impl Future<Output = Result<T, Crash>> + Send) -> Result<T, Crash> {
    let done = AssertUnwindSafe(code).catch_unwind().await;
    done.unwrap_or_else(|panic| Err(Crash::panicked(&*panic)))
}

/// Notes how the life ended; ractor hears no more than that it did.
fn ended_by(life: &ActorRun, crash: Crash) -> ActorProcessingErr {
    life.node.stats.crashed(&crash);
    let told = crash.to_string().into();
    life.note(RunEnd::Crashed(crash));
    told
}
