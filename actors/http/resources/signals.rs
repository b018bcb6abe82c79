//! Sends signals to the programs of tasks and replicas.

use mill_api::allocs::{self, Alloc};
use mill_api::tasks::{self, SignalRequest, Task};
use mill_api::{ApiError, Code};
use mill_drivers_runtime::containers::{Signal, UnknownSignal};
use mill_drivers_system::error_chain;
use mill_fsm::Command;
use mill_model::{AllocId, ContainerName};

use super::tasks::{find, replica};
use crate::caller::Caller;
use crate::lookup;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router.serve(tasks::SIGNAL, signal_task).serve(allocs::SIGNAL, signal_alloc);
}

async fn signal_task(
    Call { server, caller, cluster, .. }: Call,
    name: String,
    request: SignalRequest,
) -> Answer<Task> {
    let id = match find(&server, &cluster, &name) {
        Ok(id) => id,
        Err(error) => return Err(replica(&cluster, &name).unwrap_or(error)),
    };
    caller.may_deploy(&lookup::task(&server.view(&cluster), &id)?.workload.project)?;
    let running = cluster.allocs.get(&id).filter(|alloc| alloc.status.phase.may_run());
    let Some(alloc) = running else { return Err(not_running(&id)) };
    if server.is_elsewhere(&cluster, alloc) && !caller.is_passed_on {
        let api = server.api_for(alloc.node, caller.passed_on())?;
        return api.signal(&name, &request).await.map_err(|error| server.refusal_of(alloc.node, error));
    }
    send(&server, caller, alloc, &request).await?;
    lookup::task(&server.view(&server.cluster()), &id)
}

async fn signal_alloc(
    Call { server, caller, cluster, .. }: Call,
    name: String,
    request: SignalRequest,
) -> Answer<Alloc> {
    let Some(alloc) = name.parse::<AllocId>().ok().and_then(|id| cluster.allocs.get(&id)) else {
        return Err(ApiError::new(Code::NotFound, "there is no such alloc").hint("`mill allocs` lists them"));
    };
    caller.may_deploy(&alloc.workload.project)?;
    if !alloc.status.phase.may_run() {
        return Err(not_running(&alloc.id));
    }
    if server.is_elsewhere(&cluster, alloc) && !caller.is_passed_on {
        let api = server.api_for(alloc.node, caller.passed_on())?;
        return api
            .call(allocs::SIGNAL, &name, &request)
            .await
            .map_err(|error| server.refusal_of(alloc.node, error));
    }
    send(&server, caller, alloc, &request).await?;
    Ok(mill_views::allocs::alloc(&server.view(&cluster), alloc))
}

/// Sends the signal to a container of this node. The program decides how to react.
async fn send(
    server: &Server,
    caller: Caller,
    alloc: &mill_fsm::Alloc,
    request: &SignalRequest,
) -> Result<(), ApiError> {
    let id = &alloc.id;
    let wanted: Signal = request.signal.parse().map_err(|error: UnknownSignal| {
        ApiError::new(Code::BadRequest, "there is no such signal")
            .because(error.to_string())
            .hint("`kill -l` lists the signals of Linux")
    })?;
    let container = ContainerName { alloc: id.clone(), incarnation: alloc.status.incarnation };
    server.propose(&caller.doing(&wanted.to_string()), Command::AuditOnly).await?;
    server.backend.drivers().containers.signal(&container, wanted).await.map_err(|error| {
        if error.is_not_found() {
            return not_running(id);
        }
        ApiError::new(Code::Crashed, format!("{id} wasn't sent {wanted}"))
            .because(error_chain(&error))
            .hint("`mill doctor` on its node checks the runtime")
    })
}

fn not_running(id: &AllocId) -> ApiError {
    ApiError::new(Code::Conflict, format!("{id} doesn't run"))
        .because("only a running program can be sent a signal")
        .hint(format!("`mill inspect {id}` shows its state"))
}
