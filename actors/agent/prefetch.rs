//! Images that the leader wants here before allocs need them.

use mill_control::dispatch::NodeEvent;
use mill_control::prefetch::Shortage;
use mill_model::{Failure, ImageRef};
use tracing::{debug, info};

use super::{Agent, Msg, disk_check};
use crate::images;
use crate::kit::{ActorContext, Crash, TaskHandle, TimerHandle};

/// An image on its way.
#[expect(dead_code, reason = "it is held: dropped, it is let go")]
pub(super) enum Prefetch {
    /// The room of images is asked for it.
    Asked(TaskHandle),
    /// It failed, and is asked for again later.
    Later(TimerHandle),
}

impl Agent {
    pub(super) fn fetch(&mut self, ctx: &ActorContext<Self>, errand: u64, image: ImageRef) {
        info!(%image, "fetching an image ahead of its allocs");
        let (images, timings) = (self.images.clone(), ctx.timings().clone());
        let home = self.home.clone();
        let get = async move {
            images::get(&images, &image, &timings).await?;
            Ok(disk_check::shortages(&home, &image).await)
        };
        let task = ctx.spawn_task("fetch", get, move |result| Msg::Fetched { errand, result });
        self.errands.insert(errand, Prefetch::Asked(task));
    }

    pub(super) fn fetch_later(&mut self, ctx: &ActorContext<Self>, errand: u64, failures: u32) {
        let timer = ctx.send_after(ctx.timings().restart_delay(failures), Msg::FetchAgain { errand });
        self.errands.insert(errand, Prefetch::Later(timer));
    }

    pub(super) fn fetched(
        &mut self,
        ctx: &ActorContext<Self>,
        errand: u64,
        result: Result<Vec<Shortage>, Failure>,
    ) -> Result<(), Crash> {
        self.errands.remove(&errand);
        let result = result.map(|shortages| self.node.note_shortages(errand, shortages));
        let effect = self.node.fetched(errand, result);
        self.tell_of_images();
        self.carry_out(ctx, effect)
    }

    pub(super) fn fetch_again(&mut self, ctx: &ActorContext<Self>, errand: u64) -> Result<(), Crash> {
        let effect = self.node.fetch_again(errand);
        self.carry_out(ctx, effect)
    }

    /// Tells how images are that were asked for, if that changed. What no session hears, the next one does.
    pub(super) fn tell_of_images(&mut self) {
        let Some(news) = self.node.fetch_news() else { return };
        self.pulls.tell_ahead(self.home.node.clone(), news.clone());
        if self.leader.as_ref().is_some_and(|leader| leader.tell(NodeEvent::Images(news)).is_err()) {
            debug!("the leader's session is away; the next one hears of the images");
        }
    }
}
