//! Waits until the cluster reports a project's services as ready.
//!
//! A deploy doesn't wait for the services that it leaves unchanged, nor for those with Docker's lifecycle that had no healthy replica.

use std::time::Duration;

use mill_api::Api;
use mill_api::plan::NodeRefusal;
use mill_api::services::{Readiness, Service, ServiceState};
use mill_model::spec::defaults::UPDATE_DEADLINE;
use mill_model::{ProjectSpec, ServiceSpec, Workload};
use tokio::time::{Instant, sleep};

use crate::error::{Because, CliError};
use crate::exit::Exit;
use crate::ui::signals::interrupted;
use crate::ui::{Ui, duration};

/// A crashed replica is restarted after at most 60 s. This covers one more attempt and its start.
const USUAL_TIMEOUT: Duration = Duration::from_secs(90);

/// Most services are healthy sooner, and a message about the wait would only be noise.
const QUIET_TIME: Duration = Duration::from_secs(3);

/// The pause between two requests doubles from the first to the second, which is far below a token's rate limit.
const POLL_INTERVALS: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(500));

/// The conditions under which a wait fails. A replica that has crashed and isn't restarted always ends it.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Patience {
    /// `None`: [`USUAL_TIMEOUT`], or as long as an update may take while all replicas are in their first start.
    pub(crate) timeout: Option<Duration>,
    /// True if an unhealthy replica ends the wait, as in `docker compose up --wait`.
    pub(crate) fails_if_unhealthy: bool,
}

/// Lists the services of a project that `is_meant` selects.
pub(crate) fn services_of(spec: &ProjectSpec, is_meant: impl Fn(&ServiceSpec) -> bool) -> Vec<Workload> {
    let meant = spec.services.iter().filter(|service| is_meant(service));
    meant.map(|service| Workload { project: spec.name.clone(), name: service.name.clone() }).collect()
}

/// Waits for services of one project.
pub(crate) async fn wait(
    ui: &mut Ui<'_>,
    api: &Api,
    services: &[Workload],
    patience: Patience,
) -> Result<(), CliError> {
    let Some(Workload { project, .. }) = services.first() else { return Ok(()) };
    let stopped =
        CliError::new(Exit::Interrupted, format!("stopped waiting for {project}, which keeps running"));
    tokio::select! {
        result = poll(ui, api, services, patience) => result,
        () = interrupted() => Err(stopped.hint("`mill up` waits again")),
    }
}

async fn poll(ui: &mut Ui<'_>, api: &Api, services: &[Workload], patience: Patience) -> Result<(), CliError> {
    let begun = Instant::now();
    let mut interval = POLL_INTERVALS.0;
    let mut reported: Vec<Workload> = vec![];
    let mut is_announced = false;
    loop {
        let mut waiting = api.services().await?;
        waiting
            .retain(|service| services.contains(&service.workload) && verdict(service) != Readiness::Ready);
        let Some(project) = waiting.first().map(|service| service.workload.project.clone()) else {
            return Ok(());
        };
        let worst = waiting.iter().map(verdict).fold(Readiness::Ready, Readiness::max);
        let names =
            waiting.iter().map(|service| service.workload.name.as_str()).collect::<Vec<_>>().join(", ");
        let timeout = patience.timeout_for(worst);
        if begun.elapsed() >= timeout {
            let error =
                CliError::new(Exit::Failed, format!("{project} is deployed, but not healthy: {names}"));
            return Err(explain(api, waiting.iter().map(|service| &service.workload), error).await?);
        }
        if begun.elapsed() >= QUIET_TIME && !std::mem::replace(&mut is_announced, true) {
            ui.say(&format!("waiting up to {} for {names} to become healthy", duration(timeout)))?;
        }
        for service in waiting.iter().filter(|service| verdict(service) >= Readiness::Delayed) {
            if !reported.contains(&service.workload) {
                reported.push(service.workload.clone());
                report_problem(ui, api, &service.workload).await?;
            }
        }
        sleep(interval).await;
        interval = POLL_INTERVALS.1.min(interval * 2);
    }
}

impl Patience {
    fn timeout_for(self, worst: Readiness) -> Duration {
        match worst {
            Readiness::Crashed => Duration::ZERO,
            Readiness::Unhealthy if self.fails_if_unhealthy => Duration::ZERO,
            Readiness::Starting | Readiness::Delayed => self.timeout.unwrap_or(UPDATE_DEADLINE),
            _ => self.timeout.unwrap_or(USUAL_TIMEOUT),
        }
    }
}

/// A node before Mill 0.3 gives no verdict, so a failure there shows only at the timeout.
fn verdict(service: &Service) -> Readiness {
    service.readiness.unwrap_or(match service.state {
        ServiceState::Healthy | ServiceState::Done | ServiceState::Stopped => Readiness::Ready,
        _ => Readiness::Starting,
    })
}

/// Shows the first problem of a service, so that the user needn't wait for the timeout to see a mistake.
async fn report_problem(ui: &mut Ui<'_>, api: &Api, workload: &Workload) -> Result<(), CliError> {
    let Some(first) = api.why(workload).await?.reasons.into_iter().next() else { return Ok(()) };
    ui.say(&format!("  {}: {}", workload.name, first.what))?;
    first.log_tail.iter().try_for_each(|line| ui.say(&format!("    | {line}")))
}

/// Adds each service's problem and its last log lines to an error.
async fn explain(
    api: &Api,
    workloads: impl Iterator<Item = &Workload>,
    mut error: CliError,
) -> Result<CliError, CliError> {
    for workload in workloads {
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
