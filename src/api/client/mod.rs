//! The client: the same over the local socket and over TLS. [`Api::call`] takes any route; the files of the resources
//! add a short method for each.
//!
//! Every call has a deadline, every answer a bound. What lost its connection is asked for again, a write with the same
//! idempotency key, so that it is done once; a write that can't have a key isn't, and the error says that it isn't known
//! whether it was done. Streams go on by themselves where they were cut. Where several nodes are known, any of them does.

mod address;
mod archive;
mod call;
mod error;
mod exec;
mod idle;
mod relay;
mod stream;
#[cfg(test)]
mod tests;
mod tls;
mod transport;

use std::any::Any;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderName, HeaderValue};
use mill_model::{NodeName, Timings};
use tokio::time::{Instant, sleep};
use tokio_tungstenite::tungstenite::handshake::client::generate_key;

pub use address::{Address, AddressError, DEFAULT_PORT};
pub use archive::ArchiveSocket;
pub use error::{ClientError, Disconnect};
pub use exec::{Exec, ExecEvent};
pub use relay::RelayedRequest;
pub use stream::{EventStream, StreamEvent, StreamItem};
pub use tls::Addresses;
pub use transport::{Dial, Stream};

use crate::archives::ArchiveTold;
use crate::endpoint::{Answerer, Effect, EmptyAnswer, Endpoint, Events, Messages, Octets, Payload, Route};
use crate::logs::{self, LogChunk, LogLine, LogQuery};
use crate::paths::{CONSISTENT, PathNames, with_word};
use crate::token::Token;
use crate::trust::{Fingerprint, Trust, TrustError};
use call::Request;
use transport::Transport;

/// Time for an SSH login, which may need a passphrase or the touch of a hardware key.
const SSH_LOGIN: Duration = Duration::from_secs(45);

/// Time after which the next node is tried over SSH. Each attempt may prompt.
const SSH_NEXT_NODE: Duration = Duration::from_secs(10);

/// A way to a cluster. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Api {
    transport: Arc<Transport>,
    timings: Arc<Timings>,
    /// Node that answers requests about a machine. `None`: the node that receives the request.
    node: Option<NodeName>,
    is_consistent: bool,
}

impl Api {
    /// Over the local, root-only socket of this machine's daemon. No token is asked for there.
    pub fn local(socket: impl Into<PathBuf>) -> Self {
        Self::over(Transport::Socket { path: socket.into() })
    }

    /// Over TLS, with a token, to one node or to whichever of them answers.
    ///
    /// # Errors
    /// The CA's certificate can't be used.
    pub fn remote(at: impl Into<Addresses>, token: Token, trust: &Trust) -> Result<Self, TrustError> {
        let config = Arc::new(trust.client_config()?);
        let mut addresses = at.into();
        let mut timings = Timings::default();
        if addresses.uses_ssh() {
            addresses.reuse_connections();
            timings.api_next_node = SSH_NEXT_NODE;
            timings.api_connect_deadline += SSH_LOGIN;
            timings.api_read_deadline += SSH_LOGIN;
        }
        Ok(Self::over(Transport::Tls {
            addresses,
            token: Some(Box::new(token)),
            config,
            on_new_ca: Mutex::default(),
        })
        .with_tempo(timings))
    }

    /// Creates a client without a token, for routes that need none.
    ///
    /// # Errors
    /// As [`Self::remote`].
    pub fn remote_without_token(address: Address, trust: &Trust) -> Result<Self, TrustError> {
        let config = Arc::new(trust.client_config()?);
        Ok(Self::over(Transport::Tls {
            addresses: address.into(),
            token: None,
            config,
            on_new_ca: Mutex::default(),
        }))
    }

    /// Creates a client for requests from node to node, over connections that `dial` makes. The header names the
    /// original caller. The client needs no access check: the receiver knows from the connection that a node is
    /// asking.
    pub fn inside(name: String, dial: Dial, caller: (HeaderName, HeaderValue)) -> Self {
        Self::over(Transport::Inside { name, dial, caller })
    }

