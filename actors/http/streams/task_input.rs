//! Carries a task's standard input over a WebSocket, with the messages of `exec`.

use std::time::Duration;

use axum::extract::Request;
use axum::response::Response;
use mill_api::exec::PROTOCOL;
use mill_api::{ApiError, Code, tasks};
use mill_drivers_system::error_chain;
use mill_fsm::{Cluster, Command};
use mill_model::spec::ContainerOptions;
use mill_model::{AllocId, ContainerName};

use super::exec::{accept, relay};
use crate::lookup;
use crate::resources::tasks::find;
use crate::router::{Answer, Call, Router};

/// Interval for reading the log of a task at whose terminal a user types. The echo of a key takes two of them.
const ECHO_POLL: Duration = Duration::from_millis(10);

pub(crate) fn serve(router: &mut Router) {
    router.serve(tasks::INPUT, open);
}

/// Returns the interval for reading an alloc's log, if the usual one is too long.
pub(super) fn log_poll(cluster: &Cluster, id: &AllocId) -> Option<Duration> {
    input_options(cluster, id)?.tty.then_some(ECHO_POLL)
}

async fn open(Call { server, caller, cluster, head }: Call, name: String) -> Answer<Response> {
    let request = Request::from_parts(head, axum::body::Body::empty());
    let id = find(&server, &cluster, &name)?;
    caller.may_deploy(&lookup::task(&server.view(&cluster), &id)?.workload.project)?;
    let refusal = ApiError::new(Code::Conflict, format!("{id} takes no input"))
        .hint(format!("`mill inspect {id}` shows its state"));
    let running = cluster.allocs.get(&id).filter(|alloc| alloc.status.phase.may_run());
    let Some((alloc, options)) = running.zip(input_options(&cluster, &id)) else {
        return Err(refusal.because("it isn't running, or was started without `stdin`"));
    };
    if server.is_elsewhere(&cluster, alloc) && !caller.is_passed_on {
        return server.pass_on(&caller, alloc.node, request).await;
    }
    let (upgrade, permit) = accept(&server, request, PROTOCOL).await?;
    let container = ContainerName { alloc: id.clone(), incarnation: alloc.status.incarnation };
    let opened = server.backend.drivers().containers.open_input(&container).await;
    let session = opened.map_err(|error| refusal.because(error_chain(&error)))?;
    server.propose(&caller, Command::AuditOnly).await?;
    let has_terminal = options.tty;
    Ok(upgrade.on_upgrade(move |socket| async move {
        relay(&server, caller, socket, (id, session), has_terminal).await;
        drop(permit);
    }))
}

/// Returns the options of an alloc that takes input.
fn input_options<'a>(cluster: &'a Cluster, id: &AllocId) -> Option<&'a ContainerOptions> {
    let options = &cluster.runnables.get(&cluster.allocs.get(id)?.version.hash)?.container().options;
    options.stdin.then_some(options)
}
