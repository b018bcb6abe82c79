//! Asks the cluster the questions that take more than one plain call.

use mill_api::backups::{LIST, StoredBackup};
use mill_api::inspect::Inspected;
use mill_api::{Api, ClientError, Code};
use mill_model::{ProjectName, ProjectSpec};

/// Returns the project's config in the cluster. `None` if it isn't deployed.
pub async fn deployed_spec(api: &Api, project: &ProjectName) -> Result<Option<ProjectSpec>, ClientError> {
    match api.inspect(&format!("project:{project}")).await {
        // The cluster also accepts the beginning of another project's name.
        Ok(Inspected::Project { spec, .. }) => Ok(Some(*spec).filter(|spec| spec.name == *project)),
        Err(ClientError::Refused(refusal)) if matches!(refusal.code, Code::NotFound | Code::Ambiguous) => {
            Ok(None)
        }
        Ok(_) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Lists the backup store, and reports the progress of a first listing.
///
/// The node refuses with `Deadline` for as long as its first listing makes progress.
pub async fn stored_backups<E: From<ClientError>>(
    api: &Api,
    mut report: impl FnMut(&str) -> Result<(), E>,
) -> Result<Vec<StoredBackup>, E> {
    loop {
        match api.call(LIST, &(), &()).await {
            Err(ClientError::Refused(refused)) if refused.code == Code::Deadline => report(&refused.message)?,
            listed => return Ok(listed?),
        }
    }
}
