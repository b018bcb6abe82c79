//! Waits for the second copy of a pushed image.

use std::time::Duration;

use mill_api::Api;
use mill_model::{ImageRef, Timings};
use tokio::time::{Instant, sleep};

use super::steps::Steps;
use crate::error::CliError;
use crate::ui::Ui;

/// The slowest copy between nodes that is waited for, in bytes a second, and the interval at which it is asked for.
const COPY_RATE_MIN: u64 = 5 << 20;
const COPY_POLL: Duration = Duration::from_millis(100);

/// Waits until enough nodes have an image. If none takes a copy, that is a warning: it mustn't hold up an urgent deploy.
pub(crate) async fn await_copies(
    ui: &mut Ui<'_>,
    steps: &mut Steps,
    api: &Api,
    image: &ImageRef,
) -> Result<(), CliError> {
    let (begun, mut is_shown) = (Instant::now(), false);
    let (name, api) = (
        image.pushed_repository().map(|repository| repository.name.to_string()).unwrap_or_default(),
        api.clone().consistent(),
    );
    loop {
        let all = api.images().await?;
        let Some(found) = all.images.iter().find(|found| found.image == image.untagged()) else {
            return Ok(());
        };
        let nodes = found.nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ");
        if found.nodes.len() >= all.copies_wanted {
            return if is_shown { steps.end(ui, "copied", &format!("kept on {nodes}")) } else { Ok(()) };
        }
        if !std::mem::replace(&mut is_shown, true) {
            steps.begin(ui, &name, "copying")?;
        }
        if begun.elapsed()
            > Timings::default().image_copy_patience * 3 + Duration::from_secs(found.bytes.0 / COPY_RATE_MIN)
        {
            steps.end(ui, "not copied", &format!("only on {nodes} so far"))?;
            return ui.say("warning: the other nodes keep trying, and their logs show the errors");
        }
        steps.update("to a second node");
        sleep(COPY_POLL.max(begun.elapsed() / 10)).await;
    }
}
