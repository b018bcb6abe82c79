//! Lists, deletes and brings back the former data of volumes. Only the node that has a copy knows of it.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use mill_actors::backups::store::{check_fits, check_replaceable};
use mill_api::transfers::{
    ALL_REPLACED, DELETE_REPLACED, REPLACED, REVERT, ReplacedData, RevertRequest, Transfer,
};
use mill_api::{ApiError, Code};
use mill_control::leader::transfers::new_transfer;
use mill_drivers_storage::volumes::ReplacedCopy;
use mill_drivers_system::error_chain;
use mill_fsm::transfer::{TransferKind, TransferStep};
use mill_fsm::volume_kind::Operation;
use mill_fsm::{Cluster, Command, DataCommand, Rejected};
use mill_model::limits::VOLUME_REASON_CHARS_MAX;
use mill_model::text::{cut, space};
use mill_model::{Bytes, NodeId, ProjectName, VolumeId};
use mill_volume::new_copy;
use tokio::time::timeout;

use super::transfers::refused;
use super::{backup_secrets, data_origins};
use crate::caller::Caller;
use crate::lookup;
use crate::refusal::rejected_write;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

/// Longest wait for a node that may have a standby copy or older data. It only has to read a directory.
const OTHER_NODE_DEADLINE: Duration = Duration::from_secs(3);

pub(crate) fn serve(router: &mut Router) {
    router
        .serve(ALL_REPLACED, list_all)
        .serve(REPLACED, list)
        .serve(DELETE_REPLACED, delete)
        .serve(REVERT, revert);
}

/// Lists the data of all projects on the nodes that answer.
pub(crate) async fn all(server: &Server, caller: &Caller) -> Answer<Vec<ReplacedData>> {
    let mut all: Vec<ReplacedData> =
        unexpired(server).await?.iter().map(|copy| describe(server, copy)).collect();
    let ask = async |node| {
        let api = server.api_of(node).ok()?;
        timeout(OTHER_NODE_DEADLINE, api.call(ALL_REPLACED, &(), &())).await.ok()?.ok()
    };
    all.extend(
        join_all(other_nodes(server, caller).into_iter().map(ask)).await.into_iter().flatten().flatten(),
    );
    all.sort_by_key(|data| (data.volume.clone(), data.id));
    Ok(all)
}

async fn list_all(Call { server, caller, .. }: Call) -> Answer<Vec<ReplacedData>> {
    visible(&server, &caller).await
}

/// Lists the data that the caller may see.
pub(super) async fn visible(server: &Server, caller: &Caller) -> Answer<Vec<ReplacedData>> {
    let mut all = all(server, caller).await?;
    all.retain(|data| is_visible(server, caller, data));
    Ok(all)
}

fn is_visible(server: &Server, caller: &Caller, data: &ReplacedData) -> bool {
    let Some(id) = &data.volume else { return false };
    // A node that was down keeps a deleted volume under a later time than that of the purge.
    let recorded = server.cluster().former_record(id, data.replaced_at).map(|record| record.at);
    let used_until = if data.standby { data.replaced_at } else { recorded.unwrap_or(data.replaced_at) };
    server.may_recover(caller, &id.project, used_until)
}

async fn list(call: Call, id: VolumeId) -> Answer<Vec<ReplacedData>> {
    let Call { server, caller, cluster, .. } = &call;
    let found = locate(&call, &id).await?;
    let is_hidden =
        cluster.deletions.get(&id).is_some_and(|it| !server.may_recover(caller, &id.project, it.at));
    if found.is_empty() && is_hidden && !caller.is_passed_on {
        return Err(ApiError::new(
            Code::Forbidden,
            format!("this token can't use the deleted data of `{id}`"),
        )
        .because("it was created after the project's purge")
        .hint("ask an admin, or use a token from before the purge"));
    }
    Ok(found.into_iter().map(|(_, data)| data).collect())
}

