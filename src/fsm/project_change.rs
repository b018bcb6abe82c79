//! Defines the change that one request makes to a project.
//!
//! # Why
//! - **It is one entry.** A deploy that is refused stores no secret, and one that begins has its origin.
//! - **It names the revision that it was planned for.** A client converts a Compose file with the project's volumes and mounts
//!   in mind, and a user consents to the risks of one plan. Neither holds after another client's deploy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mill_model::compose::ProjectOrigin;
use mill_model::names::VolumeName;
use mill_model::{Commit, DeployId, ProjectName, ProjectSpec, SecretId, WorkloadName};

use crate::{Cluster, DeployKind, Rejected};

/// A deploy to begin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewDeploy {
    pub project: ProjectName,
    pub kind: DeployKind,
    /// Spec that the project should get, with pinned images.
    pub target: Arc<ProjectSpec>,
    /// True if the deploy replaces the running and the waiting ones.
    pub replace: bool,
    pub by: String,
    /// The projects that the deployer is held to; `None`: may deploy all. Known from level 8 on.
    pub deployer_projects: Option<BTreeSet<ProjectName>>,
    /// Time for which its new replicas are watched after the last step.
    pub watch: Option<Duration>,
    /// Time from the stop signal to SIGKILL for the replicas that it stops. `None`: that of their specs.
    pub grace: Option<Duration>,
    pub commit: Option<Box<Commit>>,
    /// Services that get new anonymous volumes.
    pub renewed: BTreeSet<WorkloadName>,
    /// The ids of the backups that were made before it.
    pub backups: BTreeMap<VolumeName, String>,
    /// The volumes that the cluster backs up before the first step.
    pub awaited_backups: BTreeSet<VolumeName>,
}

impl NewDeploy {
    /// A deploy without options, which waits for its turn.
    pub fn new(kind: DeployKind, target: Arc<ProjectSpec>, by: impl Into<String>) -> Self {
        Self {
            project: target.name.clone(),
            kind,
            target,
            replace: false,
            by: by.into(),
            deployer_projects: None,
            watch: None,
            grace: None,
            commit: None,
            renewed: BTreeSet::new(),
            backups: BTreeMap::new(),
            awaited_backups: BTreeSet::new(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProjectChange {
    pub deploy: NewDeploy,
    /// See [`Cluster::revision`]. `None` accepts any.
    pub base_revision: Option<DeployId>,
    /// Services and tasks that stay as they are.
    pub kept: BTreeSet<WorkloadName>,
    /// New values, sealed to the cluster's key. The deploy gets the versions that they are stored as.
    pub secrets: Vec<(SecretId, Vec<u8>)>,
    pub origin: Option<ProjectOrigin>,
}

impl Cluster {
    /// Returns the number of the project's last deploy that has brought a config of its own, or 0.
    pub fn revision(&self, project: &ProjectName) -> DeployId {
        let mut deploys = self.deploys.values().rev();
        let last = deploys.find(|deploy| deploy.project == *project && !deploy.kind.is_relative());
        last.map_or(DeployId(0), |deploy| deploy.id)
    }

    /// Checks that no such deploy has begun since `base`.
    ///
    /// # Errors
    /// The project has another revision.
    pub fn check_revision(&self, project: &ProjectName, base: Option<DeployId>) -> Result<(), Rejected> {
        if base.is_some_and(|base| base != self.revision(project)) {
            return Err(Rejected::ProjectChanged(project.clone()));
        }
        Ok(())
    }
}

/// Gives the users of a secret this version, except those that are kept.
pub fn pin_secret(target: &mut ProjectSpec, secret: &SecretId, version: u32, kept: &BTreeSet<WorkloadName>) {
    let services = target.services.iter_mut().map(|spec| (&spec.name, &mut spec.container));
    let tasks = target.tasks.iter_mut().map(|spec| (&spec.name, &mut spec.container));
    for (_, container) in services.chain(tasks).filter(|(name, _)| !kept.contains(*name)) {
        for pin in container.pins.iter_mut().filter(|pin| pin.secret == *secret) {
            pin.version = version;
        }
    }
}
