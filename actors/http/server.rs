//! Holds the data that every handler needs.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use mill_actors::kit::{ActorPath, AskError};
use mill_actors::monitor::Observer;
use mill_actors::raft::{self, ProposeError};
use mill_api::{ApiError, Code};
use mill_fsm::{Cluster, Command, CommandOutput, Rejected};
use mill_model::{DeployId, NodeId, ProjectName, Role, Timestamp};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::caches::Caches;
use super::caller::Caller;
use super::rate_limit::RateLimiter;
use super::refusal::{in_trouble, not_proposed, rejected_write, unanswered};

/// Shared data of all handlers. Cheap to clone.
pub(super) struct Server {
    inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) observer: Arc<Observer>,
    pub(super) bound: watch::Sender<Option<std::net::SocketAddr>>,
    /// Path of this actor in its tree.
    pub(super) path: ActorPath,
    /// Fired when the actor is about to end: streams end too.
    pub(super) leaving: CancellationToken,
    pub(super) guard: RateLimiter,
    /// Connections that are open, for people to see.
    pub(super) connections: AtomicUsize,
    /// Programs that may still be run in containers for people.
    pub(super) sessions: Arc<Semaphore>,
    pub(super) caches: Caches,
}

impl Clone for Server {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

impl std::ops::Deref for Server {
    type Target = Inner;
    fn deref(&self) -> &Inner {
        &self.inner
    }
}

impl std::ops::Deref for Inner {
    type Target = Observer;
    fn deref(&self) -> &Observer {
        &self.observer
    }
}

impl Server {
    pub(super) fn new(inner: Inner) -> Self {
        Self { inner: Arc::new(inner) }
    }
}

impl Inner {
    /// Returns true if the caller may get what a project had at this time. A token from after a purge may be another tenant's.
    pub(super) fn may_recover(&self, caller: &Caller, project: &ProjectName, at: Timestamp) -> bool {
        let token = caller.token.filter(|_| caller.role != Role::Admin);
        let purge = token.and_then(|token| self.cluster().purge_before(project, token));
        caller.role.sees(project) && purge.is_none_or(|purged_at| at > purged_at)
    }

    /// Returns the state with only those secrets that the caller may use after a purge.
    pub(super) fn cluster_for(&self, caller: &Caller) -> Arc<Cluster> {
        match caller.token.filter(|_| caller.role != Role::Admin) {
            Some(token) => self.cluster().without_earlier_secrets(token),
            None => self.cluster(),
        }
    }

    /// Completes the hint for data that wasn't found, if a purge hides some from the caller.
    pub(super) fn with_purge_hint(&self, caller: &Caller, project: &ProjectName, hint: &str) -> String {
        if caller.role.sees(project) && !self.may_recover(caller, project, Timestamp(0)) {
            format!(
                "{hint}. This token is newer than a purge of `{project}`, so ask an admin for earlier data"
            )
        } else {
            hint.to_owned()
        }
    }

    /// Writes a command to the log on behalf of the caller, and waits until it is applied on this node.
    ///
    /// If there is no leader for a moment, or the log is restarting, the command had no effect and is proposed again.
    /// The retries last as long as an election or a start takes, unless the disk is in trouble.
    pub(super) async fn propose(&self, caller: &Caller, command: Command) -> Result<CommandOutput, ApiError> {
        self.submit(caller, command).await?.map_err(|rejected| rejected_write(&rejected))
    }

    /// As [`Self::propose`], but a refusal by the state machine keeps its type.
    pub(super) async fn submit(
        &self,
        caller: &Caller,
        command: Command,
    ) -> Result<Result<CommandOutput, Rejected>, ApiError> {
        let command = caller.asks(command);
        let deadline = self.timings.write_deadline;
        let Some(log) = self.raft.borrow().clone() else {
            return Err(not_proposed(ProposeError::NotLeader { leader: None }));
        };
        let begun = Instant::now();
        let refused = loop {
            let command = command.clone();
            let (refused, is_passing) =
                match log.ask(deadline, |reply| raft::Msg::Write { command, reply }).await {
                    Ok(Ok(done)) => return Ok(Ok(done)),
                    Ok(Err(ProposeError::Rejected(rejected))) => return Ok(Err(rejected)),
                    Ok(Err(error)) => (not_proposed(error.clone()), error.is_transient()),
                    Err(error) => (unanswered(&error), matches!(error, AskError::Unreachable(_))),
                };
            if !is_passing || begun.elapsed() >= self.timings.ask_deadline || self.is_in_trouble() {
                break refused;
            }
            sleep(self.timings.actor_delay(1)).await;
        };
        Err(match &*self.published.trouble.borrow() {
            Some(trouble) => in_trouble(refused, trouble),
            None => self.name_missing_voters(refused),
        })
    }

