//! Adds the checkout's commit to a request, and compares it with the deployed one.

use mill_api::Api;
use mill_api::deploys::Preconditions;
use mill_local::git::{self, Ancestry};
use mill_model::Commit;
use mill_model::compose::DeployedProject;

use crate::deployment::Deployment;
use crate::error::ProjectError;
use crate::finding::{Finding, FindingKind};

/// A deployed commit that the checkout lacks.
pub(crate) struct UndoneCommit {
    own: Commit,
    deployed: Commit,
    is_older: bool,
}

impl UndoneCommit {
    pub(crate) fn finding(&self) -> Finding {
        let Self { own, deployed, is_older } = self;
        let relation = if *is_older { "is older than" } else { "doesn't contain" };
        let message =
            format!("your commit {own} {relation} the deployed commit {deployed} ({})", deployed.message);
        Finding::new(FindingKind::OlderCommit, message)
            .hint("unless you mean to undo that commit, run `git pull` first")
    }
}

/// Adds the commit and the revision if the node accepts them. Nodes of earlier versions refuse unknown fields.
pub(crate) async fn add_to_request(
    api: &Api,
    deployment: &mut Deployment,
) -> Result<Option<UndoneCommit>, ProjectError> {
    let DeployedProject { revision, commit, .. } = match &deployment.compose {
        Some(project) => project.model.deployed().clone(),
        None => match api.project_state(&deployment.spec.name).await? {
            Some(state) => state,
            None => return Ok(None),
        },
    };
    deployment.request.commit = git::commit_of(&deployment.directory).await;
    deployment.request.preconditions =
        revision.is_some().then_some(Preconditions { revision, keeps_data: false });

    Ok(compare(deployment, deployment.request.commit.clone(), commit).await)
}

/// The same for a command that uploads only the files of a Compose project.
pub(crate) async fn undone_by_files(deployment: &Deployment) -> Option<UndoneCommit> {
    let deployed = deployment.compose.as_ref()?.model.deployed().commit.clone()?;
    compare(deployment, git::commit_of(&deployment.directory).await, Some(deployed)).await
}

async fn compare(
    deployment: &Deployment,
    own: Option<Commit>,
    deployed: Option<Commit>,
) -> Option<UndoneCommit> {
    let (own, deployed) = own.zip(deployed)?;
    // The branch of a pull request is often rewritten.
    if own.id == deployed.id || deployment.is_preview() {
        return None;
    }
    match git::ancestry(&deployment.directory, &deployed).await? {
        Ancestry::Contains => None,
        Ancestry::Older => Some(UndoneCommit { own, deployed, is_older: true }),
        Ancestry::Lacks => Some(UndoneCommit { own, deployed, is_older: false }),
    }
}
