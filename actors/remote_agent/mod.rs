//! The agent of a node, as the leader's session knows it: an actor of this process, or one behind gRPC.
//!
//! [`Service`] answers in the process of a remote node.

mod service;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use mill_control::dispatch::{Ack, Inventory, NodeEvent, Order, Refusal};
use mill_model::{NodeId, Term, Timings};
use mill_rpc::v1;
use mill_rpc::v1::agent_client::AgentClient;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Request, Status, Streaming};

pub use service::Service;

use crate::agent;
use crate::kit::{ActorUnavailable, Address, AskError};
use crate::raft::PublishedState;
use crate::recipient::Recipient;
use crate::rpc::{MESSAGE_BYTES_MAX, Peers};

/// Messages that a leader sends in its session, besides the one that opens it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum SessionRequest {
    /// All orders were given that the state demands. Answered with `Result<(), Refusal>`.
    CaughtUp { term: Term },
    /// Answered with an [`Ack`].
    Order(Order),
    /// A batch is committed. Answered with nothing.
    Acknowledged { sequence: u64 },
}

/// Client of a node's agent.
#[derive(Clone)]
pub enum AgentHandle {
    Local { agent: Address<agent::Msg>, timings: Arc<Timings> },
    Remote(RemoteAgent),
}

/// The way to the agent of another node.
#[derive(Clone)]
pub struct RemoteAgent {
    pub node: NodeId,
    pub peers: Peers,
    /// State that the log publishes, to which orders refer.
    pub published: PublishedState,
    pub timings: Arc<Timings>,
}

/// Reason why an agent gave no answer.
#[derive(Debug, Error)]
pub enum AgentError {
    #[error("the agent doesn't answer")]
    Local(#[from] AskError),
    #[error("the agent of {node} doesn't answer: {reason}")]
    Remote { node: NodeId, reason: String },
}

impl AgentHandle {
    /// Opens the session of a term. The node's events follow; they end with the agent's run, or with the connection.
    pub async fn open(
        &self,
        term: Term,
    ) -> Result<(Result<Inventory, Refusal>, BoxStream<'static, NodeEvent>), AgentError> {
        match self {
            Self::Local { agent, timings } => {
                let (sender, events) = mpsc::unbounded_channel();
                let path = agent.path().clone();
                let news = Recipient::new(move |event| {
                    sender.send(event).map_err(|_| ActorUnavailable { path: path.clone() })
                });
                let open = |reply| agent::Msg::Open { term, news, reply };
                let inventory = agent.ask(timings.ask_deadline, open).await?;
                Ok((inventory, UnboundedReceiverStream::new(events).boxed()))
            }
            Self::Remote(remote) => {
                let opened = tokio::time::timeout(remote.deadline(), remote.open(term)).await;
                let opened = opened.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")));
                let (inventory, said) = opened.map_err(|status| remote.error(&status))?;
                let events = stream::unfold(said, async |mut said| {
                    let event = next(&mut said).await.ok().flatten()?;
                    Some((event, said))
                });
                Ok((inventory, events.boxed()))
            }
        }
    }

    /// Says that the node has all orders that the state demands.
    pub async fn caught_up(&self, term: Term) -> Result<Result<(), Refusal>, AgentError> {
        match self {
            Self::Local { agent, timings } => {
                let caught_up = |reply| agent::Msg::CaughtUp { term, reply };
                Ok(agent.ask(timings.ask_deadline, caught_up).await?)
            }
            Self::Remote(remote) => remote.ask(&SessionRequest::CaughtUp { term }).await,
        }
    }

    pub async fn order(&self, order: Order) -> Result<Ack, AgentError> {
        match self {
            Self::Local { agent, timings } => {
                let order = |reply| agent::Msg::Order { order, reply };
                Ok(agent.ask(timings.ask_deadline, order).await?)
            }
            Self::Remote(remote) => remote.ask(&SessionRequest::Order(order)).await,
        }
    }

    /// Acknowledges a batch of reports. An agent that doesn't hear of it sends the batch again.
    pub async fn acknowledge(&self, sequence: u64) {
        match self {
            Self::Local { agent, .. } => drop(agent.tell(agent::Msg::Acknowledged { sequence })),
            Self::Remote(remote) => drop(remote.ask::<()>(&SessionRequest::Acknowledged { sequence }).await),
        }
    }
}

impl RemoteAgent {
    fn deadline(&self) -> Duration {
        self.published.extend_timeout(self.timings.ask_deadline)
    }

    fn client(&self) -> Result<AgentClient<tonic::transport::Channel>, Status> {
        let channel = self.peers.to(self.node);
        let channel = channel.map_err(|unknown| Status::unavailable(unknown.to_string()))?;
        Ok(AgentClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    async fn open(&self, term: Term) -> Result<(Result<Inventory, Refusal>, Streaming<v1::Said>), Status> {
        let mut said = self.client()?.open(v1::OpenRequest { term: term.0 }).await?.into_inner();
        let inventory = next(&mut said).await?;
        Ok((inventory.ok_or_else(|| Status::unavailable("the session closed immediately"))?, said))
    }

    async fn ask<A: DeserializeOwned>(&self, request: &SessionRequest) -> Result<A, AgentError> {
        let ask = async {
            // Whatever the session has seen is published, so the node waits until its state is as new.
            let index = self.published.index();
            let mut request = Request::new(v1::TellRequest { json: write(request)?, index });
            request.set_timeout(self.deadline());
            read(&self.client()?.tell(request).await?.into_inner())
        };
        ask.await.map_err(|status: Status| self.error(&status))
    }

    fn error(&self, status: &Status) -> AgentError {
        AgentError::Remote { node: self.node, reason: status.message().to_owned() }
    }
}

async fn next<T: DeserializeOwned>(said: &mut Streaming<v1::Said>) -> Result<Option<T>, Status> {
    said.message().await?.as_ref().map(read).transpose()
}

fn read<T: DeserializeOwned>(said: &v1::Said) -> Result<T, Status> {
    serde_json::from_slice(&said.json).map_err(|error| Status::invalid_argument(error.to_string()))
}

fn write<T: Serialize>(word: &T) -> Result<Bytes, Status> {
    serde_json::to_vec(word).map(Bytes::from).map_err(|error| Status::internal(error.to_string()))
}