async fn delete(call: Call, id: VolumeId) -> Answer<Vec<ReplacedData>> {
    let Call { server, caller, cluster, .. } = &call;
    let here = own_node(server)?;
    let found = locate(&call, &id).await?;
    server.propose(caller, Command::AuditOnly).await?;
    for copy in &copies(&call, &id).await? {
        server
            .backend
            .drivers()
            .volumes
            .remove_replaced(copy)
            .await
            .map_err(|error| failed(&id, "deleted", &error))?;
    }
    let others: BTreeSet<NodeId> = found.iter().map(|(node, _)| *node).filter(|node| *node != here).collect();
    for node in others {
        let api = server.api_for(node, caller.passed_on())?;
        api.call(DELETE_REPLACED, &id, &()).await.map_err(|error| server.refusal_of(node, error))?;
    }

    if let Some(deletion) = cluster.deletions.get(&id)
        && !caller.is_passed_on
        && server.may_recover(caller, &id.project, deletion.at)
    {
        let forget = DataCommand::ForgetDeletion(id, deletion.at);
        server.propose(&caller.for_part("/record").doing("record"), forget.into()).await?;
    }
    Ok(found.into_iter().map(|(_, data)| data).collect())
}

async fn revert(call: Call, id: VolumeId, request: RevertRequest) -> Answer<Transfer> {
    let Call { server, caller, .. } = &call;
    let here = own_node(server)?;
    let found = locate(&call, &id).await?;
    let (node, _) =
        found.into_iter().rfind(|(_, data)| data.id == request.to).ok_or_else(|| unknown(&id, request.to))?;
    if node != here {
        let api = server.api_for(node, caller.passed_on())?;
        let begun = api.call(REVERT, &id, &request).await.map_err(|error| server.refusal_of(node, error))?;
        server.readable(|cluster| cluster.transfers.contains_key(&begun.id)).await?;
        return Ok(begun);
    }

    let source = copy_here(&call, &id, request.to).await?;
    let mut sources = with_companions(&call, &server.cluster(), source.clone()).await?;
    for (name, to) in &request.with {
        if sources.iter().all(|it| it.volume.name != *name) {
            sources.push(copy_here(&call, &VolumeId::new(&id.project, name), *to).await?);
        }
    }
    for ReplacedCopy { volume, .. } in &sources {
        check_replaceable(&server.cluster(), volume).await.map_err(|error| {
            ApiError::new(Code::Conflict, format!("`{id}` can't be reverted")).because(error.to_string())
        })?;
    }
    if source.reclaimable.is_some() {
        backup_secrets::restore_settings(&call, &id.project).await?;
    }
    // The secrets come first, so that an interruption can't leave the data without them.
    if source.reclaimable.is_some() && has_secrets_to_restore(&call, &id.project)? {
        let restore = DataCommand::RestoreSecrets(id.project.clone());
        server.propose(&caller.for_part("/secrets").doing("secrets"), restore.into()).await?;
    }
    let cluster = server.cluster();
    let group = (id.project.clone(), sources.iter().map(|it| (it.volume.name.clone(), it.size)).collect());
    let mut transfer = new_transfer(cluster.next_transfer(server.now()), group, here, TransferKind::Import);
    data_origins::add_to_revert(&cluster, &mut transfer, &sources);
    data_origins::check_copy(&cluster, &transfer)?;
    let begin = DataCommand::BeginTransfer(transfer.clone()).into();
    let (cluster, _) =
        server.write(caller, begin, |cluster, _| cluster.transfers.contains_key(&transfer.id)).await?;
    let stage = |source| stage(server, &cluster, &transfer, source);
    let staged = try_join_all(sources.iter().map(stage)).await.map(drop);
    let step = match &staged {
        Ok(()) => TransferStep::Copied(Bytes(0)),
        Err(error) => TransferStep::Fail(cut(error_chain(error), VOLUME_REASON_CHARS_MAX)),
    };
    server.propose(caller, DataCommand::AdvanceTransfer(transfer.id, step).into()).await?;
    staged.map_err(|error| failed(&id, "brought back", &error))?;
    Ok(mill_views::transfers::transfer(&server.view(&cluster), &transfer))
}

async fn stage(
    server: &Server,
    cluster: &Cluster,
    transfer: &mill_fsm::transfer::Transfer,
    source: &ReplacedCopy,
) -> io::Result<()> {
    let copy = new_copy(cluster, transfer, &source.volume);
    let data =
        server.backend.drivers().volumes.stage_replaced(source, copy).await.map_err(io::Error::other)?;
    check_fits(cluster, &source.volume, data).await
}

