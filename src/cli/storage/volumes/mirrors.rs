//! Waits until mirrors are in sync, and shows their progress.

use std::time::Duration;

use mill_api::Api;
use mill_api::mirrors::MirrorStatus;
use mill_api::transfers::Transfer;
use mill_api::volumes::Volume;
use tokio::time::{Instant, sleep};

use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;
use crate::ui::signals::interrupted;

/// The wait ends if a mirror reports neither progress nor a problem for this long. Progress comes in tenths of its size.
pub(crate) const STALLED_AFTER: Duration = Duration::from_secs(15 * 60);

/// Each request asks all nodes for the usage of their volumes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Waits for the mirrors of some volumes, and warns of those that still aren't in sync.
///
/// The command has done its work by now, so only Ctrl-C makes it fail.
pub(crate) async fn wait_or_warn(
    ui: &mut Ui<'_>,
    api: &Api,
    stalled_after: Duration,
    is_meant: impl Fn(&Volume) -> bool,
) -> Result<(), CliError> {
    let unprotected =
        unless_interrupted(wait(ui, stalled_after, async || Ok(api.volumes().await?), is_meant)).await?;
    match unprotected {
        Ok(volumes) => volumes.iter().try_for_each(|volume| {
            ui.say(&format!("warning: {} has one copy: {}", volume.id(), describe(volume)))
        }),
        // A token may be allowed to deploy, but not to list volumes.
        Err(_) if stalled_after.is_zero() => Ok(()),
        Err(error) => ui.say(&format!("warning: the state of the mirrors is unknown: {}", error.in_a_line())),
    }
}

/// Waits as long as the services of a complete transfer wait for its mirrors. A later [`wait_or_warn`] reports any problem.
pub(crate) async fn wait_with_services(
    ui: &mut Ui<'_>,
    api: &Api,
    transfer: &Transfer,
) -> Result<(), CliError> {
    let is_delaying =
        |it: &Volume| is_part_of(transfer, it) && it.mirror.as_ref().is_some_and(|it| it.delays_services);
    if transfer.starting.is_empty() || !api.volumes().await.unwrap_or_default().iter().any(is_delaying) {
        return Ok(());
    }

    let services: Vec<String> =
        transfer.starting.iter().map(|it| format!("{}/{it}", transfer.project)).collect();
    ui.say(&format!(
        "the services start when the mirror has the data; `mill start {}` starts them earlier, with one copy",
        services.join(" ")
    ))?;
    unless_interrupted(wait(ui, STALLED_AFTER, async || Ok(api.volumes().await?), is_delaying))
        .await
        .map(drop)
}

pub(crate) fn is_part_of(transfer: &Transfer, volume: &Volume) -> bool {
    volume.project == transfer.project && transfer.volumes.contains(&volume.name)
}

async fn unless_interrupted<T>(wait: impl Future<Output = T>) -> Result<T, CliError> {
    tokio::select! {
        result = wait => Ok(result),
        () = interrupted() => Err(
            CliError::new(Exit::Interrupted, "stopped waiting for the mirror, whose copy continues")
                .hint("`mill volume list` shows its progress"),
        ),
    }
}

/// Returns the volumes whose mirror has a problem, or has stalled.
pub(crate) async fn wait(
    ui: &mut Ui<'_>,
    stalled_after: Duration,
    mut list: impl AsyncFnMut() -> Result<Vec<Volume>, CliError>,
    is_meant: impl Fn(&Volume) -> bool,
) -> Result<Vec<Volume>, CliError> {
    let mut said = String::new();
    let mut changed_at = Instant::now();
    loop {
        let is_stalled = changed_at.elapsed() >= stalled_after;
        match list().await {
            Ok(mut volumes) => {
                let is_due = |mirror: &MirrorStatus| !mirror.in_sync || mirror.moving_to.is_some();
                volumes.retain(|it| is_meant(it) && it.mirror.as_ref().is_some_and(is_due));
                let is_advancing = |it: &&Volume| it.mirror.as_ref().is_some_and(|it| it.problem.is_none());
                let Some(next) = volumes.iter().find(is_advancing) else { return Ok(volumes) };
                if is_stalled {
                    return Ok(volumes);
                }
                let progress = format!("waiting for {}: {}", next.id(), describe(next));
                if progress != said {
                    ui.say(&progress)?;
                    said = progress;
                    changed_at = Instant::now();
                }
            }
            Err(error) if error.exit == Exit::Unreachable && !is_stalled => {}
            Err(error) => return Err(error),
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Describes a mirror that isn't in sync.
pub(crate) fn describe(volume: &Volume) -> String {
    match &volume.mirror {
        Some(MirrorStatus { problem: Some(problem), .. }) => problem.clone(),
        Some(MirrorStatus { in_sync: true, moving_to: Some(node), .. }) => {
            format!("its mirror moves to {node}")
        }
        Some(MirrorStatus { node: Some(node), copied_percent: Some(percent), .. }) => {
            format!("its mirror on {node} is {percent}% copied")
        }
        Some(MirrorStatus { node: Some(node), .. }) => format!("its mirror on {node} is connecting"),
        _ => "its mirror is being prepared".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::{self, Screen};

    /// Answers with each status for ten minutes, and with the last from then on. Returns the number of volumes that are left.
    async fn wait_for(screen: &mut Screen, statuses: &[MirrorStatus]) -> usize {
        let begun = Instant::now();
        let list = async || {
            let index = usize::try_from(begun.elapsed().as_secs() / 600).unwrap();
            let mirror = statuses.get(index).or(statuses.last()).cloned();
            Ok(vec![Volume { mirror, ..fixtures::volumes().remove(0) }])
        };
        wait(&mut screen.ui(), STALLED_AFTER, list, |_| true).await.unwrap().len()
    }

    fn copied(percent: u8) -> MirrorStatus {
        let node = Some("two".parse().unwrap());
        MirrorStatus {
            node,
            copied_percent: Some(percent),
            in_sync: percent == 100,
            ..MirrorStatus::default()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn copy_may_take_any_time_while_it_advances() {
        let mut screen = Screen::default();
        assert_eq!(wait_for(&mut screen, &[MirrorStatus::default(), copied(40), copied(100)]).await, 0);
        assert_eq!(
            screen.talk(),
            "waiting for shop/db-data: its mirror is being prepared\nwaiting for shop/db-data: its mirror on two is 40% copied\n"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn mirror_that_is_about_to_move_is_awaited() {
        let mut screen = Screen::default();
        let moving = MirrorStatus { moving_to: Some("three".parse().unwrap()), ..copied(100) };
        assert_eq!(wait_for(&mut screen, &[moving, copied(100)]).await, 0);
        assert_eq!(screen.talk(), "waiting for shop/db-data: its mirror moves to three\n");
    }

    #[tokio::test(start_paused = true)]
    async fn problem_or_stall_ends_the_wait() {
        let failed = MirrorStatus { problem: Some("two is down".to_owned()), ..copied(40) };
        assert_eq!(wait_for(&mut Screen::default(), &[failed, copied(100)]).await, 1);
        assert_eq!(wait_for(&mut Screen::default(), &[copied(40), copied(40), copied(100)]).await, 1);
    }
}
