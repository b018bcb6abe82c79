//! Checks that a project's services are healthy before `mill up` says so. A deploy waits only for those that it changes.

use std::time::Duration;

use mill_api::Api;
use mill_api::plan::NodeRefusal;
use mill_api::services::{Service, ServiceState};
use mill_model::{ProjectSpec, Workload};
use tokio::time::{Instant, sleep};

use crate::cli::error::{Because, CliError};
use crate::cli::exit::Exit;
use crate::cli::follow::interrupted;
use crate::cli::ui::{Ui, duration};

/// A crashed replica is restarted after at most 60 s. This covers one more attempt and its start.
pub(super) const WAIT_SECONDS: u32 = 90;

/// Short enough to seem immediate, and far below a token's rate limit.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn wait(
    ui: &mut Ui<'_>,
    api: &Api,
    spec: &ProjectSpec,
    timeout: Duration,
) -> Result<(), CliError> {
    tokio::select! {
        result = poll(ui, api, spec, timeout) => result,
        () = interrupted() => Err(CliError::new(Exit::Interrupted, format!("stopped waiting for {}", spec.name)).hint("`mill up` waits again")),
    }
}

async fn poll(ui: &mut Ui<'_>, api: &Api, spec: &ProjectSpec, timeout: Duration) -> Result<(), CliError> {
    let deadline = Instant::now() + timeout;
    let mut is_announced = false;
    loop {
        let deployed = api.services().await?;
        let all = spec
            .services
            .iter()
            .map(|service| Workload { project: spec.name.clone(), name: service.name.clone() });
        let waiting: Vec<Workload> = all
            .filter(|workload| !deployed.iter().any(|it| it.workload == *workload && is_ready(it)))
            .collect();
        if waiting.is_empty() {
            return Ok(());
        }
        let names = waiting.iter().map(|workload| workload.name.as_str()).collect::<Vec<_>>().join(", ");
        if Instant::now() >= deadline {
            let error =
                CliError::new(Exit::Failed, format!("{} is deployed, but not healthy: {names}", spec.name));
            return Err(explain(api, &waiting, error).await?);
        }
        if !is_announced {
            ui.say(&format!("waiting up to {} for {names} to become healthy", duration(timeout)))?;
            is_announced = true;
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn is_ready(service: &Service) -> bool {
    service.healthy >= service.wanted || matches!(service.state, ServiceState::Healthy | ServiceState::Done)
}

async fn explain(api: &Api, waiting: &[Workload], mut error: CliError) -> Result<CliError, CliError> {
    for workload in waiting {
        let mut hint = format!("`mill why {workload}` shows its state");
        if let Some(first) = api.why(workload).await?.reasons.into_iter().next() {
            let mut reason = format!("{}: {}", workload.name, first.what);
            if !first.nodes.is_empty() {
                reason = format!("{reason}: {}", NodeRefusal::in_short(&first.nodes));
            }
            error.because.push(Because { reason, log_tail: first.log_tail });
            hint = first.hint.unwrap_or(hint);
        }
        error.hint.get_or_insert(hint);
    }
    Ok(error)
}
