//! Serves the recovery of a cluster that has lost nodes for good: by a node that leads alone, or by a backup.

use std::collections::BTreeSet;

use futures::future::join_all;
use mill_actors::backups::store::state_backup;
use mill_actors::raft::{self, LogEnd, Takeover};
use mill_api::recovery::StateConflict;
use mill_api::recovery::{self, Backup, Quorum, Recovery, Restoration, RestoreRequest, Voter};
use mill_api::{ApiError, Code};
use mill_control::replica::Revert;
use mill_fsm::Command;
use mill_model::NodeId;
use mill_views::View;
use tokio::time::timeout;

use super::daemon::{is_free, to_its_end};
use super::join::{are_newest, newest_keys};
use crate::refusal::{key_replaced, unanswered};
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router
        .serve(recovery::QUORUM, quorum)
        .serve(recovery::RECOVER, recover)
        .serve(recovery::BACKUP, backup)
        .serve(recovery::RESTORE, restore);
}

async fn quorum(Call { server, .. }: Call) -> Answer<Quorum> {
    Ok(server.quorum())
}

/// Makes this node the only voter. The work continues if the client hangs up.
async fn recover(Call { server, .. }: Call) -> Answer<Recovery> {
    let quorum = server.quorum();
    if let Some(leader) = quorum.leader {
        return Err(ApiError::new(Code::Conflict, "the cluster needs no recovery")
            .because(format!("it has a leader, {leader}"))
            .hint("`mill remove NODE` removes a node that is permanently down"));
    }
    if server.backend.shared()?.ca_key.is_none() {
        return Err(ApiError::new(Code::Conflict, format!("{} can't lead", quorum.node))
            .because("it runs containers only, and doesn't have the cluster's keys")
            .hint("recover at a node whose roles include `primary`: `mill nodes`"));
    }
    let not_ahead = match &quorum.conflicts_with {
        None => compare_logs(&quorum, &server.ask_for_logs().await)?,
        // After a revert the logs have diverged, and their ends say nothing.
        Some(StateConflict { is_newer: true, .. }) => BTreeSet::new(),
        Some(StateConflict { is_newer: false, .. }) => server.nodes_that_are_up(),
    };
    let log = server.raft.borrow().clone().ok_or_else(|| not_taken(&quorum))?;
    let deadline = server.timings.write_deadline;
    let request = |reply| raft::Msg::TakeOver(Takeover { not_ahead, reply });
    let taken = log.ask(deadline, request).await.map_err(|error| unanswered(&error))?;
    let mut role = server.published.role.subscribe();
    let leads = timeout(deadline, role.wait_for(|role| role.is_leading)).await.is_ok_and(|role| role.is_ok());
    if !taken || !leads {
        return Err(not_taken(&quorum));
    }
    let (cluster, down) = (server.cluster(), server.down());
    let away = cluster.nodes.values().filter(|node| down.contains(&node.facts.id));
    let away = away.map(|node| node.facts.name.clone()).collect();
    Ok(Recovery { node: quorum.node, away })
}

/// All that the cluster knows. Only root on a node gets it, who could read the same from the node's disk.
async fn backup(Call { server, caller, .. }: Call) -> Answer<Backup> {
    if !server.cluster().is_bootstrapped() {
        return Err(ApiError::new(Code::Conflict, "there is nothing to back up")
            .because("this node belongs to no cluster, or has no state of it yet")
            .hint("`mill status` says which"));
    }
    if let Err(refused) = server.propose(&caller, Command::AuditOnly).await {
        let why = refused.reason.as_deref().unwrap_or(&refused.message);
        tracing::warn!(target: "audit", why, "backup made without a record in the audit log");
    }
    let keys = newest_keys(&server, server.backend.shared()?).await?;
    let cluster = server.cluster();
    if !are_newest(&keys, &cluster) {
        return Err(key_replaced());
    }
    let (node, now) = (server.node_name(), server.now());
    let backup = tokio::task::spawn_blocking(move || state_backup(&cluster, keys, node, now)).await;
    let backup = backup.map_err(|error| {
        ApiError::new(Code::Crashed, "the state can't be read").because(error.to_string())
    })?;
    backup.ok_or_else(|| {
        ApiError::new(Code::Conflict, "this node doesn't have all of the cluster's keys")
            .because("it runs containers only")
            .hint("make the backup on a node whose roles include `primary`: `mill nodes`")
    })
}

