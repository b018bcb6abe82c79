//! Keeps a deploy from silently starting an empty copy of a project that Docker has on a node.

use mill_api::adoption::{DockerProject, FIND};
use mill_api::{Api, ClientError, Code};
use mill_model::spec::paths_overlap;
use mill_model::{ContainerSpec, ProjectName};

use super::adoption::SECRET;
use crate::config_file::Deployment;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;

/// Asks a user, and warns a script. A script is refused only if both copies would write to the same files.
pub(crate) async fn confirm(
    ui: &mut Ui<'_>,
    api: &Api,
    deployment: &Deployment,
    yes: bool,
) -> Result<(), CliError> {
    let project = &deployment.spec.name;
    if deployment.compose.as_ref().is_some_and(|compose| compose.model.deployed().has_secret(SECRET)) {
        return Err(CliError::new(
            Exit::Refused,
            format!("the adoption of {project} from Docker isn't finished"),
        )
        .because("Mill's copy of the data may be incomplete or outdated")
        .hint(format!(
            "run `mill adopt {project}`; to abandon the adoption, run `mill secret delete {project}/{SECRET}`"
        )));
    }
    let twins = warn(ui, api, deployment).await?;
    let written: Vec<_> = deployment.spec.containers().flat_map(ContainerSpec::writable_mounts).collect();
    let shared = twins
        .iter()
        .flat_map(|twin| &twin.written_paths)
        .find(|path| written.iter().any(|mount| paths_overlap(path, &mount.source)));
    match shared {
        Some(path) => Err(CliError::new(
            Exit::Refused,
            format!("Docker's containers of {project} are writing to {path}"),
        )
        .because("a second copy of the project could corrupt those files")
        .hint(format!("run `mill adopt {project}`, or stop Docker's containers first"))),
        None if twins.is_empty() || ui.asks.is_none() => Ok(()),
        None => ui.confirm("Deploy it without Docker's data?", yes),
    }
}

/// Warns of each node on which Docker has newer data of a project that Mill doesn't run.
pub(crate) async fn warn(
    ui: &mut Ui<'_>,
    api: &Api,
    deployment: &Deployment,
) -> Result<Vec<DockerProject>, CliError> {
    let project = &deployment.spec.name;
    let Some(state) = deployment.compose.as_ref().map(|compose| compose.model.deployed()) else {
        return Ok(vec![]);
    };
    if is_deployed(api, project).await? {
        return Ok(vec![]);
    }
    let has_data = !state.volumes.is_empty() || !state.anonymous_volumes.is_empty();
    let mut twins = find(api, project).await?;
    twins.retain(|twin| twin.running > 0 || !has_data);
    for DockerProject { node, name, running, .. } in &twins {
        let (state, first) = if *running > 0 { ("running", "") } else { ("stopped", "start it there, and ") };
        ui.say(&format!(
            "warning: Docker has a {state} project {name} on {node}, and this deploy doesn't use its volumes"
        ))?;
        ui.say(&format!("   hint: to take over its data, {first}run `mill adopt {project}`"))?;
    }
    Ok(twins)
}

pub(crate) async fn is_deployed(api: &Api, project: &ProjectName) -> Result<bool, ClientError> {
    Ok(api.projects().await?.iter().any(|known| {
        known.name == *project && (known.services + known.tasks > 0 || known.deploying.is_some())
    }))
}

pub(crate) async fn find(api: &Api, project: &ProjectName) -> Result<Vec<DockerProject>, ClientError> {
    match api.call(FIND, project, &()).await {
        // Older nodes don't have this route, and the deploy explains a token without access.
        Err(ClientError::Refused(refusal)) if matches!(refusal.code, Code::NotFound | Code::Forbidden) => {
            Ok(vec![])
        }
        found => found,
    }
}
