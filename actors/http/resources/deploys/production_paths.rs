//! Keeps staging and previews from writing to the paths of production.

use mill_api::deploys::DeployRequest;
use mill_api::plan::{Warning, WarningCode};
use mill_api::{ApiError, Code};
use mill_fsm::Cluster;
use mill_model::ProjectSpec;
use mill_views::plan::Notes;
use mill_views::production_paths::{self, SharedPath};

const HINT: &str =
    "in one of the environment's `files`, give it a path of its own or a named volume, or add `:ro`";

/// Refuses a new mount of such a path. One that an earlier version has deployed stays, with a warning.
pub(super) fn check(
    cluster: &Cluster,
    target: &ProjectSpec,
    request: &DeployRequest,
    notes: &mut Notes,
) -> Result<(), ApiError> {
    let origins = request.origin.iter().chain(cluster.origins.get(&target.name));
    let mut applications = origins.filter_map(|origin| origin.application.as_ref());
    let Some(production) = applications.find(|project| **project != target.name) else { return Ok(()) };

    for SharedPath { workload, path, is_deployed } in production_paths::of(cluster, target, production) {
        if !is_deployed {
            let message = format!("{}/{workload} can't write to {path}", target.name);
            return Err(ApiError::new(Code::Conflict, message)
                .because(format!("the production project {production} has files there"))
                .hint(HINT));
        }
        let message = format!("it writes to {path}, where the production project {production} has files");
        notes.entry(workload).or_default().push(Warning::new(WarningCode::ProductionPath, message, HINT));
    }
    Ok(())
}
