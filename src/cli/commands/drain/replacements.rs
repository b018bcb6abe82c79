//! Waits for the services of a drained node to be healthy elsewhere.
//!
//! # Why
//! A stop-first replica leaves its node before its replacement starts. A script that drains one node after another would
//! otherwise continue while that service is down.

use std::collections::BTreeSet;
use std::time::Duration;

use mill_api::Api;
use mill_api::allocs::{AllocQuery, WorkloadKind};
use mill_api::client::ClientError;
use mill_model::{NodeName, Workload};
use tokio::time::{sleep, timeout};

use super::LOOK_EVERY;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;
use crate::ui::signals::interrupted;

/// Covers an image pull and a database's start. The drain itself has succeeded, so a slower service is only reported.
const WAIT_MAX: Duration = Duration::from_secs(90);

/// Returns the fully healthy services with a replica on one of some nodes.
pub(super) async fn healthy_on(api: &Api, nodes: &[NodeName]) -> Result<BTreeSet<Workload>, ClientError> {
    let mut allocs = api.allocs(&AllocQuery::default()).await?;
    allocs.retain(|alloc| nodes.contains(&alloc.node) && alloc.kind == WorkloadKind::Service);
    let services: BTreeSet<Workload> = allocs.into_iter().map(|alloc| alloc.workload).collect();
    Ok(&services - &unhealthy(api).await?)
}

pub(super) async fn wait(
    ui: &mut Ui<'_>,
    api: &Api,
    mut services: BTreeSet<Workload>,
    time_left: Option<Duration>,
) -> Result<(), CliError> {
    let limit = time_left.map_or(WAIT_MAX, |left| left.clamp(LOOK_EVERY, WAIT_MAX));
    tokio::select! {
        result = timeout(limit, poll(ui, api, &mut services)) => result.unwrap_or(Ok(()))?,
        () = interrupted() => {
            let error = CliError::new(Exit::Interrupted, "the node is empty, but its services are still starting");
            return Err(error.hint("`mill status` shows their state"));
        }
    }
    services.iter().try_for_each(|service| {
        ui.say(&format!("warning: {service} isn't healthy yet; see `mill why {service}`"))
    })
}

/// Removes services from the set as they become healthy.
async fn poll(ui: &mut Ui<'_>, api: &Api, services: &mut BTreeSet<Workload>) -> Result<(), CliError> {
    let mut is_announced = false;
    loop {
        match unhealthy(api).await {
            Ok(unhealthy) => services.retain(|service| unhealthy.contains(service)),
            Err(error) if error.is_transient() => {}
            Err(error) => return Err(error.into()),
        }
        if services.is_empty() {
            return Ok(());
        }
        if !is_announced {
            let names: Vec<String> = services.iter().map(ToString::to_string).collect();
            ui.say(&format!("waiting for {} to become healthy", super::list(&names)))?;
            is_announced = true;
        }
        sleep(LOOK_EVERY).await;
    }
}

async fn unhealthy(api: &Api) -> Result<BTreeSet<Workload>, ClientError> {
    let services = api.services().await?.into_iter();
    Ok(services.filter(|service| service.healthy < service.wanted).map(|service| service.workload).collect())
}
