//! Waits for a node to hand the networks of an adopted project over between Docker and Mill.

use std::time::{Duration, Instant};

use mill_api::adoption::DockerProject;
use mill_api::{Api, ClientError};
use mill_model::adoption::AdoptionStage;
use mill_model::{NodeName, ProjectName};
use mill_project::subjects::twin::find;
use tokio::time::sleep;

use crate::error::CliError;
use crate::ui::Ui;

/// A node blocks or unblocks a network within a second, unless its Docker hangs.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Each request makes the node inspect all of Docker's containers.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn is_deployed(api: &Api, project: &ProjectName) -> Result<bool, ClientError> {
    Ok(api.projects().await?.iter().any(|known| {
        known.name == *project && (known.services + known.tasks > 0 || known.deploying.is_some())
    }))
}

/// Waits until a node has blocked or unblocked the networks of an adopted project. `None` if its Docker doesn't answer.
pub(crate) async fn await_networks(
    api: &Api,
    project: &ProjectName,
    node: &NodeName,
) -> Result<Option<DockerProject>, ClientError> {
    let api = api.clone().consistent();
    let begun = Instant::now();
    loop {
        let found = find(&api, project).await?.into_iter().find(|found| found.node == *node);
        if found.as_ref().is_none_or(DockerProject::is_settled) || begun.elapsed() > SETTLE_TIMEOUT {
            return Ok(found);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// After the removal of an adopted project, waits until Docker can start it, and says what Docker would lack.
pub(crate) async fn release(ui: &mut Ui<'_>, api: &Api, project: &ProjectName) -> Result<(), CliError> {
    let api = &api.clone().consistent();
    let adoption = api.project_state(project).await?.and_then(|state| state.adoption);
    let Some(adoption) = adoption.filter(|it| it.stage == AdoptionStage::Adopted) else { return Ok(()) };
    if is_deployed(api, project).await? {
        return Ok(());
    }
    let Some(found) = await_networks(api, project, &adoption.node).await? else { return Ok(()) };

    let undo = adoption.undo_command(project);
    if let Some(network) = found.blocked_networks.first() {
        let reason = if found.is_settled() {
            "Mill runs another project that used it"
        } else {
            "`mill actors` on the node shows why"
        };
        ui.say(&format!(
            "Docker's network {network} is still blocked: {reason}. To return to Docker, run `{undo}`"
        ))
    } else if adoption.volumes.is_empty() && adoption.shared_volumes.is_empty() {
        Ok(())
    } else {
        ui.say(&format!(
            "Docker's volumes have the data from before the adoption; `{undo}` gives them the present data"
        ))
    }
}
