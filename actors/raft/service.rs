//! Receives the messages of other nodes' logs.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use mill_fsm::Cluster;
use mill_model::limits::STATE_BYTES_MAX;
use mill_model::{NodeId, Term, Timings};
use mill_rpc::v1::log_server::{Log, LogServer};
use mill_rpc::v1::{
    ExchangeRequest, ExchangeResponse, Halted, Needed, NotTaken, OfferStateRequest, OfferStateResponse,
    Overloaded, ProposeRequest, ProposeResponse, SendStateRequest, SendStateResponse, TooLong, not_taken,
};
use sha2::{Digest as _, Sha256};
use tokio::sync::{Mutex, watch};
use tonic::{Request, Response, Status, Streaming};

use super::{Msg, ProposeError};
use crate::kit::Address;
use crate::rpc::{Caller, MESSAGE_BYTES_MAX, Peers};

/// Answers for a node's log.
pub struct Service {
    log: Address<Msg>,
    peers: Peers,
    cluster: watch::Receiver<Arc<Cluster>>,
    timings: Arc<Timings>,
    /// The state that is being given to this node: one at a time, since one leads.
    state: Mutex<Option<Incoming>>,
}

/// A state on its way. What is there of it when its line breaks needn't come again.
struct Incoming {
    from: NodeId,
    message: Bytes,
    length: usize,
    digest: Bytes,
    bytes: Vec<u8>,
}

impl Service {
    /// A service for [`crate::rpc`].
    pub fn server(
        log: Address<Msg>,
        peers: Peers,
        cluster: watch::Receiver<Arc<Cluster>>,
        timings: Arc<Timings>,
    ) -> LogServer<Self> {
        let service = Self { log, peers, cluster, timings, state: Mutex::default() };
        LogServer::new(service).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }
}

#[tonic::async_trait]
impl Log for Service {
    async fn exchange(
        &self,
        request: Request<Streaming<ExchangeRequest>>,
    ) -> Result<Response<ExchangeResponse>, Status> {
        let caller = Caller::of(&request)?;
        let mut messages = request.into_inner();
        while let Some(ExchangeRequest { message, address }) = messages.message().await? {
            if let Ok(address) = address.parse::<IpAddr>() {
                self.peers.heard(caller.0, address);
            }
            // One that is lost, since the log has too much to do or is between two lives, is sent again.
            let _ = self.log.try_tell(Msg::Heard { from: caller.0, message });
            // It may be removed while it speaks.
            caller.belongs_to(&self.cluster.borrow())?;
        }
        Ok(Response::new(ExchangeResponse {}))
    }

    async fn offer_state(
        &self,
        request: Request<OfferStateRequest>,
    ) -> Result<Response<OfferStateResponse>, Status> {
        let Caller(from) = Caller::of(&request)?;
        let OfferStateRequest { message, length, digest } = request.into_inner();
        let length = usize::try_from(length).ok().filter(|length| *length <= STATE_BYTES_MAX);
        let length = length.ok_or_else(|| Status::out_of_range("the snapshot exceeds the size limit"))?;
        let mut state = self.state.lock().await;
        let known = state.take().filter(|known| known.digest == digest && known.length == length);
        let bytes = known.map(|known| known.bytes).unwrap_or_default();
        let held = bytes.len() as u64;
        *state = Some(Incoming { from, message, length, digest, bytes });
        Ok(Response::new(OfferStateResponse { held }))
    }

    async fn send_state(
        &self,
        request: Request<Streaming<SendStateRequest>>,
    ) -> Result<Response<SendStateResponse>, Status> {
        let Caller(caller) = Caller::of(&request)?;
        let mut parts = request.into_inner();
        let mut state = self.state.lock().await;
        let incoming = state.as_mut().filter(|incoming| incoming.from == caller);
        let incoming = incoming.ok_or_else(|| Status::failed_precondition("no snapshot was offered"))?;
        while let Some(SendStateRequest { part }) = parts.message().await? {
            if incoming.bytes.len() + part.len() > incoming.length {
                *state = None;
                return Err(Status::out_of_range("the snapshot is larger than announced"));
            }
            incoming.bytes.extend_from_slice(&part);
        }
        if incoming.bytes.len() < incoming.length {
            return Err(Status::aborted("a part of the snapshot is missing"));
        }
        let Some(Incoming { message, digest, bytes, .. }) = state.take() else {
            return Err(Status::failed_precondition("no snapshot was offered"));
        };
        let whole =
            tokio::task::spawn_blocking(move || (Sha256::digest(&bytes)[..] == digest[..]).then_some(bytes));
        let bytes = whole.await.ok().flatten();
        let bytes = bytes.ok_or_else(|| Status::data_loss("the snapshot was corrupted in transit"))?;
        let heard = |reply| Msg::HeardState { message, state: bytes, reply };
        match self.log.ask(self.timings.write_deadline, heard).await {
            Ok(()) => Ok(Response::new(SendStateResponse {})),
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }

    async fn propose(&self, request: Request<ProposeRequest>) -> Result<Response<ProposeResponse>, Status> {
        let ProposeRequest { entry, term } = request.into_inner();
        let take = |reply| Msg::Take { entry, term: Term(term), reply };
        match self.log.ask(self.timings.ask_deadline, take).await {
            Ok(taken) => {
                Ok(Response::new(ProposeResponse { not_taken: taken.err().as_ref().map(not_taken) }))
            }
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }
}

fn not_taken(why: &ProposeError) -> NotTaken {
    use not_taken::Reason;
    let number = |number: usize| u64::try_from(number).unwrap_or(u64::MAX);
    let reason = match why {
        ProposeError::TooLong { length, limit } => {
            Reason::TooLong(TooLong { length: number(*length), limit: number(*limit) })
        }
        ProposeError::Overloaded => Reason::Overloaded(Overloaded {}),
        ProposeError::Halted => Reason::Halted(Halted {}),
        ProposeError::Needed { voters, left, is_passing } => {
            let (voters, left) = (number(*voters), number(*left));
            Reason::Needed(Needed { voters, left, is_passing: *is_passing })
        }
        ProposeError::NotLeader { leader } => Reason::Leader(leader.map_or(0, |leader| leader.0)),
        // None of these is said of an entry that was only to be taken.
        ProposeError::Rejected(_)
        | ProposeError::Lost
        | ProposeError::Level { .. }
        | ProposeError::Uncertain => Reason::Leader(0),
    };
    NotTaken { reason: Some(reason) }
}

/// Converts a leader's refusal into an error.
pub(super) fn refusal(not_taken: &NotTaken) -> ProposeError {
    use not_taken::Reason;
    let number = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
    match &not_taken.reason {
        Some(Reason::TooLong(TooLong { length, limit })) => {
            ProposeError::TooLong { length: number(*length), limit: number(*limit) }
        }
        Some(Reason::Overloaded(_)) => ProposeError::Overloaded,
        Some(Reason::Halted(_)) => ProposeError::Halted,
        Some(Reason::Needed(Needed { voters, left, is_passing })) => {
            ProposeError::Needed { voters: number(*voters), left: number(*left), is_passing: *is_passing }
        }
        Some(Reason::Leader(leader)) => {
            ProposeError::NotLeader { leader: Some(NodeId(*leader)).filter(|leader| leader.0 > 0) }
        }
        None => ProposeError::NotLeader { leader: None },
    }
}

#[cfg(test)]
mod tests;
