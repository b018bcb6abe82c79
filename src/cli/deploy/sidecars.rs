//! Checks that the services whose network others use are running, for commands that start no dependencies.

use mill_api::Api;
use mill_model::{ProjectSpec, WorkloadName};

use crate::error::CliError;
use crate::exit::Exit;

pub(crate) async fn require_owners(
    api: &Api,
    spec: &ProjectSpec,
    is_selected: impl Fn(&WorkloadName) -> bool,
) -> Result<(), CliError> {
    for (name, container, _) in spec.workloads().filter(|(name, ..)| is_selected(name)) {
        let Some(owner) = container.network_owner().filter(|owner| !is_selected(owner)) else { continue };
        let services = api.services().await?;
        let is_running = services
            .iter()
            .any(|it| it.workload.project == spec.name && it.workload.name == *owner && it.running > 0);
        if !is_running {
            return Err(CliError::new(Exit::Failed, format!("{name} can't be started"))
                .because(format!("it uses the network of {owner}, which isn't running"))
                .hint(format!("start it with `mill compose up -d {owner}`")));
        }
    }
    Ok(())
}
