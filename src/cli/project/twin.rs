//! Keeps a deploy from silently starting an empty copy of a project that Docker has on a node.

use mill_api::adoption::{DockerProject, FIND};
use mill_api::{Api, ClientError, Code};
use mill_model::spec::paths_overlap;
use mill_model::{ContainerSpec, ProjectName};

use super::adoption::SECRET;
use super::finding::{Finding, FindingKind};
use crate::config_file::Deployment;

/// Lists the nodes on which Docker has newer data of a project that Mill doesn't run.
pub(super) async fn with_newer_data(
    api: &Api,
    deployment: &Deployment,
) -> Result<Vec<DockerProject>, ClientError> {
    let Some(state) = deployment.compose.as_ref().map(|compose| compose.model.deployed()) else {
        return Ok(vec![]);
    };
    let has_data = !state.volumes.is_empty() || !state.anonymous_volumes.is_empty();
    let mut twins = find(api, &deployment.spec.name).await?;
    twins.retain(|twin| twin.running > 0 || !has_data);
    Ok(twins)
}

pub(super) fn findings(twins: &[DockerProject], deployment: &Deployment) -> Vec<Finding> {
    let project = &deployment.spec.name;
    if deployment.compose.as_ref().is_some_and(|compose| compose.model.deployed().has_secret(SECRET)) {
        let message = format!("the adoption of {project} from Docker isn't finished");
        let hint = format!(
            "run `mill adopt {project}`; to abandon the adoption, run `mill secret delete {project}/{SECRET}`"
        );
        let finding = Finding::new(FindingKind::UnfinishedAdoption, message);
        return vec![finding.detail("Mill's copy of the data may be incomplete or outdated").hint(hint)];
    }

    let written: Vec<_> = deployment.spec.containers().flat_map(ContainerSpec::writable_mounts).collect();
    let describe = |DockerProject { node, name, running, written_paths, .. }: &DockerProject| {
        if let Some(path) =
            written_paths.iter().find(|path| written.iter().any(|mount| paths_overlap(path, &mount.source)))
        {
            return Finding::new(
                FindingKind::DockerWritesPath,
                format!("Docker's containers of {project} are writing to {path}"),
            )
            .detail("a second copy of the project could corrupt those files")
            .hint(format!("run `mill adopt {project}`, or stop Docker's containers first"));
        }
        let (state, first) = if *running > 0 { ("running", "") } else { ("stopped", "start it there, and ") };
        let message =
            format!("Docker has a {state} project {name} on {node}, and this deploy doesn't use its volumes");
        Finding::new(FindingKind::DockerTwin, message)
            .hint(format!("to take over its data, {first}run `mill adopt {project}`"))
    };
    twins.iter().map(describe).collect()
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