    /// Says which nodes are missing while fewer voters are up than a write needs.
    fn name_missing_voters(&self, refused: ApiError) -> ApiError {
        let (voters, down, cluster) = (self.published.voters.borrow().clone(), self.down(), self.cluster());
        let name = |node: &NodeId| cluster.nodes.get(node).map(|node| node.facts.name.to_string());
        let names = |is_down: bool| -> Vec<String> {
            voters.iter().filter(|voter| down.contains(voter) == is_down).filter_map(name).collect()
        };
        let (up, away, needed) = (names(false), names(true), voters.len() / 2 + 1);
        if up.len() >= needed || away.is_empty() {
            return refused;
        }
        let reason = format!("{needed} of {} voters are needed; voters up: {}", voters.len(), up.join(", "));
        match refused.code {
            Code::Unavailable => ApiError::new(Code::Unavailable, "the cluster can't accept writes")
                .because(reason)
                .hint(format!(
                    "start {} again; if that isn't possible, run `mill recover` on a surviving node",
                    away.join(", ")
                )),
            // A leader that was cut off may have written it. The hint says how to find out.
            _ => refused.because(reason),
        }
    }

    fn is_in_trouble(&self) -> bool {
        self.published.trouble.borrow().is_some()
    }

    /// The state once it is so; after the time that a write may take, the state as it is.
    pub(super) async fn reaches(&self, is_so: impl FnMut(&Arc<Cluster>) -> bool) -> Arc<Cluster> {
        let mut published = self.published.cluster.subscribe();
        let there = tokio::time::timeout(self.timings.write_deadline, published.wait_for(is_so)).await;
        there.ok().and_then(Result::ok).map_or_else(|| self.cluster(), |cluster| Arc::clone(&cluster))
    }

    /// Writes a command that holds an encrypted value. `seal` is called again if the cluster key was replaced meanwhile.
    pub(super) async fn propose_sealed(
        &self,
        caller: &Caller,
        mut seal: impl FnMut() -> Result<Command, ApiError> + Send,
    ) -> Result<CommandOutput, ApiError> {
        let begun = Instant::now();
        loop {
            match self.submit(caller, seal()?).await? {
                Err(Rejected::KeyReplaced) if begun.elapsed() < self.timings.ask_deadline => {
                    sleep(self.timings.actor_delay(1)).await;
                }
                answer => return answer.map_err(|rejected| rejected_write(&rejected)),
            }
        }
    }

    /// Has a command written, and waits until what it did can be read here: until `is_there`, told what was made.
    pub(super) async fn write(
        &self,
        caller: &Caller,
        command: Command,
        is_there: impl Fn(&Cluster, &CommandOutput) -> bool + Send + Sync,
    ) -> Result<(Arc<Cluster>, CommandOutput), ApiError> {
        let done = self.propose(caller, command).await?;
        Ok((self.readable(|cluster| is_there(cluster, &done)).await?, done))
    }

    /// Returns the state once it shows a write that was done.
    pub(super) async fn readable(
        &self,
        is_there: impl Fn(&Cluster) -> bool + Send,
    ) -> Result<Arc<Cluster>, ApiError> {
        let mut published = self.published.cluster.subscribe();
        let there = published.wait_for(move |cluster| is_there(cluster));
        match tokio::time::timeout(self.timings.write_deadline, there).await {
            Ok(Ok(cluster)) => Ok(Arc::clone(&cluster)),
            Ok(Err(_)) | Err(_) => {
                Err(ApiError::new(Code::Deadline, "the change was applied, but isn't visible yet")
                    .hint("check again in a moment; there is no need to repeat it"))
            }
        }
    }

    /// Has a deploy begun, and waits until it can be read here.
    pub(super) async fn begin(
        &self,
        caller: &Caller,
        command: impl FnMut() -> Result<Command, ApiError> + Send,
    ) -> Result<(Arc<Cluster>, DeployId), ApiError> {
        let CommandOutput::Deploy(id) = self.propose_sealed(caller, command).await? else {
            return Err(ApiError::new(Code::Crashed, "the deploy started but has no number")
                .hint("`mill history PROJECT` shows it; this is a bug in Mill: please report it"));
        };
        let cluster = self.readable(|cluster| cluster.deploys.contains_key(&id)).await.map_err(|_| {
            ApiError::new(Code::Deadline, format!("deploy #{id} has started, but isn't visible yet"))
                .hint(format!("`mill deploy --attach {id}` follows it"))
        })?;
        Ok((cluster, id))
    }
}
