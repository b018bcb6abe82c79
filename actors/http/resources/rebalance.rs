//! Shows, begins and stops moves of replicas to nodes that suit them better.

use std::sync::Arc;

use mill_api::rebalance::{self, Rebalance, RebalanceState, ReplicaMove};
use mill_api::{ApiError, Code};
use mill_control::leader::{DownNodes, moves};
use mill_fsm::{Alloc, Cluster, Command, MovingReplica, RebalanceEnd};
use mill_model::limits::MOVES_SHOWN_MAX;
use mill_model::{AllocId, NodeId, NodeName};
use tokio::task::JoinError;

use crate::caches::KnownMoves;
use crate::caller::Caller;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router.serve(rebalance::GET, show).serve(rebalance::BEGIN, begin).serve(rebalance::STOP, stop);
}

async fn show(Call { server, caller, .. }: Call) -> Answer<Rebalance> {
    answer(&server, &caller).await
}

async fn begin(Call { server, caller, .. }: Call) -> Answer<Rebalance> {
    change(&server, &caller, Command::BeginRebalance { after_return: false }).await
}

async fn stop(Call { server, caller, .. }: Call) -> Answer<Rebalance> {
    change(&server, &caller, Command::EndRebalance(RebalanceEnd::Stopped)).await
}

async fn change(server: &Server, caller: &Caller, command: Command) -> Answer<Rebalance> {
    server.propose(caller, command).await?;
    answer(server, caller).await
}

async fn answer(server: &Server, caller: &Caller) -> Answer<Rebalance> {
    let (cluster, next) = current_moves(server).await?;
    let visible = next.iter().filter(|next| caller.role.sees(&next.service.project)).cloned().collect();
    Ok(view(&cluster.visible_to(&caller.role), visible))
}

/// Returns the present state with its moves.
async fn current_moves(server: &Server) -> Result<(Arc<Cluster>, Arc<[ReplicaMove]>), ApiError> {
    let mut known = server.caches.moves.lock().await;
    let (cluster, down) = (server.cluster(), server.down());
    let is_same = |known: &&KnownMoves| {
        known.cluster.upgrade().is_some_and(|same| Arc::ptr_eq(&same, &cluster)) && known.down == down
    };
    if let Some(moves) = known.as_ref().filter(is_same).map(|known| Arc::clone(&known.moves)) {
        return Ok((cluster, moves));
    }
    let (asked, without) = (Arc::clone(&cluster), down.clone());
    let moves = tokio::task::spawn_blocking(move || next_moves(&asked, &without)).await;
    let failed = |error: JoinError| {
        ApiError::new(Code::Crashed, "the moves can't be computed").because(error.to_string())
    };
    let moves = moves.map_err(failed)?;
    *known = Some(KnownMoves { cluster: Arc::downgrade(&cluster), down, moves: Arc::clone(&moves) });
    Ok((cluster, moves))
}

fn next_moves(cluster: &Cluster, down: &DownNodes) -> Arc<[ReplicaMove]> {
    let name = |node: NodeId| cluster.nodes.get(&node).map(|node| node.facts.name.clone());
    let next = moves(cluster, down).take(MOVES_SHOWN_MAX).filter_map(|next| {
        let service = cluster.allocs.get(&next.alloc)?.workload.clone();
        Some(ReplicaMove { alloc: next.alloc, service, from: name(next.from)?, to: name(next.to) })
    });
    next.collect()
}

fn view(cluster: &Cluster, next: Vec<ReplicaMove>) -> Rebalance {
    let Some(known) = &cluster.rebalance else { return Rebalance { next, ..Rebalance::default() } };
    let (state, reason) = match &known.end {
        None => (RebalanceState::Active, None),
        Some(RebalanceEnd::Balanced) => (RebalanceState::Balanced, None),
        Some(RebalanceEnd::Stopped) => (RebalanceState::Stopped, None),
        Some(RebalanceEnd::Failed(alloc)) => (RebalanceState::Failed, Some(failure(cluster, alloc))),
    };
    let moving = known.moving.as_ref().and_then(|moving| moving_replica(cluster, moving));
    Rebalance { state, since: Some(known.since), moved: known.moved, moving, reason, next }
}

fn moving_replica(cluster: &Cluster, moving: &MovingReplica) -> Option<ReplicaMove> {
    let alloc = cluster.allocs.get(&moving.alloc)?;
    let from = node_name(cluster, alloc)?;
    let successor = successors(cluster, alloc).find(|other| other.placed_at >= moving.since);
    let to = successor.and_then(|successor| node_name(cluster, successor));
    Some(ReplicaMove { alloc: alloc.id.clone(), service: alloc.workload.clone(), from, to })
}

fn failure(cluster: &Cluster, id: &AllocId) -> String {
    // It has gone since, or is of a project that the caller doesn't see.
    let Some(alloc) = cluster.allocs.get(id) else { return "a replica couldn't be replaced".to_owned() };
    let failed = successors(cluster, alloc).find_map(|other| {
        let failure = other.status.last_end.as_ref()?.failure.as_ref()?;
        Some(format!("{} on {}: {failure}", other.id, node_name(cluster, other)?))
    });
    let what = failed.unwrap_or_else(|| "it wasn't healthy in time".to_owned());
    format!("{id} of {} stays, since its replacement failed: {what}", alloc.workload)
}

/// Returns the younger replicas of the same version, the youngest first.
fn successors<'a>(cluster: &'a Cluster, alloc: &'a Alloc) -> impl Iterator<Item = &'a Alloc> {
    let is_successor = |other: &&Alloc| {
        other.version == alloc.version && other.id != alloc.id && other.placed_at > alloc.placed_at
    };
    let others = cluster.allocs_of(&alloc.workload).map(AsRef::as_ref);
    let mut successors: Vec<&Alloc> = others.filter(is_successor).collect();
    successors.sort_by_key(|other| std::cmp::Reverse(other.placed_at));
    successors.into_iter()
}

fn node_name(cluster: &Cluster, alloc: &Alloc) -> Option<NodeName> {
    cluster.nodes.get(&alloc.node).map(|node| node.facts.name.clone())
}
