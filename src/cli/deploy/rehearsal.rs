//! Implements `mill up --rehearse`. The cluster runs the rehearsal, and this follows it.

use std::time::Duration;

use mill_api::rehearsals::{BEGIN, END, EndRequest, GET, Rehearsal};
use mill_api::{Api, ClientError, Code};
use mill_model::ProjectSpec;
use mill_model::text::{short_id, space};
use mill_project::{Audience, Deployment, Plan, Step};
use tokio::time::{Instant, sleep, timeout};

use super::planner::Planner;
use super::readiness::{self, Patience};
use super::{dry_run, follow, review};
use crate::error::CliError;
use crate::exit::Exit;
use crate::storage::image::build::{self, Purpose};
use crate::ui::signals::{interrupted, terminated};
use crate::ui::{Ui, duration};

const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// Interval between two requests while another rehearsal of the project runs. Each resolves the images again.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Longest wait for other rehearsals. A CI job must end even if a copy is stuck on a node that is down.
const TURN_WAIT_MAX: Duration = Duration::from_hours(1);

/// Longest wait for the deletion of the copy. The cluster continues it anyway.
const DELETION_WAIT_MAX: Duration = Duration::from_mins(2);

pub(crate) async fn run(
    ui: &mut Ui<'_>,
    api: &Api,
    planner: &Planner<'_>,
    deployment: Deployment,
) -> Result<(), CliError> {
    let mut plan = planner.plan(api, deployment).await?;
    review::require_request(ui, &mut plan)?;
    review::require_no_refusal(&plan)?;
    // The copy reserves nothing, so it may fit where the project doesn't.
    if plan.forecast.as_ref().is_some_and(mill_api::plan::Plan::is_refused) {
        return dry_run::print(ui, plan);
    }
    let Plan { mut deployment, builds, steps, .. } = plan;
    if steps.iter().any(|step| matches!(step, Step::CopyLocalData(_))) {
        ui.say("note: a new volume starts empty in the copy, without the files that a deploy would upload")?;
    }
    if planner.command.invocation.connection().is_remote() {
        super::outdated_code::warn(ui, &deployment.spec)?;
    } else {
        super::outdated_code::check(ui, api, &deployment.spec).await?;
    }
    build::run(ui, api, builds, &mut deployment, Purpose::Rehearsal).await?;
    if let Some(preconditions) = &mut deployment.request.preconditions {
        // A copy that leaves the data behind would pass on empty volumes.
        preconditions.keeps_data = planner.command.audience != Audience::Consenting;
        preconditions.revision = None;
    }

    let begun = begin(ui, api, &deployment).await?;
    let api = &api.clone().consistent();
    let result = tokio::select! {
        result = Box::pin(await_result(ui, api, &begun, &deployment.spec)) => result,
        () = interrupted() => Err(CliError::new(Exit::Interrupted, "the rehearsal is cancelled")),
        () = terminated() => Err(CliError::new(Exit::Interrupted, "the rehearsal is cancelled")),
    };
    let ending = api.call(END, &begun.project, &EndRequest { begun_at: begun.begun_at }).await;
    if result.as_ref().is_err_and(|error| error.exit == Exit::Interrupted) {
        let error = CliError::new(Exit::Interrupted, "the rehearsal was interrupted");
        return Err(error.hint(format!("nothing was deployed; the cluster deletes {}", begun.copy)));
    }

    let deleted = timeout(DELETION_WAIT_MAX, until(api, &begun, |it| !it.copy_exists));
    if ending.is_err() || deleted.await.is_err() {
        ui.say(&format!("warning: {} isn't deleted yet; the cluster continues with that", begun.copy))?;
    }
    ui.line(&result?, |passed, _| summary(passed))
}

async fn begin(ui: &mut Ui<'_>, api: &Api, deployment: &Deployment) -> Result<Rehearsal, CliError> {
    let asked_at = Instant::now();
    let mut said = None;
    loop {
        match api.call(BEGIN, &(), &deployment.request).await {
            Err(ClientError::Refused(error))
                if matches!(error.code, Code::Overloaded | Code::Deadline)
                    && asked_at.elapsed() < TURN_WAIT_MAX =>
            {
                if said.replace(error.code) != Some(error.code) {
                    ui.say(&format!("{}; waiting", error.message))?;
                }
                sleep(RETRY_INTERVAL).await;
            }
            begun => return begun.map_err(|error| deployment.refused(error).into()),
        }
    }
}

/// Returns a rehearsal that has passed.
async fn await_result(
    ui: &mut Ui<'_>,
    api: &Api,
    begun: &Rehearsal,
    spec: &ProjectSpec,
) -> Result<Rehearsal, CliError> {
    ui.say(&format!("rehearsing in {}", begun.copy))?;
    for volume in &begun.volumes {
        let backup = short_id(&volume.backup);
        ui.say(&format!(
            "restoring {} from the backup {backup} of {}, {}",
            volume.name,
            volume.saved_at,
            space(volume.bytes.0)
        ))?;
    }
    let restored = until(api, begun, |it| it.deploy.is_some() || it.ended_at.is_some()).await?;

    // The errors of the deploy and of the services have the last lines of the logs.
    let mut explained = Ok(());
    if let Some(id) = restored.deploy {
        let deploy = api.call(mill_api::deploys::GET, &id, &()).await?;
        explained = follow::follow(ui, api, &deploy, std::future::pending()).await;
    }
    let ended = until(api, begun, |it| it.ended_at.is_some()).await?;
    let Some(reason) = &ended.failure else { return Ok(ended) };
    if explained.is_ok() && ended.deploy.is_some() {
        let copy = ProjectSpec { name: ended.copy.clone(), ..spec.clone() };
        let patience = Patience { timeout: Some(LOOK_INTERVAL), ..Patience::default() };
        explained = readiness::wait(ui, api, &readiness::services_of(&copy, |_| true), patience).await;
    }

    if ui.json {
        ui.line(&ended, |_, _| String::new())?;
    }
    let message = format!("the rehearsal of {} has failed", ended.project);
    let explained = explained.err().filter(|error| error.exit == Exit::Failed);
    let mut error = explained.unwrap_or_else(|| CliError::new(Exit::Failed, ""));
    // A service's or a step's failure is explained already.
    if error.message.is_empty() || !reason.starts_with('`') {
        error = error.because(reason);
    }
    error.exit = Exit::Failed;
    error.message = message;
    Err(error.hint(format!("{} is unchanged, and the copy is deleted", ended.project)))
}

async fn until(api: &Api, begun: &Rehearsal, is_so: fn(&Rehearsal) -> bool) -> Result<Rehearsal, CliError> {
    loop {
        match api.call(GET, &begun.project, &()).await {
            Ok(found) if found.begun_at != begun.begun_at => {
                return Err(CliError::new(Exit::Failed, "the result of the rehearsal is lost")
                    .because("another rehearsal of the project has begun since")
                    .hint("run the command again"));
            }
            Ok(found) if is_so(&found) => return Ok(found),
            Err(error) if !error.is_transient() => return Err(error.into()),
            _ => sleep(LOOK_INTERVAL).await,
        }
    }
}

fn summary(passed: &Rehearsal) -> String {
    let restored_at = passed.restored_at.unwrap_or(passed.begun_at);
    let restore = duration(restored_at.since(passed.begun_at));
    let start = duration(passed.ended_at.unwrap_or(restored_at).since(restored_at));
    format!(
        "the rehearsal of {} has passed: restore {restore}, deploy and health checks {start}",
        passed.project
    )
}
