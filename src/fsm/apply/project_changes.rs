//! Applies the secrets, the deploy and the origin of one request.

use std::sync::Arc;

use crate::invariants::ChangedState;
use crate::project_change::pin_secret;
use crate::{ApplyResult, Cluster, ProjectChange};

impl Cluster {
    pub(super) fn apply_project(&mut self, change: ProjectChange, touched: &mut ChangedState) -> ApplyResult {
        let ProjectChange { mut deploy, base_revision, kept, secrets, origin } = change;
        let project = deploy.project.clone();
        self.check_revision(&project, base_revision)?;

        for (id, sealed) in secrets {
            self.set_secret(id.clone(), sealed, deploy.by.clone(), touched)?;
            let version = self.secret(&id).map_or(0, |secret| secret.latest);
            pin_secret(Arc::make_mut(&mut deploy.target), &id, version, &kept);
        }
        let output = self.begin_deploy(deploy, kept)?;
        if let Some(origin) = origin {
            self.set_origin(project, origin)?;
        }
        Ok(output)
    }
}
