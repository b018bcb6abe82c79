//! Restarts a service, with the current contents of the files that it mounts from its Compose project.

use std::time::Duration;

use mill_api::ClientError;
use mill_api::deploys::{Deploy, DeployRequest, RELOAD};
use mill_compose::SecretOrigin;
use mill_model::Workload;

use super::ComposeFiles;
use crate::cli::config_file::{Deployment, FileArgs};
use crate::cli::connection::ConnectionArgs;
use crate::cli::error::CliError;
use crate::cli::ui::Ui;

/// Begins a restart that uploads the service's files. `None` if it has none, or if they can't be uploaded; that causes a warning.
pub(in crate::cli) async fn begin(
    ui: &mut Ui<'_>,
    reach: &ConnectionArgs,
    files: Option<ComposeFiles>,
    service: &Workload,
    grace: Option<Duration>,
) -> Result<Option<Deploy>, CliError> {
    let Some(deployment) = with_mounted_files(files, reach, service).await else { return Ok(None) };
    match reach.api()?.call(RELOAD, service, &DeployRequest { grace, ..deployment.request }).await {
        Err(ClientError::Refused(error)) => {
            let reason = &error.message;
            ui.say(&format!(
                "warning: edits of mounted files aren't uploaded: {reason}; `mill up` deploys them"
            ))?;
            Ok(None)
        }
        result => Ok(Some(result?)),
    }
}

/// Reads the service, if it mounts local files and was deployed from this directory. A broken file mustn't prevent a restart.
async fn with_mounted_files(
    files: Option<ComposeFiles>,
    reach: &ConnectionArgs,
    service: &Workload,
) -> Option<Deployment> {
    let mut files = files?;
    let model = files.read().ok().filter(|model| model.project().as_ref() == Some(&service.project))?;
    let key = model.summaries().into_iter().find(|summary| summary.name == service.name)?.key;
    files.request.skips_dependencies = true;
    let mut deployment = FileArgs::default().read_compose(files, &[key], reach).await.ok()?;
    let project = deployment.compose.as_ref()?;
    let secrets = &project.conversion.secrets;
    deployment
        .request
        .secrets
        .retain(|name, _| secrets.get(name).is_some_and(|it| matches!(it.origin, SecretOrigin::File(_))));
    let is_from_here =
        project.model.deployed().origin.as_ref()?.directory == project.model.origin().directory;
    let has_files = !(deployment.request.files.is_empty() && deployment.request.secrets.is_empty());
    (is_from_here && has_files && deployment.spec.service(&service.name)?.container.follows_docker())
        .then_some(deployment)
}