/// Returns true if a purge has hidden secrets of the caller. They only return together, so none may be from an earlier use of the name.
fn has_secrets_to_restore(Call { server, caller, .. }: &Call, project: &ProjectName) -> Answer<bool> {
    let times = server.cluster().purged_secret_times(project);
    let own = times.iter().filter(|at| server.may_recover(caller, project, **at)).count();
    if own == 0 || own == times.len() {
        return Ok(own > 0);
    }
    Err(ApiError::new(Code::Forbidden, format!("this token can't bring back the secrets of `{project}`"))
        .because("some are from before a purge that is older than the token")
        .hint("ask an admin to run this command"))
}

/// Returns one of this node's copies, if its volume can be reverted to it.
async fn copy_here(call: &Call, id: &VolumeId, to: u64) -> Answer<ReplacedCopy> {
    call.server.cluster().check_operation(id, Operation::Revert).map_err(|refusal| refused(&refusal))?;
    require_volume_here(&call.server, id, own_node(&call.server)?).await?;
    copies(call, id).await?.into_iter().find(|copy| copy.replaced_at.0 == to).ok_or_else(|| unknown(id, to))
}

fn unknown(id: &VolumeId, to: u64) -> ApiError {
    ApiError::new(Code::NotFound, format!("`{id}` has no replaced data with the id {to}"))
        .hint(format!("`mill volume replaced {id}` lists the ids"))
}

/// Adds the copies of the volumes that were restored together with this one. Deleted volumes return together only on request:
/// a script that reverts each of them would undo the first revert with the second.
async fn with_companions(call: &Call, cluster: &Cluster, source: ReplacedCopy) -> Answer<Vec<ReplacedCopy>> {
    if source.reclaimable.is_some() && !source.is_standby {
        return Ok(vec![source]);
    }
    let id = &source.volume;
    let mut sources = vec![source.clone()];
    // The time identifies the transfer. The services don't, because the project may be down.
    for other in cluster.volumes.keys().filter(|other| other.project == id.project && *other != id) {
        let others = copies(call, other).await?;
        sources.extend(others.into_iter().find(|copy| copy.replaced_at == source.replaced_at));
    }
    Ok(sources)
}

/// Fails if the volume is on another node than its former data.
async fn require_volume_here(server: &Server, id: &VolumeId, here: NodeId) -> Answer<()> {
    let cluster = server.cluster();
    let elsewhere =
        cluster.volumes.get(id).filter(|it| it.node != here && cluster.nodes.contains_key(&it.node));
    let Some(volume) = elsewhere else { return Ok(()) };
    let name = server.node_name();
    let free = server.backend.drivers().volumes.room().await;
    let lacking = volume.size.zip(free).map_or(0, |(size, free)| size.0.saturating_sub(free.0));
    let remedy = if volume.is_missing() {
        format!("stop its services, run `mill volume reset {id}`")
    } else if lacking > 0 {
        let lacking = space(lacking);
        format!(
            "first free {lacking} on {name}, or a move may erase that data. Then run `mill volume move {id} {name}`"
        )
    } else {
        format!("run `mill volume move {id} {name}`")
    };
    Err(ApiError::new(Code::Conflict, format!("`{id}` can't be reverted on {}", volume.node_name))
        .because(format!("that data is on {name}"))
        .hint(format!("{remedy}, and revert it again")))
}