async fn restore(Call { server, .. }: Call, request: RestoreRequest) -> Answer<Restoration> {
    is_free(&server)?;
    let backend = server.backend.clone();
    to_its_end(async move { backend.restore(request).await }).await
}

fn not_taken(quorum: &Quorum) -> ApiError {
    ApiError::new(Code::Unavailable, format!("{} doesn't lead", quorum.node))
        .because("its Raft log couldn't be used, or another node has become the leader")
        .hint("see `mill doctor` and the daemon's log for details; it is safe to try again")
}

impl Server {
    pub(super) fn quorum(&self) -> Quorum {
        let (cluster, down) = (self.published.known.borrow().clone(), self.down());
        let view = self.view(&cluster);
        let voters = self.published.voters.borrow().clone();
        let LogEnd { term, index } = *self.published.log_end.borrow();
        Quorum {
            node: self.node_name(),
            leader: self.published.role.borrow().leader.map(|leader| view.node_name(leader)),
            voters: voters
                .into_iter()
                .map(|voter| Voter { node: view.node_name(voter), up: !down.contains(&voter) })
                .collect(),
            log_term: term.0,
            log_index: index,
            conflicts_with: view.revert.and_then(|revert| conflict(&view, revert)),
        }
    }

    fn nodes_that_are_up(&self) -> BTreeSet<NodeId> {
        let (cluster, down) = (self.published.known.borrow().clone(), self.down());
        let voters = self.published.voters.borrow().clone();
        cluster.nodes.keys().copied().chain(voters).filter(|node| !down.contains(node)).collect()
    }

    /// Asks each node that is up for the end of its log, and leaves out those that don't answer.
    async fn ask_for_logs(&self) -> Vec<(NodeId, Quorum)> {
        let asked = self.nodes_that_are_up().into_iter().map(|node| async move {
            let api = self.api_of(node).ok()?;
            Some((node, timeout(self.timings.ask_deadline, api.quorum()).await.ok()?.ok()?))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}

/// Returns the nodes whose logs aren't ahead of this node's. The longest log of the latest term has every write that was confirmed, as
/// far as any node has it.
///
/// # Errors
/// A voter is ahead, so the recovery should run there.
fn compare_logs(here: &Quorum, others: &[(NodeId, Quorum)]) -> Result<BTreeSet<NodeId>, ApiError> {
    let end = |quorum: &Quorum| (quorum.log_term, quorum.log_index);
    let ahead = || others.iter().map(|(_, other)| other).filter(|other| end(other) > end(here));
    let is_voter = |other: &&Quorum| here.voters.iter().any(|voter| voter.node == other.node);
    if let Some(other) = ahead().filter(is_voter).max_by_key(|other| end(other)) {
        return Err(ApiError::new(
            Code::Conflict,
            format!("{} has newer state than {}", other.node, here.node),
        )
        .because("its Raft log is ahead of this node's")
        .hint(format!("run `mill recover` on {}", other.node)));
    }

    for other in ahead() {
        tracing::warn!(node = %other.node, "the recovery discards entries that this other node has");
    }
    Ok(others.iter().filter(|(_, other)| end(other) <= end(here)).map(|(node, _)| *node).collect())
}

fn conflict(view: &View<'_>, revert: Revert) -> Option<StateConflict> {
    let (other, is_newer) = match revert {
        Revert::CatchingUp { .. } => return None,
        Revert::LeaderBehind { leader, .. } => (leader, false),
        Revert::FollowerAhead { follower } => (follower, true),
    };
    Some(StateConflict { node: view.node_name(NodeId(other)), is_newer })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first three nodes are voters.
    fn answer(id: u64, log_term: u64, log_index: u64) -> (NodeId, Quorum) {
        let name = |id: u64| format!("node-{id}").parse().unwrap();
        let voters = (1..=3).map(|id| Voter { node: name(id), up: true }).collect();
        (
            NodeId(id),
            Quorum { node: name(id), leader: None, voters, log_term, log_index, conflicts_with: None },
        )
    }

    #[test]
    fn worker_with_a_later_log_counts_as_absent() {
        let (_, here) = answer(1, 2, 10);
        let others = [answer(2, 2, 9), answer(4, 2, 10), answer(5, 2, 11), answer(6, 3, 8), answer(7, 1, 12)];
        assert_eq!(compare_logs(&here, &others).unwrap(), [2, 4, 7].map(NodeId).into());
    }
}
