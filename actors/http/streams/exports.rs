//! Sends a volume as an archive, for its return to Docker.

use std::fs::File;
use std::io;

use axum::extract::Request;
use axum::response::Response;
use mill_actors::volumes::open_data;
use mill_api::adoption;
use mill_api::archives::PROTOCOL;
use mill_api::{ApiError, Code};
use mill_drivers_storage::tree::Walk;
use mill_drivers_system::error_chain;
use mill_fsm::Command;
use mill_fsm::volume_kind::Operation;
use mill_model::VolumeId;

use super::archives::{finish, send, while_allowed};
use super::exec::accept;
use crate::resources::transfers::refused;
use crate::router::{Answer, Call, Router};

/// The name of the archive's top directory.
const TOP: &str = "data";

pub(crate) fn serve(router: &mut Router) {
    router.serve(adoption::EXPORT, export);
}

async fn export(Call { server, caller, cluster, head }: Call, id: VolumeId) -> Answer<Response> {
    let request = Request::from_parts(head, axum::body::Body::empty());
    let volume = cluster.volumes.get(&id).filter(|it| !it.is_deleted).ok_or_else(|| {
        ApiError::new(Code::NotFound, format!("there is no volume `{id}`"))
            .hint("`mill volume list` lists them")
    })?;
    // Released clients get the same code as for an unknown volume.
    cluster
        .check_operation(&id, Operation::Export)
        .map_err(|refusal| ApiError { code: Code::NotFound, ..refused(&refusal) })?;

    // The node that has passed the request on knows that the containers have ended. This one may hear of it later.
    let is_in_use = cluster.runs(&id.project)
        || cluster.transfer_of(&id).is_some()
        || cluster.allocs.values().any(|alloc| alloc.workload.project == id.project && alloc.is_live());
    if is_in_use && !caller.is_passed_on {
        return Err(ApiError::new(Code::Conflict, format!("{id} is in use"))
            .hint(format!("run `mill down -p {}`, and wait for its tasks and transfers", id.project)));
    }
    if volume.node_name != server.node_name() && !caller.is_passed_on {
        return server.pass_on(&caller, volume.node, request).await;
    }

    let (upgrade, permit) = accept(&server, request, PROTOCOL).await?;
    server.propose(&caller, Command::AuditOnly).await?;
    Ok(upgrade.on_upgrade(async move |mut socket| {
        let work = async {
            let opened = open_data(&*server.backend.drivers().volumes, &cluster, &id).await;
            let mounted = opened.map_err(|error| io::Error::other(error_chain(&error)))?;
            send(&mut socket, Walk::new(File::open(&mounted.path)?, TOP.into())).await
        };
        let explain = |error: io::Error| {
            ApiError::new(Code::Conflict, format!("{id} can't be read"))
                .because(error.to_string())
                .hint("`mill volume list` shows its state")
        };
        let sent = while_allowed(&server, caller, work).await.and_then(|sent| sent.map_err(explain));
        finish(&server, socket, sent).await;
        drop(permit);
    }))
}