/// Finds a volume's former data on all nodes. The nodes that have or had the volume must answer, or a revert could take older data
/// for the newest.
async fn locate(call: &Call, id: &VolumeId) -> Answer<Vec<(NodeId, ReplacedData)>> {
    let Call { server, caller, cluster, .. } = call;
    let homes = [cluster.volumes.get(id).map(|it| it.node), cluster.deletions.get(id).map(|it| it.node)];
    let no_such_volume = || rejected_write(&Rejected::NoSuchVolume(id.clone()));
    if !caller.role.sees(&id.project) {
        return Err(no_such_volume());
    }

    let ask = async |node: NodeId| {
        let request = async {
            let api = server.api_for(node, caller.passed_on())?;
            api.call(REPLACED, id, &()).await.map_err(|error| server.refusal_of(node, error))
        };
        let copies = if homes.contains(&Some(node)) {
            request.await?
        } else {
            timeout(OTHER_NODE_DEADLINE, request).await.ok().and_then(Result::ok).unwrap_or_default()
        };
        Ok::<_, ApiError>(copies.into_iter().map(move |data| (node, data)))
    };
    let here = own_node(server)?;
    let mut found: Vec<_> =
        copies(call, id).await?.iter().map(|copy| (here, describe(server, copy))).collect();
    found.extend(try_join_all(other_nodes(server, caller).into_iter().map(ask)).await?.into_iter().flatten());

    if found.is_empty() && homes == [None, None] && !caller.is_passed_on {
        return Err(no_such_volume());
    }
    // Clients before Mill 0.3 revert to the last one.
    found.sort_by_key(|(_, data)| (!data.standby, data.id));
    Ok(found)
}

/// Returns the nodes to ask: none if the request comes from one of them.
fn other_nodes(server: &Server, caller: &Caller) -> Vec<NodeId> {
    if caller.is_passed_on {
        return vec![];
    }
    let cluster = server.cluster();
    let others =
        cluster.nodes.values().filter(|node| node.is_member && node.facts.name != server.node_name());
    others.map(|node| node.facts.id).collect()
}

fn own_node(server: &Server) -> Answer<NodeId> {
    Ok(lookup::node(&server.cluster(), &server.node_name())?.facts.id)
}

/// Returns this node's copies of a volume that the caller may use. Waits for that of a transfer or a deletion that is just ending.
async fn copies(Call { server, caller, .. }: &Call, id: &VolumeId) -> Answer<Vec<ReplacedCopy>> {
    let here = own_node(server)?;
    let is_being_deleted = |cluster: &Cluster| {
        cluster
            .volumes
            .get(id)
            .is_some_and(|it| it.is_deleted && it.node == here && it.backing().is_on_node())
    };
    let is_settled = |cluster: &Arc<Cluster>| {
        !is_being_deleted(cluster)
            && cluster.blocking_transfer(id).is_none_or(|transfer| transfer.to != here)
            && !cluster.leftovers.iter().any(|it| it.volume == *id && it.node == here)
    };
    if is_being_deleted(server.reaches(is_settled).await.as_ref()) {
        return Err(ApiError::new(
            Code::Conflict,
            format!("{} is still deleting `{id}`", server.node_name()),
        )
        .hint("try again; `mill status` shows a deletion that fails"));
    }
    let mut copies = unexpired(server).await?;
    copies.retain(|copy| copy.volume == *id && is_visible(server, caller, &describe(server, copy)));
    Ok(copies)
}

async fn unexpired(server: &Server) -> Answer<Vec<ReplacedCopy>> {
    let mut copies = server.backend.drivers().volumes.replaced().await.map_err(|error| {
        ApiError::new(Code::Conflict, format!("{} can't list its replaced data", server.node_name()))
            .because(error_chain(&error))
            .hint("try again; `mill doctor` on that node checks its disk")
    })?;
    copies.retain(|copy| copy.expires_at() > server.now());
    Ok(copies)
}

fn describe(server: &Server, copy: &ReplacedCopy) -> ReplacedData {
    ReplacedData {
        id: copy.replaced_at.0,
        replaced_at: copy.replaced_at,
        expires_at: copy.expires_at(),
        in_use_after: server.cluster().former_data_since(&copy.volume, copy.replaced_at),
        volume: Some(copy.volume.clone()),
        node: Some(server.node_name()),
        size: copy.size,
        reclaimable: copy.reclaimable,
        standby: copy.is_standby,
    }
}

fn failed(id: &VolumeId, action: &str, error: &dyn std::error::Error) -> ApiError {
    ApiError::new(Code::Conflict, format!("the replaced data of `{id}` can't be {action}"))
        .because(error_chain(error))
        .hint("try again; `mill doctor` on the volume's node checks its disk")
}
