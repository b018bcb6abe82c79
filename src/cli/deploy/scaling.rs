//! Stops and starts services by scaling them, in a cluster that has nodes before Mill 0.3.

use mill_api::Api;
use mill_api::deploys::{SCALE, ScaleRequest};
use mill_api::services::{Service, ServiceState};
use mill_model::{RunAction, Workload};

use super::follow;
use super::run_state::{Batch, in_sequence};
use crate::error::CliError;
use crate::ui::Ui;

/// Changes one service at a time, and returns those that have changed.
pub(super) async fn run(ui: &mut Ui<'_>, api: &Api, batch: &Batch<'_>) -> Result<Vec<Workload>, CliError> {
    let grace = batch.options.grace;
    let mut services = batch.services.clone();
    if batch.action == RunAction::Stop {
        services.reverse();
    }

    let mut changed = vec![];
    for (index, service) in services.iter().enumerate() {
        let Service { workload, wanted, .. } = service;
        let stop = async || api.call(SCALE, workload, &ScaleRequest { replicas: 0, grace }).await;
        let deploy = match batch.action {
            RunAction::Stop => stop().await?,
            _ if *wanted == 0 => api.scale(workload, batch.options.replicas_of(service)).await?,
            RunAction::Start if service.running > 0 || service.state == ServiceState::Deploying => continue,
            // Only a scale has a grace period there.
            RunAction::Restart if grace.is_some() => {
                let stopped = follow::begun(ui, api, &stop().await?, false).await;
                stopped.map_err(|error| error.if_interrupted(format!("{workload} wasn't started again")))?;
                api.scale(workload, *wanted).await?
            }
            RunAction::Start | RunAction::Restart => api.restart(workload).await?,
        };
        let is_last = index + 1 == services.len();
        follow::begun(ui, api, &deploy, batch.detach && is_last).await.map_err(in_sequence(is_last))?;
        changed.push(workload.clone());
    }
    Ok(changed)
}
