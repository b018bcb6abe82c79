//! Waits for the cluster and for signals during a switch. These functions print nothing: the terminal may be gone.

use std::time::{Duration, Instant};

use mill_api::Api;
use mill_api::allocs::AllocQuery;
use mill_api::deploys::{Deploy, DeployState};
use mill_local::signal::{SignalKind, signal};
use tokio::time::sleep;

use super::records::Records;
use crate::error::CliError;
use crate::exit::Exit;
use crate::storage::volumes::directory_import::POLL_INTERVAL;

/// The return to Docker waits this long for a daemon that is restarting, and for a container to end.
pub(super) const DAEMON_WAIT: Duration = Duration::from_secs(60);

pub(super) async fn await_success(api: &Api, mut deploy: Deploy) -> Result<(), CliError> {
    while !deploy.state.is_over() {
        sleep(POLL_INTERVAL).await;
        deploy = api.deploy_status(deploy.id).await?;
    }
    if deploy.state == DeployState::Succeeded {
        return Ok(());
    }
    Err(CliError::new(Exit::Failed, format!("deploy #{} didn't succeed", deploy.id))
        .hint("`mill history` shows why"))
}

/// Removes the projects from Mill, and waits until none of its containers can write beside Docker's. Public projects end first.
pub(super) async fn undeploy(api: &Api, records: &Records) -> Result<(), CliError> {
    for project in records.start_order().into_iter().rev() {
        if crate::deploy::adoption::is_deployed(api, project).await? {
            await_success(api, api.undeploy(project).await?).await?;
        }
    }

    let begun = Instant::now();
    for (project, adoption) in &records.all {
        let query = AllocQuery { project: Some(project.clone()), ..AllocQuery::default() };
        while api.projects().await?.iter().any(|known| known.name == *project)
            && let Some(alloc) = api
                .allocs(&query)
                .await?
                .into_iter()
                .find(|it| it.node == adoption.node && !it.phase.is_terminal())
        {
            if begun.elapsed() > DAEMON_WAIT {
                return Err(CliError::new(
                    Exit::Failed,
                    format!("Mill's container {} hasn't stopped", alloc.id),
                )
                .hint(format!("`mill inspect {}` shows why", alloc.id)));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Runs a step until it ends, or until Ctrl-C, SIGTERM or the end of the terminal. Each would otherwise leave the projects down.
pub(super) async fn unless_signalled<T>(
    step: impl Future<Output = Result<T, CliError>>,
) -> Result<T, CliError> {
    let receive = async |kind| match signal(kind) {
        Ok(mut signal) => _ = signal.recv().await,
        Err(_) => std::future::pending().await,
    };
    let interrupted = || Err(CliError::new(Exit::Interrupted, "interrupted"));
    tokio::select! {
        biased;
        () = receive(SignalKind::interrupt()) => interrupted(),
        () = receive(SignalKind::terminate()) => interrupted(),
        () = receive(SignalKind::hangup()) => interrupted(),
        result = step => result,
    }
}