    fn over(transport: Transport) -> Self {
        let (transport, timings) = (Arc::new(transport), Arc::new(Timings::default()));
        Self { transport, timings, node: None, is_consistent: false }
    }

    /// The same, for what is about a machine (its actors, its certificates, its health): answered by this node.
    #[must_use]
    pub fn of_node(self, node: NodeName) -> Self {
        Self { node: Some(node), ..self }
    }

    /// Returns a client with consistent reads: they contain everything that any client was told before. The leader is
    /// asked for the log position that this requires.
    #[must_use]
    pub fn consistent(self) -> Self {
        Self { is_consistent: true, ..self }
    }

    /// Calls `notify` once if a node shows that the cluster has replaced the token's CA.
    pub fn on_new_ca(&self, notify: impl FnOnce(Fingerprint) + Send + 'static) {
        if let Transport::Tls { on_new_ca, .. } = &*self.transport {
            *on_new_ca.lock().unwrap_or_else(PoisonError::into_inner) = Some(Box::new(notify));
        }
    }

    /// With other durations.
    #[must_use]
    pub fn with_tempo(self, timings: Timings) -> Self {
        Self { timings: Arc::new(timings), ..self }
    }

    /// Returns the endpoint as text for users: a socket's path or a URL.
    pub fn endpoint(&self) -> String {
        self.transport.to_string()
    }

    /// Sends the following requests to the next known node. Returns false if `turns` earlier calls have tried all others.
    pub(crate) fn turn_to_next_node(&self, turns: usize) -> bool {
        self.transport.addresses().is_some_and(|addresses| {
            let has_next = addresses.turn(turns);
            // A consistent read would wait for a leader that this node may lack too.
            addresses.answered();
            has_next
        })
    }

    /// Calls a route that answers with JSON.
    pub async fn call<P: PathNames, I: Payload, O: Payload>(
        &self,
        endpoint: Endpoint<P, I, O>,
        names: &P,
        input: &I,
    ) -> Result<O, ClientError> {
        let body = match (input as &dyn Any).downcast_ref::<Octets>() {
            Some(Octets(bytes)) => Ok(bytes.clone()),
            None if endpoint.route.takes_body() => serde_json::to_vec(input),
            None => serde_json::to_vec(&EmptyAnswer {}),
        };
        let body = body.map_err(|source| ClientError::Request { source })?;
        let answer = self.send(&endpoint.route, endpoint.target(names, input), body).await?;
        serde_json::from_slice(&answer)
            .map_err(|source| ClientError::Garbled { endpoint: self.endpoint(), source })
    }

    /// Opens a route that answers with a stream.
    pub async fn follow<P: PathNames, I: Payload, T: Payload>(
        &self,
        endpoint: Endpoint<P, I, Events<T>>,
        names: &P,
        input: &I,
    ) -> Result<EventStream<T>, ClientError> {
        self.follow_after(endpoint.target(names, input), String::new()).await
    }

    /// Streams the lines that programs wrote, as JSON.
    pub async fn logs(&self, query: &LogQuery) -> Result<EventStream<LogLine>, ClientError> {
        self.follow(logs::FOLLOW, &(), query).await
    }

    /// Streams the output of programs byte by byte, after the event `last_id` of an earlier stream. With an empty id it
    /// begins at the beginning.
    pub async fn output(
        &self,
        query: &LogQuery,
        last_id: String,
    ) -> Result<EventStream<LogChunk>, ClientError> {
        self.follow_after(logs::FOLLOW.target(&(), query), last_id).await
    }

    /// Runs a program in a container: in an alloc, or in the only one that a service has.
    pub async fn exec(&self, name: &str) -> Result<Exec, ClientError> {
        Exec::open(&self.transport, &self.timings, &crate::exec::OPEN.target(&name.to_owned(), &())).await
    }

