//! Begins a rollback that keeps the project's data, or has the user's consent.

use mill_api::deploys::{Deploy, Preconditions, ROLLBACK, RollbackRequest};
use mill_api::plan::WarningCode;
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
        ..RollbackRequest::default()
    })
}

/// `wanted` has no preconditions.
pub(crate) async fn begin(
    ui: &mut Ui<'_>,
    api: &Api,
    project: &ProjectName,
    wanted: RollbackRequest,
    yes: bool,
) -> Result<Deploy, CliError> {
    let mut request = wanted;
    if !yes {
        request.preconditions = self::request(api, project, request.to).await?.preconditions;
    }
    let refusal = match send(api, project, &request).await {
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
    let mut deploy = send(api, project, &request).await?;
    deploy.warnings.retain(|warning| warning.code != WarningCode::DataDetached);
    Ok(deploy)
}

/// A node before Mill 0.4 refuses the field `exact`, and each of its rollbacks is exact.
async fn send(api: &Api, project: &ProjectName, request: &RollbackRequest) -> Result<Deploy, ClientError> {
    match api.call(ROLLBACK, project, request).await {
        Err(ClientError::Refused(refusal))
            if refusal.code == Code::BadRequest && request.exact && is_older(api).await =>
        {
            api.call(ROLLBACK, project, &RollbackRequest { exact: false, ..request.clone() }).await
        }
        result => result,
    }
}

async fn is_older(api: &Api) -> bool {
    api.daemon()
        .await
        .is_ok_and(|daemon| ["0.1.", "0.2.", "0.3."].iter().any(|old| daemon.version.starts_with(old)))
}
