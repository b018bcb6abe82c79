//! Restarts services, with the current contents of the files that they mount from their Compose project.

use mill_api::deploys::{DeployRequest, RELOAD};
use mill_api::{Api, ClientError};
use mill_compose::SecretOrigin;
use mill_model::{RunAction, Workload};
use mill_project::{Audience, Deployment, FindingKind, Goal, Plan};

use super::planner::{DeployCommand, Planner};
use super::review::{self, Review};
use super::run_state::{Batch, RunOptions, in_sequence};
use super::{BuildArgs, UpOptions, follow};
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::source::{ComposeFiles, FileArgs, Format};
use crate::storage::image::build::{self, Purpose};
use crate::ui;
use crate::ui::Ui;

/// The source of the local files that a service mounts.
#[derive(PartialEq, Eq)]
enum MountedFiles {
    None,
    FromHere,
    /// This checkout may be older than the deployed one, so a restart doesn't upload its files.
    FromElsewhere,
}

/// A service that mounts some of `files` gets their current contents, in a deploy of its own.
pub(crate) async fn run(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    files: Option<&ComposeFiles>,
    options: &RunOptions,
) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let mut batch = Batch { action: RunAction::Restart, services: vec![], options, detach: false };
    let mut services = options.startable().peekable();
    while let Some(service) = services.next() {
        let workload = &service.workload;
        ui::target_line::announce(ui, Some(&workload.project))?;
        let Some(request) = Box::pin(prepare(ui, invocation, files.cloned(), workload)).await? else {
            batch.services.push(service);
            continue;
        };

        // Its dependencies come first.
        batch.run(ui, api).await.map_err(in_sequence(false))?;
        batch.services.clear();
        match api.call(RELOAD, workload, &DeployRequest { grace: options.grace, ..request }).await {
            Err(ClientError::Refused(error)) => {
                warn(ui, workload, &error.message)?;
                batch.services.push(service);
            }
            result => {
                let is_last = services.peek().is_none();
                let followed = follow::begun(ui, api, &result?, options.detach && is_last).await;
                followed.map_err(in_sequence(is_last))?;
            }
        }
    }
    Batch { detach: options.detach, ..batch }.run(ui, api).await?;
    Ok(())
}

/// Returns the request that restarts the service with its files. `None` if it has none, or if they can't be uploaded; that causes a warning.
async fn prepare(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    files: Option<ComposeFiles>,
    service: &Workload,
) -> Result<Option<DeployRequest>, CliError> {
    let Some((mut files, key)) = files.and_then(|files| find(files, service)) else { return Ok(None) };
    files.request.skips_dependencies = true;
    let options = UpOptions::of(vec![key], None, BuildArgs::default());
    let command =
        DeployCommand { invocation, goal: Goal::Restart, audience: ui.audience(false), options: &options };
    let planner = Planner {
        command,
        file: &FileArgs::default(),
        format: Format::Compose(Box::new(files)),
        watch: None,
    };
    let api = invocation.api()?;

    let planned = async {
        let mut deployment = planner.read().await?.require_state()?;
        let files = keep_mounted_files(&mut deployment, service);
        let plan = mill_project::plan(&api, &command.intent(), deployment).await?;
        Ok::<_, CliError>((plan, files))
    };
    let reason = match Box::pin(planned).await {
        Err(error) => {
            let complaint = error.config.as_ref().and_then(|config| config.complaints.list.first());
            complaint.map_or_else(|| error.in_a_line(), |complaint| complaint.message.clone())
        }
        Ok((plan, files)) => {
            review::require_no_refusal(&plan)?;
            if files == MountedFiles::FromElsewhere {
                ui.say(&format!(
                    "{service} keeps its mounted files, which were deployed from another directory; `mill up` deploys those here"
                ))?;
            }
            if files != MountedFiles::FromHere {
                review::print(
                    ui,
                    plan.findings.iter().filter(|finding| finding.kind == FindingKind::Warning),
                )?;
                return Ok(None);
            }
            match Box::pin(upload(ui, &api, plan, command.audience)).await {
                Ok(request) => return Ok(Some(request)),
                Err(error) => error.in_a_line(),
            }
        }
    };
    warn(ui, service, &reason)?;
    Ok(None)
}

fn warn(ui: &mut Ui<'_>, service: &Workload, reason: &str) -> Result<(), CliError> {
    ui.say(&format!("warning: {service} restarts without any edits of its mounted files: {reason}; run `mill up` to deploy them"))
}

async fn upload(
    ui: &mut Ui<'_>,
    api: &Api,
    mut plan: Plan,
    audience: Audience,
) -> Result<DeployRequest, CliError> {
    Review::new(audience, "Upload these files?").accept_plan(ui, &mut plan)?;
    build::run(ui, api, plan.builds, &mut plan.deployment, Purpose::Deploy).await?;
    Ok(plan.deployment.request)
}

/// Returns the files with the service's key. `None` if they don't define it.
fn find(files: ComposeFiles, service: &Workload) -> Option<(ComposeFiles, String)> {
    let model = files.read().ok().filter(|model| model.project().as_ref() == Some(&service.project))?;
    let key = model.summaries().into_iter().find(|summary| summary.name == service.name)?.key;
    Some((files, key))
}

/// Leaves only the secrets of files in the request.
fn keep_mounted_files(deployment: &mut Deployment, service: &Workload) -> MountedFiles {
    let Deployment { request, spec, compose: Some(project), .. } = deployment else {
        return MountedFiles::None;
    };
    let secrets = &project.conversion.secrets;
    request
        .secrets
        .retain(|name, _| secrets.get(name).is_some_and(|it| matches!(it.origin, SecretOrigin::File(_))));

    let origin = project.model.deployed().origin.as_ref();
    let is_from_here = origin.is_some_and(|origin| origin.directory == project.model.origin().directory);
    let has_files =
        !(request.files.is_empty() && request.file_images.is_empty() && request.secrets.is_empty());
    let follows_docker =
        spec.workloads().any(|(name, container, _)| *name == service.name && container.follows_docker());
    match (has_files && follows_docker, is_from_here) {
        (false, _) => MountedFiles::None,
        (true, true) => MountedFiles::FromHere,
        (true, false) => MountedFiles::FromElsewhere,
    }
}
