//! Uploads the current contents of the files that a service mounts from its Compose project, for a restart.

use mill_api::deploys::DeployRequest;
use mill_compose::SecretOrigin;
use mill_model::Workload;

use super::{links, mounts};
use crate::config_file::{ComposeFiles, Deployment, FileArgs};
use crate::error::CliError;
use crate::image::PendingFiles;
use crate::invocation::Invocation;
use crate::ui::Ui;

/// Returns the request that restarts the service with its files. `None` if it has none, or if they can't be uploaded; that causes a warning.
pub(super) async fn prepare(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    files: Option<ComposeFiles>,
    service: &Workload,
) -> Result<Option<DeployRequest>, CliError> {
    let reason = match read_service(files, invocation, service).await {
        None => return Ok(None),
        Some(Err(error)) => error.message,
        Some(Ok(deployment)) => {
            mounts::warn_of_undeployed(ui, &deployment)?;
            let Some(mut deployment) = with_mounted_files(deployment, service) else { return Ok(None) };
            let api = invocation.api()?;
            let upload = async {
                links::confirm(ui, &api, &deployment, false).await?;
                PendingFiles::find(&api, &mut deployment).await?.upload(ui, &api, &mut deployment).await
            };
            match upload.await {
                Err(error) => error.in_a_line(),
                Ok(()) => return Ok(Some(deployment.request)),
            }
        }
    };
    warn(ui, service, &reason)?;
    Ok(None)
}

pub(super) fn warn(ui: &mut Ui<'_>, service: &Workload, reason: &str) -> Result<(), CliError> {
    ui.say(&format!("warning: {service} restarts without any edits of its mounted files: {reason}; run `mill up` to deploy them"))
}

/// Converts the service. `None` if the files here don't define it.
async fn read_service(
    files: Option<ComposeFiles>,
    invocation: &Invocation,
    service: &Workload,
) -> Option<Result<Deployment, CliError>> {
    let mut files = files?;
    let model = files.read().ok().filter(|model| model.project().as_ref() == Some(&service.project))?;
    let key = model.summaries().into_iter().find(|summary| summary.name == service.name)?.key;
    files.request.skips_dependencies = true;
    Some(FileArgs::default().read_compose(files, &[key], invocation).await)
}

/// Returns the deployment, if the service mounts local files and was deployed from this directory.
fn with_mounted_files(mut deployment: Deployment, service: &Workload) -> Option<Deployment> {
    let Deployment { request, spec, compose, .. } = &mut deployment;
    let project = compose.as_ref()?;
    let secrets = &project.conversion.secrets;
    request
        .secrets
        .retain(|name, _| secrets.get(name).is_some_and(|it| matches!(it.origin, SecretOrigin::File(_))));
    let is_from_here =
        project.model.deployed().origin.as_ref()?.directory == project.model.origin().directory;
    let has_files =
        !(request.files.is_empty() && request.file_images.is_empty() && request.secrets.is_empty());
    let (_, container, _) = spec.workloads().find(|(name, ..)| **name == service.name)?;
    (is_from_here && has_files && container.follows_docker()).then_some(deployment)
}
