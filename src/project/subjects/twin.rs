//! Keeps a deploy from silently starting an empty copy of a project that Docker has on a node, or an outdated one.

use mill_api::adoption::{DockerProject, FIND};
use mill_api::{Api, ClientError, Code};
use mill_model::spec::paths_overlap;
use mill_model::{ContainerSpec, ProjectName};

use crate::deployment::Deployment;
use crate::finding::{Finding, FindingKind};

/// The secret in which Mill 0.3 has recorded an unfinished adoption.
pub const JOURNAL_SECRET: &str = "mill.adoption";

/// Lists the nodes on which Docker has newer data of a project that Mill doesn't run.
pub(crate) async fn with_newer_data(
    api: &Api,
    deployment: &Deployment,
) -> Result<Vec<DockerProject>, ClientError> {
    let Some(state) = deployment.compose.as_ref().map(|compose| compose.model.deployed()) else {
        return Ok(vec![]);
    };
    let has_data = !state.volumes.is_empty() || !state.anonymous_volumes.is_empty();
    let mut twins = find(api, &deployment.spec.name).await?;
    twins.retain(|twin| match state.adoption.as_ref().filter(|adoption| adoption.node == twin.node) {
        Some(adoption) => {
            let has_copies = !adoption.volumes.is_empty() || !adoption.shared_volumes.is_empty();
            twin.running > 0
                || has_copies && (twin.has_run_since_adoption || !has_data && !adoption.volumes.is_empty())
        }
        None => twin.running > 0 || !has_data,
    });
    Ok(twins)
}

pub(crate) fn findings(twins: &[DockerProject], deployment: &Deployment) -> Vec<Finding> {
    let project = &deployment.spec.name;
    let state = deployment.compose.as_ref().map(|compose| compose.model.deployed());
    let adoption = state.and_then(|state| state.adoption.as_ref());
    let group = adoption.map_or_else(|| project.to_string(), |adoption| adoption.group(project));
    if adoption.is_some_and(|it| it.stage.is_unfinished())
        || state.is_some_and(|it| it.has_secret(JOURNAL_SECRET))
    {
        let message = format!("the adoption of {project} from Docker isn't finished");
        let hint =
            format!("run `mill adopt {group}`; to abandon the adoption, run `mill adopt --forget {group}`");
        let finding = Finding::new(FindingKind::UnfinishedAdoption, message);
        return vec![finding.detail("Mill's copy of the data may be incomplete or outdated").hint(hint)];
    }

    let written: Vec<_> = deployment.spec.containers().flat_map(ContainerSpec::writable_mounts).collect();
    let describe =
        |DockerProject { node, name, running, written_paths, has_run_since_adoption, .. }: &DockerProject| {
            if let Some(path) = written_paths
                .iter()
                .find(|path| written.iter().any(|mount| paths_overlap(path, &mount.source)))
            {
                return Finding::new(
                    FindingKind::DockerWritesPath,
                    format!("Docker's containers of {project} are writing to {path}"),
                )
                .detail("a second copy of the project could corrupt those files")
                .hint(format!("run `mill adopt {group}`, or stop Docker's containers first"));
            }
            if *has_run_since_adoption {
                return Finding::new(FindingKind::NewerDataInDocker, format!("Docker has run {project} on {node} since its adoption"))
                .detail("Mill's volumes lack the data from that time")
                .hint(format!("to use Docker's data, start it there, and run `mill down -p {project} -v` and `mill adopt {group}`"));
            }
            let (state, first) =
                if *running > 0 { ("running", "") } else { ("stopped", "start it there, and ") };
            let message = format!(
                "Docker has a {state} project {name} on {node}, and this deploy doesn't use its volumes"
            );
            Finding::new(FindingKind::DockerTwin, message)
                .hint(format!("to take over its data, {first}run `mill adopt {group}`"))
        };
    twins.iter().map(describe).collect()
}

pub async fn find(api: &Api, project: &ProjectName) -> Result<Vec<DockerProject>, ClientError> {
    match api.call(FIND, project, &()).await {
        // Older nodes don't have this route, and the deploy explains a token without access.
        Err(ClientError::Refused(refusal)) if matches!(refusal.code, Code::NotFound | Code::Forbidden) => {
            Ok(vec![])
        }
        found => found,
    }
}
