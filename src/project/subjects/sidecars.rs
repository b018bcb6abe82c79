//! Checks that the services whose network others use are running, for commands that start no dependencies.

use mill_api::Api;
use mill_model::{ProjectSpec, WorkloadName};

use crate::error::ProjectError;

pub async fn require_owners(
    api: &Api,
    spec: &ProjectSpec,
    is_selected: impl Fn(&WorkloadName) -> bool,
) -> Result<(), ProjectError> {
    for (name, container, _) in spec.workloads().filter(|(name, ..)| is_selected(name)) {
        let Some(owner) = container.network_owner().filter(|owner| !is_selected(owner)) else { continue };
        let services = api.services().await?;
        let is_running = services
            .iter()
            .any(|it| it.workload.project == spec.name && it.workload.name == *owner && it.running > 0);
        if !is_running {
            return Err(ProjectError::NetworkOwnerDown { service: name.clone(), owner: owner.clone() });
        }
    }
    Ok(())
}
