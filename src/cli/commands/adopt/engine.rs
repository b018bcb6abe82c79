//! Stops and starts Docker's containers for a switch in either direction.

use std::time::{Duration, Instant};

use futures::future::join_all;
use mill_local::docker::{self, Container};
use mill_model::ProjectName;
use mill_model::adoption::AdoptedContainer;
use tokio::time::sleep;

use super::docker_project::{is_service_of, project_of};
use super::records::Records;
use crate::error::CliError;
use crate::exit::Exit;

/// Each look inspects all containers of the engine.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A program that can't read its files or reach its database ends within this time.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// The reaction of a wait to a container that has exited, and that Docker is going to restart.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnRestart {
    Wait,
    Fail,
}

/// Lists the projects' containers, also those of `docker compose run`.
pub(super) async fn containers(records: &Records) -> Result<Vec<Container>, CliError> {
    let mut all = docker::containers().await?;
    all.retain(|container| project_of(container).is_some_and(|project| records.all.contains_key(&project)));
    Ok(all)
}

/// Fails if a container runs that didn't when the plan was made.
pub(super) async fn check_unchanged(records: &Records) -> Result<(), CliError> {
    let saved = records.containers();
    let is_known =
        |container: &Container| saved.iter().any(|(_, it)| it.was_running && it.id == container.id);
    let current = containers(records).await?;
    current
        .iter()
        .find(|it| it.state.running && !is_known(it))
        .map_or(Ok(()), |new| Err(started_meanwhile(new)))
}

/// Stops the containers, each before its dependencies, and notes their last starts.
pub(super) async fn stop(records: &mut Records) -> Result<(), CliError> {
    let saved = records.containers();
    // After a reboot, both Docker's and Mill's containers would write to the bind mounts.
    on_containers(&["update", "--restart=no"], saved.iter().map(|(_, it)| it.id.as_str())).await?;
    for group in saved.chunk_by(|(_, a), (_, b)| a.start_order == b.start_order).rev() {
        on_containers(&["stop"], group.iter().map(|(_, it)| it.id.as_str())).await?;
    }

    let current = containers(records).await?;
    for saved in records.all.values_mut().flat_map(|adoption| &mut adoption.containers) {
        let stopped = current.iter().find(|it| it.id == saved.id && !it.state.running);
        saved.last_start = stopped.map(|it| it.state.started_at.clone());
    }
    Ok(())
}

/// Fails if one of the containers has run since they were stopped. The copies would lack its writes.
pub(super) async fn check_stopped(records: &Records) -> Result<(), CliError> {
    let has_run = |container: &&Container| {
        let is_new =
            || records.all.values().all(|it| it.has_run_since(&container.id, &container.state.started_at));
        container.state.running || !container.is_one_off() && is_new()
    };
    containers(records)
        .await?
        .iter()
        .find(has_run)
        .map_or(Ok(()), |container| Err(started_meanwhile(container)))
}

/// Stops the containers that something else has started.
pub(super) async fn stop_strays(records: &Records) -> Result<(), CliError> {
    let current = containers(records).await?;
    on_containers(&["stop"], current.iter().filter(|it| it.state.running).map(|it| it.id.as_str())).await
}

/// Gives the containers their restart policies, and starts those that ran. Fails unless they then run and listen as before.
pub(super) async fn start(records: &Records, patience: Duration) -> Result<(), CliError> {
    let saved = records.containers();
    let deadline = Instant::now() + patience;
    // No project waits for another, because their files don't say which needs which.
    let starts = records.all.keys().map(|project| start_project(records, project, deadline));
    join_all(starts).await.into_iter().collect::<Result<(), _>>()?;
    sleep(SETTLE_TIME).await;

    if records.all.len() > 1 {
        // A proxy exits if its backend wasn't there yet.
        let current = containers(records).await?;
        let ran = saved.iter().filter(|(_, saved)| saved.was_running);
        let own = ran.flat_map(|(project, saved)| successors(&current, project, saved));
        let exited = own.filter(|it| !it.state.running || it.state.restarting);
        on_containers(&["restart"], exited.map(|it| it.id.as_str())).await?;
        sleep(SETTLE_TIME).await;
    }
    await_ports(records, &saved, deadline, OnRestart::Wait).await
}

/// Starts each container of a project once those that it needs listen.
async fn start_project(records: &Records, project: &ProjectName, deadline: Instant) -> Result<(), CliError> {
    let mut saved = records.containers();
    saved.retain(|(own, _)| *own == project);
    let current = containers(records).await?;
    let mut result = Ok(());
    for group in saved.chunk_by(|(_, a), (_, b)| a.start_order == b.start_order) {
        for (_, saved) in group {
            for container in successors(&current, project, saved) {
                result = result.and(restore(container, saved).await);
            }
        }
        // The others start after a failure too: a part of the project is better than none. The last check reports it.
        let _ = await_ports(records, group, deadline, OnRestart::Fail).await;
    }
    result
}

/// Returns a saved container, or those that Compose has created for its service since.
pub(super) fn successors<'a>(
    current: &'a [Container],
    project: &ProjectName,
    saved: &AdoptedContainer,
) -> Vec<&'a Container> {
    let own = || current.iter().filter(|it| is_service_of(it, project));
    match own().find(|it| it.id == saved.id || it.name() == saved.name) {
        Some(same) => vec![same],
        None => own().filter(|it| it.label("service") == Some(&saved.service)).collect(),
    }
}

async fn restore(container: &Container, saved: &AdoptedContainer) -> Result<(), CliError> {
    docker::run(&["update", &format!("--restart={}", saved.restart), &container.id]).await?;
    // The engine finishes a stop even if its client was killed, and would ignore a start meanwhile.
    let may_be_stopping = container.state.running && container.state.started_at == saved.started_at;
    if saved.was_running {
        docker::run(&[if may_be_stopping { "restart" } else { "start" }, &container.id]).await?;
    }
    Ok(())
}

async fn await_ports(
    records: &Records,
    group: &[(&ProjectName, &AdoptedContainer)],
    deadline: Instant,
    on_restart: OnRestart,
) -> Result<(), CliError> {
    loop {
        let current = containers(records).await?;
        let problem = |(project, saved): &(&ProjectName, &AdoptedContainer)| {
            let Some(container) = successors(&current, project, saved).first().copied() else {
                return Some((format!("Docker's container {} is gone", saved.name), false));
            };
            let name = container.name();
            if !container.state.running || container.state.restarting {
                let may_pass = container.state.restarting && on_restart == OnRestart::Wait;
                return Some((format!("Docker's container {name} has exited"), may_pass));
            }
            let port = *saved.ports.difference(&container.listening_ports()).next()?;
            Some((format!("Docker's container {name} doesn't listen on port {port}"), true))
        };
        match group.iter().filter(|(_, saved)| saved.was_running).find_map(problem) {
            None => return Ok(()),
            Some((_, may_pass)) if may_pass && Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            Some((message, _)) => {
                return Err(CliError::new(Exit::Failed, message).hint("`docker logs` shows why"));
            }
        }
    }
}

fn started_meanwhile(container: &Container) -> CliError {
    let message = format!(
        "Docker's container {} was started meanwhile, perhaps by a systemd unit or a cron job",
        container.name()
    );
    CliError::new(Exit::Failed, message)
}

async fn on_containers<'a>(command: &[&'a str], ids: impl Iterator<Item = &'a str>) -> Result<(), CliError> {
    let arguments: Vec<&str> = command.iter().copied().chain(ids).collect();
    if arguments.len() > command.len() {
        docker::run(&arguments).await?;
    }
    Ok(())
}
