//! Reads the checkout's commit, and compares it with the deployed one.

use mill_api::Api;
use mill_api::deploys::{DeployRequest, Preconditions};
use mill_local::git::{self, Ancestry};
use mill_model::compose::DeployedProject;
use mill_model::{Commit, DeployId};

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

/// The versions of the checkout and of the deployed project.
#[derive(Default)]
pub(crate) struct Versions {
    commit: Option<Commit>,
    revision: Option<DeployId>,
    pub(crate) undone: Option<UndoneCommit>,
}

impl Versions {
    /// Finds none if the node doesn't accept them. Nodes of earlier versions refuse unknown fields.
    pub(crate) async fn read(api: &Api, deployment: &Deployment) -> Result<Self, ProjectError> {
        let DeployedProject { revision, commit: deployed, .. } = match &deployment.compose {
            Some(project) => project.model.deployed().clone(),
            None => match api.project_state(&deployment.spec.name).await? {
                Some(state) => state,
                None => return Ok(Self::default()),
            },
        };

        let commit = git::commit_of(&deployment.directory).await;
        let undone = compare(deployment, commit.clone(), deployed).await;
        Ok(Self { commit, revision, undone })
    }

    pub(crate) fn add_to(&self, request: &mut DeployRequest) {
        let revision = self.revision;
        request.commit.clone_from(&self.commit);
        request.preconditions = revision.is_some().then_some(Preconditions { revision, keeps_data: false });
    }
}

/// Compares the commits for a command that uploads only the files of a Compose project.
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
