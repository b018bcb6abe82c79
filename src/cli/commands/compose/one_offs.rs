//! Warns of and removes the containers that `mill compose run` has left.

use std::time::Duration;

use mill_api::Api;
use mill_api::allocs::Alloc;
use mill_api::tasks::{FORGET, GET, SignalRequest};
use tokio::time::{Instant, sleep};

use super::Target;
use super::containers::{Containers, state};
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Far longer than a grace period of ten seconds. A container that takes longer is on a node that doesn't answer.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Removes those that have exited, or warns of them. Docker counts them as orphans.
pub(super) async fn tidy(
    ui: &mut Ui<'_>,
    api: &Api,
    target: &Target<'_>,
    removes: bool,
) -> Result<(), CliError> {
    let mut exited = Containers::of(api, &target.project).await?.one_offs;
    exited.retain(|alloc| state(alloc) == "exited");
    if removes {
        return remove(ui, api, target, &exited, None).await;
    }
    if exited.is_empty() || target.is_set("COMPOSE_IGNORE_ORPHANS") {
        return Ok(());
    }

    let names: Vec<String> = exited.iter().map(|alloc| target.container_name(alloc)).collect();
    ui.say(&format!(
        "warning: `run` without `--rm` has left {}; `--remove-orphans` removes them",
        names.join(", ")
    ))
}

/// `grace` can only shorten their grace periods.
pub(super) async fn remove(
    ui: &mut Ui<'_>,
    api: &Api,
    target: &Target<'_>,
    containers: &[Alloc],
    grace: Option<Duration>,
) -> Result<(), CliError> {
    let begun = Instant::now();
    for alloc in containers.iter().filter(|alloc| !alloc.phase.is_terminal()) {
        api.kill(alloc.id.as_str()).await?;
    }

    for alloc in containers {
        let id = alloc.id.to_string();
        let mut grace = grace;
        while !api.call(GET, &id, &()).await?.state.is_over() {
            if grace.take_if(|grace| begun.elapsed() >= *grace).is_some() {
                // It may have exited meanwhile.
                let _ = api.signal(&id, &SignalRequest { signal: "SIGKILL".to_owned() }).await;
            }
            if begun.elapsed() >= STOP_TIMEOUT {
                return Err(CliError::new(Exit::Failed, format!("{id} hasn't stopped"))
                    .hint(format!("`mill inspect {id}` shows its state")));
            }
            sleep(POLL_INTERVAL).await;
        }
        api.call(FORGET, &id, &()).await?;
        ui.say(&format!("removed {}", target.container_name(alloc)))?;
    }
    Ok(())
}
