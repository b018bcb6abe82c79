//! Lists, deletes and brings back the data that imports and restores have replaced. Only the volume's node knows that data.

use std::sync::Arc;

use futures::future::try_join_all;
use mill_api::transfers::{DELETE_REPLACED, REPLACED, REVERT, ReplacedData, RevertRequest, Transfer};
use mill_api::{ApiError, Code};
use mill_control::leader::transfers::new_transfer;
use mill_drivers::error_chain;
use mill_drivers::volumes::{ReplacedCopies as _, ReplacedCopy, VolumeError};
use mill_fsm::transfer::{TransferKind, TransferStep};
use mill_fsm::{Cluster, Command, DataCommand, Rejected};
use mill_model::limits::VOLUME_REASON_CHARS_MAX;
use mill_model::text::cut;
use mill_model::{Bytes, NodeId, VolumeId};
use mill_volume::new_copy;

use crate::backend::Backend;
use crate::http::lookup;
use crate::http::refusal::rejected_write;
use crate::http::router::{Answer, Call, Router};
use crate::http::server::Server;

pub(in crate::http) fn serve<B: Backend>(router: &mut Router<B>) {
    router.serve(REPLACED, list).serve(DELETE_REPLACED, delete).serve(REVERT, revert);
}

async fn list<B: Backend>(call: Call<B>, id: VolumeId) -> Answer<Vec<ReplacedData>> {
    let Call { server, caller, .. } = &call;
    if let Some(node) = other_node(&call, &id)? {
        let api = server.api_for(node, caller.passed_on())?;
        return api.call(REPLACED, &id, &()).await.map_err(|error| server.refusal_of(node, error));
    }
    Ok(copies(server, &id).await?.iter().map(describe).collect())
}

async fn delete<B: Backend>(call: Call<B>, id: VolumeId) -> Answer<Vec<ReplacedData>> {
    let Call { server, caller, .. } = &call;
    if let Some(node) = other_node(&call, &id)? {
        let api = server.api_for(node, caller.passed_on())?;
        return api.call(DELETE_REPLACED, &id, &()).await.map_err(|error| server.refusal_of(node, error));
    }
    server.propose(caller, Command::AuditOnly).await?;
    let copies = copies(server, &id).await?;
    for copy in &copies {
        server
            .backend
            .volumes()
            .remove_replaced(copy)
            .await
            .map_err(|error| failed(&id, "deleted", &error))?;
    }
    Ok(copies.iter().map(describe).collect())
}

async fn revert<B: Backend>(call: Call<B>, id: VolumeId, request: RevertRequest) -> Answer<Transfer> {
    let Call { server, caller, .. } = &call;
    if let Some(node) = other_node(&call, &id)? {
        let api = server.api_for(node, caller.passed_on())?;
        let begun = api.call(REVERT, &id, &request).await.map_err(|error| server.refusal_of(node, error))?;
        server.readable(|cluster| cluster.transfers.contains_key(&begun.id)).await?;
        return Ok(begun);
    }
    let source = copies(server, &id).await?.into_iter().find(|copy| copy.replaced_at.0 == request.to);
    let source = source.ok_or_else(|| {
        ApiError::new(Code::NotFound, format!("`{id}` has no replaced data with the id {}", request.to))
            .hint(format!("`mill volume replaced {id}` lists the ids"))
    })?;
    let mut sources = vec![source];
    let cluster = server.cluster();
    for name in cluster.volumes_written_with(&id).iter().filter(|name| **name != id.name) {
        let others = copies(server, &VolumeId::new(&id.project, name)).await?;
        sources.extend(others.into_iter().find(|copy| copy.replaced_at.0 == request.to));
    }
    let here = lookup::node(&cluster, &server.node_name())?.facts.id;
    let group = (id.project.clone(), sources.iter().map(|it| (it.volume.name.clone(), it.size)).collect());
    let transfer = new_transfer(cluster.next_transfer(server.now()), group, here, TransferKind::Import);
    let begin = DataCommand::BeginTransfer(transfer.clone()).into();
    let (cluster, _) =
        server.write(caller, begin, |cluster, _| cluster.transfers.contains_key(&transfer.id)).await?;
    let stage = |source| {
        server.backend.volumes().stage_replaced(source, new_copy(&cluster, &transfer, &source.volume))
    };
    let staged = try_join_all(sources.iter().map(stage)).await.map(drop);
    let step = match &staged {
        Ok(()) => TransferStep::Copied(Bytes(0)),
        Err(error) => TransferStep::Fail(cut(error_chain(error), VOLUME_REASON_CHARS_MAX)),
    };
    server.propose(caller, DataCommand::AdvanceTransfer(transfer.id, step).into()).await?;
    staged.map_err(|error| failed(&id, "brought back", &error))?;
    Ok(mill_views::transfers::transfer(&server.view(&cluster), &transfer))
}

/// Returns the volume's node if the request has to be forwarded to it.
fn other_node<B: Backend>(call: &Call<B>, id: &VolumeId) -> Answer<Option<NodeId>> {
    let volume =
        call.cluster.volumes.get(id).ok_or_else(|| rejected_write(&Rejected::NoSuchVolume(id.clone())))?;
    let is_here = call.caller.is_passed_on || volume.node_name == call.server.node_name();
    Ok((!is_here).then_some(volume.node))
}

/// Returns the copies that haven't expired. Waits for the copy of a transfer that is just ending.
async fn copies<B: Backend>(server: &Server<B>, id: &VolumeId) -> Answer<Vec<ReplacedCopy>> {
    let is_settled = |cluster: &Arc<Cluster>| {
        let node = cluster.volumes.get(id).map(|volume| volume.node);
        cluster.blocking_transfer(id).is_none()
            && !cluster.leftovers.iter().any(|it| it.volume == *id && Some(it.node) == node)
    };
    server.reaches(is_settled).await;
    let mut copies =
        server.backend.volumes().replaced().await.map_err(|error| failed(id, "listed", &error))?;
    copies.retain(|copy| copy.volume == *id && copy.expires_at() > server.now());
    Ok(copies)
}

fn describe(copy: &ReplacedCopy) -> ReplacedData {
    ReplacedData { id: copy.replaced_at.0, replaced_at: copy.replaced_at, expires_at: copy.expires_at() }
}

fn failed(id: &VolumeId, action: &str, error: &VolumeError) -> ApiError {
    ApiError::new(Code::Conflict, format!("the replaced data of `{id}` can't be {action}"))
        .because(error_chain(error))
        .hint("try again; `mill doctor` on the volume's node checks its disk")
}
