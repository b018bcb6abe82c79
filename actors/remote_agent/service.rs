//! The node's end of a leader's session.

use std::pin::Pin;
use std::sync::Arc;

use futures::{Stream, StreamExt as _};
use mill_control::dispatch::NodeEvent;
use mill_model::{Term, Timings};
use mill_rpc::v1;
use mill_rpc::v1::agent_server::{Agent, AgentServer};
use serde::Serialize;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{SessionRequest, write};
use crate::agent;
use crate::kit::{ActorUnavailable, Address, AskError};
use crate::raft::PublishedState;
use crate::recipient::Recipient;
use crate::rpc::MESSAGE_BYTES_MAX;
use crate::withdrawal::Withdrawal;

/// News that may wait for the leader's line: one batch is under way at a time, and images change rarely.
const NEWS_MAX: usize = 64;

/// Answers for a node's agent.
pub struct Service {
    agent: Address<agent::Msg>,
    published: PublishedState,
    withdrawal: Withdrawal,
    timings: Arc<Timings>,
}

impl Service {
    /// A service for [`crate::rpc`].
    pub fn server(agent: Address<agent::Msg>, withdrawal: Withdrawal) -> AgentServer<Self> {
        let published = withdrawal.published.clone();
        let timings = Arc::clone(&withdrawal.timings);
        AgentServer::new(Self { agent, published, withdrawal, timings })
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Waits until this node's log has an entry of a leader. A leader that was restored to an earlier state never gets one in,
    /// and would remove the containers that it doesn't know.
    async fn follow(&self, term: Term) -> Result<(), Status> {
        let PublishedState { log_end, trouble, .. } = &self.published;
        let mut log_end = log_end.subscribe();
        let follows = log_end.wait_for(|end| end.term == term || trouble.borrow().is_some());
        match tokio::time::timeout(self.published.extend_timeout(self.timings.ask_deadline), follows).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(Status::unavailable("the node has no entry of this leader")),
        }
    }

    /// Waits until this node's state is so far.
    async fn reach(&self, index: u64) -> Result<(), Status> {
        let mut cluster = self.published.cluster.subscribe();
        let there = cluster.wait_for(|_| self.published.index() >= index);
        match tokio::time::timeout(self.published.extend_timeout(self.timings.ask_deadline), there).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(Status::unavailable("the node's state is behind")),
        }
    }
}

#[tonic::async_trait]
impl Agent for Service {
    type OpenStream = Pin<Box<dyn Stream<Item = Result<v1::Said, Status>> + Send>>;

    async fn open(&self, request: Request<v1::OpenRequest>) -> Result<Response<Self::OpenStream>, Status> {
        let term = Term(request.into_inner().term);
        self.follow(term).await?;
        let (sender, said) = mpsc::channel::<NodeEvent>(NEWS_MAX);
        let path = self.agent.path().clone();
        // Dropped by the agent it ends the stream, and the leader's session with it.
        let news = Recipient::new(move |news| {
            sender.try_send(news).map_err(|_| ActorUnavailable { path: path.clone() })
        });
        let open = |reply| agent::Msg::Open { term, news, reply };
        let inventory = self.agent.ask(self.timings.ask_deadline, open).await.map_err(unanswered)?;
        let inventory = futures::stream::iter([say(&inventory)]);
        let news = ReceiverStream::new(said).map(|news| say(&news));
        Ok(Response::new(Box::pin(inventory.chain(news))))
    }

    async fn tell(&self, request: Request<v1::TellRequest>) -> Result<Response<v1::Said>, Status> {
        let v1::TellRequest { json, index } = request.into_inner();
        let word: SessionRequest =
            serde_json::from_slice(&json).map_err(|error| Status::invalid_argument(error.to_string()))?;
        self.reach(index).await?;
        let deadline = self.timings.ask_deadline;
        let said = match word {
            SessionRequest::CaughtUp { term } => {
                let caught_up = |reply| agent::Msg::CaughtUp { term, reply };
                say(&self.agent.ask(deadline, caught_up).await.map_err(unanswered)?)
            }
            SessionRequest::Order(order) => {
                let order = |reply| agent::Msg::Order { order, reply };
                say(&self.agent.ask(deadline, order).await.map_err(unanswered)?)
            }
            SessionRequest::Acknowledged { sequence } => {
                // Lost, the agent says it all again.
                let _ = self.agent.tell(agent::Msg::Acknowledged { sequence });
                say(&())
            }
        };
        said.map(Response::new)
    }

    async fn installed(
        &self,
        request: Request<v1::InstalledRequest>,
    ) -> Result<Response<v1::InstalledResponse>, Status> {
        let index = request.into_inner().index;
        let mut installed = self.withdrawal.installed.clone();
        let there = installed.wait_for(|installed| *installed >= index);
        match tokio::time::timeout(self.published.extend_timeout(self.timings.withdrawal_deadline), there)
            .await
        {
            Ok(Ok(_)) => Ok(Response::new(v1::InstalledResponse {})),
            Ok(Err(_)) | Err(_) => Err(Status::unavailable("the node's tables are behind")),
        }
    }

    async fn open_requests(
        &self,
        request: Request<v1::OpenRequestsRequest>,
    ) -> Result<Response<v1::OpenRequestsResponse>, Status> {
        let open = self.withdrawal.open_requests.count(request.into_inner().replicas).await?;
        Ok(Response::new(v1::OpenRequestsResponse { open }))
    }

    async fn withdraw(
        &self,
        request: Request<v1::WithdrawRequest>,
    ) -> Result<Response<v1::WithdrawResponse>, Status> {
        let v1::WithdrawRequest { alloc, index } = request.into_inner();
        let alloc = alloc.parse().map_err(|_| Status::invalid_argument("invalid alloc id"))?;
        self.reach(index).await?;
        self.withdrawal.coordinate(&alloc, index).await;
        Ok(Response::new(v1::WithdrawResponse {}))
    }
}

fn say<T: Serialize>(word: &T) -> Result<v1::Said, Status> {
    Ok(v1::Said { json: write(word)? })
}

#[expect(clippy::needless_pass_by_value, reason = "used with map_err")]
fn unanswered(error: AskError) -> Status {
    Status::unavailable(error.to_string())
}
