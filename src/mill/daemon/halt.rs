//! Stops the node's containers and unmounts its volumes, as its machine goes down.
//!
//! The daemon stops the containers in order before it exits. `mill halt` runs after that, and also stops those that a dead
//! daemon has left.
//!
//! # Why
//! - **systemd doesn't know the containers.** It would send all of them SIGTERM at the very end, wait 90 s for those that
//!   ignore it, and kill them.
//! - **`mill halt` removes the containers that it stops.** So no exit is taken for a service's or a task's own end.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mill_actors::kit::ActorTree;
use mill_actors_node as node;
use mill_alloc::Record;
use mill_cli::{CliError, Exit};
use mill_drivers_machine::host_drivers::HostDrivers;
use mill_drivers_runtime::containers::{ContainerError, Containers, Signal, State};
use mill_drivers_runtime::records::RecordEntry;
use mill_drivers_system::error_chain;
use mill_drivers_system::systemd::{NotifyState, ServiceManager};
use mill_model::Timings;
use mill_model::spec::Stop;
use tokio::time::timeout;
use tracing::{info, warn};

use super::{containerd, drivers, failed, start_logging, startup_errors};
use crate::settings::NodeConfig;

/// Time that the daemon has for its containers. systemd gives a whole shutdown half an hour.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20 * 60);

/// Stops the containers of a daemon that is about to exit, but only if its machine shuts down. Returns true if it does.
pub(super) async fn if_system_stops(tree: &ActorTree<node::Msg>, manager: &ServiceManager) -> bool {
    if !manager.is_system_stopping().await {
        info!("stopping; containers keep running");
        return false;
    }
    info!("the machine is shutting down; stopping its containers");
    manager.tell(&NotifyState::ExtendTimeout(SHUTDOWN_TIMEOUT));
    if let Err(error) = tree.root().ask(SHUTDOWN_TIMEOUT, node::Msg::Halt).await {
        warn!(%error, "failed to stop some containers; `mill halt` stops them");
    }
    true
}

pub(crate) async fn run(config: &NodeConfig) -> Result<Exit, CliError> {
    start_logging(&config.log);
    startup_errors::root()?;
    mill_local::tls::install_provider();
    let (config, timings) = (&config.resolved(), Arc::new(Timings::default()));
    // A daemon that runs has this lock, and would start the containers again.
    let home = startup_errors::open(&config.data_dir, &timings).await?;
    if !home.was_member() {
        return Ok(Exit::Ok);
    }
    let HostDrivers { drivers, volumes, .. } =
        drivers(config, containerd::find(config, &timings).await?.socket, &timings)?;
    let records = drivers
        .records
        .list()
        .await
        .map_err(|error| failed("the node's allocs can't be listed").source(&error))?;
    let mut exit = Exit::Ok;
    for (entry, stopped) in
        records.iter().zip(join_all(records.iter().map(|entry| stop(&*drivers.containers, entry))).await)
    {
        if let Err(error) = stopped {
            warn!(alloc = %entry.alloc, error = error_chain(&error), "a container isn't stopped");
            exit = Exit::Failed;
        }
    }
    if !volumes.stop_mirrors(false).await {
        exit = Exit::Failed;
    }
    volumes.unmount_all().map_err(|error| failed("a volume stays mounted").source(&error))?;
    Ok(exit)
}

async fn stop(containers: &dyn Containers, entry: &RecordEntry) -> Result<(), ContainerError> {
    let record = entry.kept.as_ref().ok().and_then(|kept| Record::decode(&kept.bytes).ok());
    let grace: Duration =
        record.as_ref().map_or(Stop::default().grace, |record| record.assignment.container.stop.grace);
    for container in
        containers.list(&entry.alloc).await?.iter().filter(|it| matches!(it.state, State::Running { .. }))
    {
        let name = &container.name;
        // Some programs take a second signal for "at once".
        if record.as_ref().is_none_or(|record| !record.signalled) {
            let signal = containers.stop_signal(name).await.unwrap_or(Signal::TERM);
            containers.signal(name, signal).await.or_else(|error| {
                if matches!(error, ContainerError::NotFound { .. }) { Ok(()) } else { Err(error) }
            })?;
        }
        match timeout(grace, containers.wait(name)).await {
            Ok(_) => info!(container = %name, "a container has ended"),
            Err(_) => {
                warn!(container = %name, ?grace, "a container didn't stop within its grace period; killing it");
            }
        }
        containers.remove(name).await?;
    }
    Ok(())
}
