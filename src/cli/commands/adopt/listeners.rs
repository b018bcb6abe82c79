//! Checks that the ports which listened under Docker listen under Mill.
//!
//! A service without a health check counts as healthy after a while, even if it never opens its port.

use std::time::{Duration, Instant};

use mill_api::Api;
use mill_model::Workload;
use mill_model::ports::Protocol;
use mill_project::Deployment;
use tokio::time::sleep;

use super::docker_project::RunningProject;
use crate::error::CliError;

/// Each attempt adds a record to the audit log.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Lists the declared TCP ports on which Docker's containers listen now.
pub(super) fn find(docker: &RunningProject, deployment: &Deployment) -> Vec<(Workload, u16)> {
    let spec = &deployment.spec;
    let mut found = vec![];
    for summary in deployment.compose.iter().flat_map(|project| project.model.summaries()) {
        let Some((service, container)) =
            spec.service(&summary.name).zip(docker.containers_of(&summary.key).next())
        else {
            continue;
        };
        let open = container.listening_ports();
        let declared = service
            .container
            .ports
            .iter()
            .filter(|port| port.protocol == Protocol::Tcp)
            .map(|port| port.number.get());
        let workload = Workload { project: spec.name.clone(), name: summary.name };
        found.extend(declared.filter(|port| open.contains(port)).map(|port| (workload.clone(), port)));
    }
    found
}

pub(super) async fn wait(
    api: &Api,
    listeners: &[(Workload, u16)],
    deadline: Instant,
) -> Result<(), CliError> {
    for (service, port) in listeners {
        while let Err(error) = api.forward(&service.to_string(), *port).await {
            if Instant::now() >= deadline {
                return Err(CliError::from(error).context(format!(
                    "{} doesn't listen on port {port}, as it did under Docker",
                    service.name
                )));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
    Ok(())
}
