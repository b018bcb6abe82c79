//! Begins a rollback that keeps the project's data, or has the user's consent.

use mill_api::deploys::{Deploy, Preconditions, ROLLBACK, RollbackRequest};
use mill_api::{Api, ClientError, Code};
use mill_model::{DeployId, ProjectName};

use crate::error::CliError;
use crate::ui::Ui;

/// Returns a request that the cluster refuses if a path would get other data.
pub(crate) async fn request(
    api: &Api,
    project: &ProjectName,
    to: Option<DeployId>,
) -> Result<RollbackRequest, ClientError> {
    let revision = api.project_state(project).await?.and_then(|state| state.revision);
    Ok(RollbackRequest {
        to,
        preconditions: revision.is_some().then_some(Preconditions { revision, keeps_data: true }),
    })
}

pub(crate) async fn begin(
    ui: &mut Ui<'_>,
    api: &Api,
    project: &ProjectName,
    to: Option<DeployId>,
    yes: bool,
) -> Result<Deploy, CliError> {
    if yes {
        return Ok(api.rollback(project, to).await?);
    }
    let mut request = request(api, project, to).await?;
    let refusal = match api.call(ROLLBACK, project, &request).await {
        Err(ClientError::Refused(refusal)) if refusal.code == Code::DataAtRisk && ui.asks.is_some() => {
            refusal
        }
        result => return Ok(result?),
    };

    ui.say(&format!("warning: {}", refusal.reason.unwrap_or(refusal.message)))?;
    ui.confirm("Roll back anyway?", false)?;
    if let Some(preconditions) = &mut request.preconditions {
        preconditions.keeps_data = false;
    }
    Ok(Deploy { warnings: vec![], ..api.call(ROLLBACK, project, &request).await? })
}