    /// The same with the node's tools, in an alloc or in any that a service has.
    pub async fn debug(&self, name: &str) -> Result<Exec, ClientError> {
        Exec::open(&self.transport, &self.timings, &crate::exec::DEBUG.target(&name.to_owned(), &())).await
    }

    /// Connects to the standard input of a running task.
    pub async fn task_input(&self, id: &str) -> Result<Exec, ClientError> {
        Exec::open(&self.transport, &self.timings, &crate::tasks::INPUT.target(&id.to_owned(), &())).await
    }

    /// Connects to a port of an alloc, or of any that a service has.
    pub async fn forward(&self, name: &str, port: u16) -> Result<Exec, ClientError> {
        let path = crate::exec::FORWARD.target(&name.to_owned(), &crate::exec::ForwardQuery { port });
        Exec::open(&self.transport, &self.timings, &path).await
    }

    /// Opens a route that carries an archive.
    pub async fn archive<P: PathNames, I: Payload, A: Payload>(
        &self,
        endpoint: Endpoint<P, I, Messages<A, ArchiveTold>>,
        names: &P,
        input: &I,
    ) -> Result<ArchiveSocket, ClientError> {
        ArchiveSocket::open(&self.transport, &self.timings, &endpoint.target(names, input)).await
    }

    async fn follow_after<T: StreamItem>(
        &self,
        path: String,
        last_id: String,
    ) -> Result<EventStream<T>, ClientError> {
        EventStream::open(Arc::clone(&self.transport), Arc::clone(&self.timings), path, last_id).await
    }

    /// The future is boxed so that the HTTP client is compiled here, and not in each crate that calls a route.
    fn send<'a>(
        &'a self,
        route: &'a Route,
        path: String,
        body: Vec<u8>,
    ) -> BoxFuture<'a, Result<Bytes, ClientError>> {
        Box::pin(self.send_request(route, path, body))
    }

    async fn send_request(
        &self,
        route: &Route,
        mut path: String,
        body: Vec<u8>,
    ) -> Result<Bytes, ClientError> {
        if let Some(node) = self.node.as_ref().filter(|_| route.answerer == Answerer::Named) {
            path = with_word(&path, &format!("node={node}"));
        }
        if self.is_consistent && !route.is_write() {
            path = with_word(&path, CONSISTENT);
        }
        let read = Request { is_read: !route.is_write(), ..Request::get(&path) };
        if route.method == read.method {
            return self.repeated(&read, self.timings.api_read_deadline).await;
        }
        let once = (route.effect == Effect::WriteOnce).then(generate_key);
        let kind = if route.input.is::<Octets>() { Octets::MEDIA_TYPE } else { "application/json" };
        let request = Request { method: route.method, body: Some((kind, body.into())), once, ..read };
        match request.once {
            Some(_) => self.repeated(&request, self.timings.api_write_deadline).await,
            None => self.ask(&request, self.timings.api_write_deadline).await,
        }
    }

    /// Asks again when the connection was cut before the answer came: for a read, or a write with a key.
    async fn repeated(&self, request: &Request<'_>, deadline: Duration) -> Result<Bytes, ClientError> {
        let begun = Instant::now();
        let mut cuts = 0;
        loop {
            let error = match self.ask(request, deadline).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            // A client that never reached a node gets the error at once. A daemon that stopped while it answered will
            // come back, so this case is retried.
            let was_cut = matches!(error, ClientError::Cut { .. });
            if !(was_cut || cuts > 0 && error.is_transient()) || begun.elapsed() >= deadline {
                return Err(error);
            }
            cuts += 1;
            sleep(self.timings.reconnect_delay(cuts)).await;
        }
    }

    async fn ask(&self, request: &Request<'_>, deadline: Duration) -> Result<Bytes, ClientError> {
        tokio::time::timeout(deadline, call::whole(&self.transport, &self.timings, request))
            .await
            .map_err(|_| ClientError::Deadline { endpoint: self.endpoint(), after: deadline })?
    }
}
