//! Serves the recovery of a cluster that has lost nodes for good: by a node that leads alone, or by a backup.

use futures::future::join_all;
use mill_actors::backups::store::state_backup;
use mill_actors::raft::{self, LogEnd};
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
    // After a revert the logs have diverged, and their ends say nothing.
    if quorum.conflicts_with.is_none() {
        server.refuse_if_another_knows_more(&quorum).await?;
    }
    let log = server.raft.borrow().clone().ok_or_else(|| not_taken(&quorum))?;
    let deadline = server.timings.write_deadline;
    let taken = log.ask(deadline, raft::Msg::TakeOver).await.map_err(|error| unanswered(&error))?;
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

    /// Compares this node's log with those of the other voters that are up. The longest of the latest term has every write
    /// that was confirmed, as far as any of them has it.
    async fn refuse_if_another_knows_more(&self, here: &Quorum) -> Result<(), ApiError> {
        let (voters, down) = (self.published.voters.borrow().clone(), self.down());
        let up = voters.into_iter().filter(|voter| !down.contains(voter));
        let asked = up
            .filter_map(|voter| self.api_of(voter).ok())
            .map(|api| async move { timeout(self.timings.ask_deadline, api.quorum()).await.ok()?.ok() });
        let end = |quorum: &Quorum| (quorum.log_term, quorum.log_index);
        let others = join_all(asked).await.into_iter().flatten();
        match others.max_by_key(end).filter(|other| end(other) > end(here)) {
            Some(other) => Err(ApiError::new(
                Code::Conflict,
                format!("{} has newer state than {}", other.node, here.node),
            )
            .because("its Raft log is ahead of this node's")
            .hint(format!("run `mill recover` on {}", other.node))),
            None => Ok(()),
        }
    }
}

fn conflict(view: &View<'_>, revert: Revert) -> Option<StateConflict> {
    let (other, is_newer) = match revert {
        Revert::CatchingUp { .. } => return None,
        Revert::LeaderBehind { leader, .. } => (leader, false),
        Revert::FollowerAhead { follower } => (follower, true),
    };
    Some(StateConflict { node: view.node_name(NodeId(other)), is_newer })
}
