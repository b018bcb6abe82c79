//! Runs every actor of Mill as the same ractor actor, which counts messages, catches panics and skips cancelled messages.
//!
//! # Why
//!
//! ractor's runtime and the tokio tasks below it are generic. With one adapter for each actor type, the binary would contain
//! them about 60 times. So the adapter sees an actor only through [`AnyActor`].

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::FutureExt as _;
use ractor::{ActorProcessingErr, ActorRef};
use tracing::{Instrument as _, Span, info_span};

use super::actor::Crash;
use super::any_actor::{ActorFactory, AnyActor};
use super::mailbox::{Envelope, Mailbox, Slot};
use super::run::{ActorRun, RunEnd};
use super::stats::LifecycleState;

/// Text of a panic that was requested through [`super::Introspect::panic`].
const REQUESTED_PANIC: &str = "ordered to";

pub(super) struct RactorAdapter;

/// Arguments with which a run of an actor begins.
pub(super) struct AdapterArgs {
    pub(super) slot: Arc<Slot>,
    pub(super) run: Arc<ActorRun>,
    pub(super) factory: ActorFactory,
}

/// State that ractor holds for the kit.
pub(super) struct AdapterState {
    run: Arc<ActorRun>,
    actor: Box<dyn AnyActor>,
    span: Span,
}

impl ractor::Actor for RactorAdapter {
    type Msg = Envelope;
    /// Empty after a graceful stop, so that a remaining reference to the ractor actor doesn't delay the end of the run.
    type State = Option<AdapterState>;
    type Arguments = AdapterArgs;

    async fn pre_start(
        &self,
        myself: ActorRef<Envelope>,
        args: AdapterArgs,
    ) -> Result<Self::State, ActorProcessingErr> {
        let AdapterArgs { slot, run, factory } = args;
        let mailbox = Mailbox::attach(myself, Arc::clone(&run));
        slot.set(Some(mailbox.clone()));

        let span = info_span!(parent: &run.tree.span, "actor", path = %run.node.path);
        run.node.stats.begin("start");
        let started = catch_panic(factory.start(mailbox, slot)).instrument(span.clone()).await;
        run.node.stats.idle();

        let actor = started.map_err(|crash| record_crash(&run, crash))?;
        run.node.stats.set_status(LifecycleState::Running);
        run.started.cancel();
        Ok(Some(AdapterState { run, actor, span }))
    }

    async fn handle(
        &self,
        _myself: ActorRef<Envelope>,
        envelope: Envelope,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        let Some(AdapterState { run, actor, span }) = state else { return Ok(()) };
        match envelope {
            Envelope::Panic => {
                run.node.stats.begin("panic");
                #[expect(clippy::panic, reason = "the panic was requested")]
                let panicked = catch_panic::<()>(async { panic!("{REQUESTED_PANIC}") });
                panicked.instrument(span.clone()).await.map_err(|crash| record_crash(run, crash))
            }
            Envelope::Observe(reply) => {
                run.observing.store(false, Ordering::Release);
                let observed = std::panic::catch_unwind(AssertUnwindSafe(|| actor.observe()));
                let _ = reply.send(observed.unwrap_or_else(|_| "its observe panicked".into()));
                Ok(())
            }
            Envelope::Message { msg, source } => {
                run.depth.fetch_sub(1, Ordering::Relaxed);
                if !source.take() || run.is_closed() {
                    return Ok(());
                }
                run.node.stats.begin(msg.name());
                let handled = catch_panic(actor.handle(msg)).instrument(span.clone()).await;
                run.node.stats.handled();
                handled.map_err(|crash| record_crash(run, crash))
            }
        }
    }

    async fn post_stop(
        &self,
        _myself: ActorRef<Envelope>,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        let Some(AdapterState { run, mut actor, span }) = state.take() else { return Ok(()) };
        run.close();

        run.node.stats.begin("stop");
        let stopped = catch_panic(actor.stop().map(Ok)).instrument(span).await;
        run.node.stats.idle();

        stopped.map_err(|crash| record_crash(&run, crash))?;
        run.record_end(RunEnd::Stopped);
        Ok(())
    }
}

/// Runs an actor's code, and converts a panic into a crash.
async fn catch_panic<T>(code: impl Future<Output = Result<T, Crash>> + Send) -> Result<T, Crash> {
    let done = AssertUnwindSafe(code).catch_unwind().await;
    done.unwrap_or_else(|panic| Err(Crash::panicked(&*panic)))
}

/// Records the crash for the supervisor. ractor gets only its text.
fn record_crash(run: &ActorRun, crash: Crash) -> ActorProcessingErr {
    run.node.stats.crashed(&crash);
    let text = crash.to_string().into();
    run.record_end(RunEnd::Crashed(crash));
    text
}
