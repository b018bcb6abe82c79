//! One image on its way to this node.
//!
//! - owns: the attempts to get one image, and what is shown of them
//! - messages from: its own attempts
//! - fails when: an attempt panics
//! - restarted by: images, for ever; it begins anew, and the driver goes on where the last attempt stopped

use metrics::histogram;
use mill_drivers::node_drivers::Drivers;
use mill_drivers_runtime::images::{Progress, PullError};
use mill_model::{Failure, ImageRef, limits};
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::warn;

use crate::channels::PullProgress;
use crate::kit::{Actor, ActorContext, Address, Crash, TaskHandle, TaskPanicked, TimerHandle};
use crate::recorder::outcome;

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(super) enum Msg {
    /// An attempt has ended.
    Done(Result<Result<(), PullError>, TaskPanicked>),
    /// The pause before the next attempt is over.
    Again,
}

#[derive(Clone)]
pub(super) struct Args {
    pub(super) drivers: Drivers,
    pub(super) image: ImageRef,
    pub(super) pulls: PullProgress,
    pub(super) images: Address<super::Msg>,
}

pub(super) struct Pull {
    args: Args,
    failed: u32,
    /// Progress that the board shows. `None` until it is known that the image isn't on the node.
    progress: watch::Sender<Option<Progress>>,
    attempt: Option<TaskHandle>,
    pause: Option<TimerHandle>,
}

impl Actor for Pull {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        let progress = args.pulls.begin(args.image.untagged());
        let mut state = Self { args, failed: 0, progress, attempt: None, pause: None };
        state.attempt(ctx);
        Ok(state)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Done(result) => self.done(ctx, result?)?,
            Msg::Again => self.attempt(ctx),
        }
        Ok(())
    }

    fn observe(&self) -> Value {
        let progress = self.progress.borrow();
        let progress = progress.as_ref();
        json!({
            "image": self.args.image.to_string(),
            "failed_attempts": self.failed,
            "unpacked": progress.map(Progress::unpacked),
            "layers": progress.map(|progress| progress.layers.len()),
            "bytes_done": progress.map(Progress::bytes_done),
            "bytes_total": progress.map(Progress::bytes_total),
            "trouble": progress.and_then(|progress| progress.trouble.clone()),
        })
    }
}

impl Pull {
    fn attempt(&mut self, ctx: &ActorContext<Self>) {
        let (images, image) = (self.args.drivers.images.clone(), self.args.image.clone());
        let progress = self.progress.clone();
        let pull = async move {
            let (begun, shown) = (Instant::now(), progress.subscribe());
            let result =
                images.pull(&image, &move |news| progress.send_modify(|shown| update(shown, news))).await;
            if result.is_err() || shown.borrow().is_some() {
                histogram!("mill_image_pull_duration_seconds", "outcome" => outcome(result.is_ok()))
                    .record(begun.elapsed());
            }
            result
        };
        self.attempt = Some(ctx.spawn_task("attempt", pull, Msg::Done));
    }

    fn done(&mut self, ctx: &ActorContext<Self>, result: Result<(), PullError>) -> Result<(), Crash> {
        let image = self.args.image.untagged();
        let result = match result {
            Ok(()) => Ok(()),
            Err(error) => {
                self.failed = self.failed.saturating_add(1);
                if !error.is_permanent()
                    && self.failed < limits::PULL_ATTEMPTS_MAX
                    && let Some(pause) = error.retry_delay(ctx.timings().pull_delay(self.failed))
                {
                    warn!(image = %self.args.image, %error, ?pause, "pull failed; retrying");
                    let shown = |progress: &mut Option<Progress>| {
                        progress.get_or_insert_default().trouble = Some(error.in_short());
                    };
                    self.progress.send_modify(shown);
                    self.pause = Some(ctx.send_after(pause, Msg::Again));
                    return Ok(());
                }
                Err(Failure::from(&error))
            }
        };
        // Its parent is gone only together with it.
        Ok(self.args.images.tell(super::Msg::Pulled { image, result })?)
    }
}

/// Takes over the news of an attempt. One that has only begun knows less than the last one knew.
fn update(shown: &mut Option<Progress>, news: Progress) {
    match shown {
        Some(known) if news.layers.is_empty() && news.trouble.is_none() && !known.layers.is_empty() => {}
        _ => *shown = Some(news),
    }
}
