//! Checks over real sockets.

use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use async_trait::async_trait;
use http::header::{CONNECTION, HOST, LOCATION, USER_AGENT};
use http::{Request, Response, Uri};
use http_body_util::{BodyExt as _, Empty};
use hyper::body::{Bytes, Incoming};
use hyper_util::rt::TokioIo;
use mill_model::limits::HEALTH_BODY_BYTES_MAX;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout as within, timeout_at};

use super::{BadAnswer, HttpRequest, ProbeFailure, Probes, RedirectElsewhere, SentRequest, grpc};

/// So that an access log says who asks.
const AGENT: &str = concat!("mill-health/", env!("CARGO_PKG_VERSION"));

/// Asks over the network. Each check has a connection of its own: one that is kept open says little about
/// whether a new one would be answered.
#[derive(Debug, Default, Clone, Copy)]
pub struct NetProbes;

#[async_trait]
impl Probes for NetProbes {
    async fn http(
        &self,
        at: SocketAddr,
        request: &HttpRequest,
        timeout: Duration,
    ) -> Result<Option<RedirectElsewhere>, ProbeFailure> {
        get(at, request, timeout).await
    }

    async fn tcp(&self, at: SocketAddr, timeout: Duration) -> Result<(), ProbeFailure> {
        let connected = within(timeout, connect(at)).await;
        connected.map_err(|_| ProbeFailure::TimedOut { at, after: timeout })?.map(drop)
    }

    async fn grpc(&self, at: SocketAddr, timeout: Duration) -> Result<(), ProbeFailure> {
        let asked = async {
            // A connection of its own first: tonic doesn't tell a refused one from a broken one.
            drop(connect(at).await?);
            grpc::check(at, timeout).await
        };
        within(timeout, asked).await.map_err(|_| ProbeFailure::TimedOut { at, after: timeout })?
    }
}

async fn connect(at: SocketAddr) -> Result<TcpStream, ProbeFailure> {
    TcpStream::connect(at).await.map_err(|source| ProbeFailure::connect(at, source))
}

async fn get(
    at: SocketAddr,
    request: &HttpRequest,
    timeout: Duration,
) -> Result<Option<RedirectElsewhere>, ProbeFailure> {
    let deadline = Instant::now() + timeout;
    let late = |_| ProbeFailure::TimedOut { at, after: timeout };
    let host = request.host.clone().unwrap_or_else(|| at.to_string());
    let message = Request::get(&request.path)
        .header(HOST, host)
        .header(USER_AGENT, AGENT)
        .header(CONNECTION, "close")
        .body(Empty::<Bytes>::new())
        .map_err(|_| ProbeFailure::Path { path: request.path.clone() })?;
    let stream = timeout_at(deadline, connect(at)).await.map_err(late)??;
    let failed = |source| ProbeFailure::Http { at, source };
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(failed)?;
    let mut answered = pin!(async {
        let response = timeout_at(deadline, sender.send_request(message)).await;
        let response = response.map_err(late)?.map_err(failed)?;
        judge(SentRequest::new(at, request), request, response, deadline).await
    });
    tokio::select! {
        result = &mut answered => result,
        // It may end with the answer delivered, or with the reason why there is none.
        _ = connection => answered.await,
    }
}

/// Decides by the head of an answer. Of a bad one, the beginning of the body is read too: it often says why.
async fn judge(
    sent: SentRequest,
    request: &HttpRequest,
    response: Response<Incoming>,
    deadline: Instant,
) -> Result<Option<RedirectElsewhere>, ProbeFailure> {
    let status = response.status();
    let location = response.headers().get(LOCATION).filter(|_| status.is_redirection());
    let location = location.map(|place| String::from_utf8_lossy(place.as_bytes()).into_owned());
    if request.status.contains(status.as_u16()) {
        let elsewhere = location.filter(|place| leads_elsewhere(place, &sent));
        return Ok(elsewhere.map(|location| RedirectElsewhere { sent, status, location }));
    }
    let (location, body) = (location.unwrap_or_default(), beginning(response.into_body(), deadline).await);
    Err(ProbeFailure::Status(Box::new(BadAnswer { sent, status, location, body })))
}

/// Returns true if a `Location` names another host than the one that was asked for. Most name only a path.
fn leads_elsewhere(location: &str, sent: &SentRequest) -> bool {
    let place: Option<Uri> = location.parse().ok();
    let own = sent.host.clone().unwrap_or_else(|| sent.at.ip().to_string());
    let host = place.as_ref().and_then(Uri::host).map(|host| host.trim_matches(['[', ']']));
    host.is_some_and(|host| !host.eq_ignore_ascii_case(&own))
}

/// The text at the beginning of a body, as far as it comes in time.
async fn beginning(mut body: Incoming, deadline: Instant) -> String {
    let mut bytes = vec![];
    while bytes.len() < HEALTH_BODY_BYTES_MAX
        && let Ok(Some(Ok(frame))) = timeout_at(deadline, body.frame()).await
    {
        bytes.extend(frame.into_data().unwrap_or_default());
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
