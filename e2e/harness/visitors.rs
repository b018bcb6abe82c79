//! Visitors of a site by each protocol. They send no request twice that a server may have begun, and a proxy may not either.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use h2::client::SendRequest;
use tokio::runtime::{Builder, Runtime};

use super::failed::expect;
use super::steady_client::SteadyClient;
use super::until::let_pass;
use super::{Context as _, Failed, http as plain};

/// Longest wait for an answer. A plane that stops lets new visitors wait for half of it.
const PATIENCE: Duration = Duration::from_secs(10);

/// Messages of a stream, and the pause after each.
const MESSAGES: usize = 4;
const PAUSE: Duration = Duration::from_millis(50);

/// A host name at a node's ingress.
#[derive(Debug, Clone, Copy)]
pub struct Site {
    pub at: SocketAddr,
    pub host: &'static str,
}

impl Site {
    /// HTTP/1.1 with a new connection for each request.
    pub fn by_new_connections(self) -> SteadyClient {
        SteadyClient::asks(&format!("{self:?} by new connections"), move || {
            let answer = plain::post_site(self.at, self.host, "/health")?;
            expect(answer.status == 200, "the site answers", &answer)
        })
    }

    /// HTTP/1.1 with one connection, until the server says that it ends.
    pub fn by_kept_connection(self) -> SteadyClient {
        let mut kept = None;
        SteadyClient::asks(&format!("{self:?} by a kept connection"), move || {
            let mut connection = kept.take().map_or_else(|| self.connect(), Ok)?;
            let head = self.ask(&mut connection, "POST /health", "Content-Length: 0")?;
            expect(head.starts_with("http/1.1 200"), "the site answers", &head)?;
            connection.read_exact(&mut [0; "healthy\n".len()]).or_fail("a body")?;
            kept = (!head.contains("connection: close")).then_some(connection);
            Ok(())
        })
    }

    /// WebSockets that last for some messages each.
    pub fn by_websockets(self) -> SteadyClient {
        SteadyClient::asks(&format!("{self:?} by WebSockets"), move || {
            let mut socket = self.websocket()?;
            (0..MESSAGES).try_for_each(|_| socket.echoes().map(|()| let_pass(PAUSE)))
        })
    }

    /// HTTP/2 with one connection, until the server says that it ends.
    ///
    /// # Errors
    /// The system has no files left.
    pub fn by_http2(self) -> Result<SteadyClient, Failed> {
        let mut client = Http2::new(self)?;
        Ok(SteadyClient::asks(&format!("{self:?} by HTTP/2"), move || client.call("/health", 0)))
    }

    /// gRPC streams in both directions that last for some messages each.
    ///
    /// # Errors
    /// The system has no files left.
    pub fn by_grpc_streams(self) -> Result<SteadyClient, Failed> {
        let mut client = Http2::new(self)?;
        Ok(SteadyClient::asks(&format!("{self:?} by gRPC"), move || client.call("/Echo/Stream", MESSAGES)))
    }

    /// Opens a WebSocket.
    ///
    /// # Errors
    /// The site doesn't take it.
    pub fn websocket(self) -> Result<WebSocket, Failed> {
        let mut connection = self.connect()?;
        let head = self.ask(&mut connection, "GET /", "Connection: Upgrade\r\nUpgrade: websocket")?;
        expect(head.starts_with("http/1.1 101"), "the protocol changes", &head)?;
        Ok(WebSocket(connection))
    }

    fn connect(self) -> Result<BufReader<TcpStream>, Failed> {
        let connection = TcpStream::connect_timeout(&self.at, PATIENCE).or_fail(self.at)?;
        connection.set_read_timeout(Some(PATIENCE)).or_fail(self.at)?;
        Ok(BufReader::new(connection))
    }

    /// Sends a request and returns the response's head, in lower case.
    fn ask(self, connection: &mut BufReader<TcpStream>, line: &str, headers: &str) -> Result<String, Failed> {
        let request = format!("{line} HTTP/1.1\r\nHost: {}\r\n{headers}\r\n\r\n", self.host);
        connection.get_mut().write_all(request.as_bytes()).or_fail(line)?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            expect(connection.read_line(&mut head).or_fail(line)? > 0, "a response comes", &head)?;
        }
        Ok(head.to_ascii_lowercase())
    }
}

/// A connection to the test program `hello`, which sends back what it gets. A proxy doesn't look at frames, so there are none.
#[derive(Debug)]
pub struct WebSocket(BufReader<TcpStream>);

impl WebSocket {
    /// Sends a message and waits for it.
    ///
    /// # Errors
    /// It doesn't come back.
    pub fn echoes(&mut self) -> Result<(), Failed> {
        let mut echo = [0; 4];
        self.0
            .get_mut()
            .write_all(b"ping")
            .and_then(|()| self.0.read_exact(&mut echo))
            .or_fail("a WebSocket")?;
        expect(echo == *b"ping", "the message comes back", echo)
    }
}

struct Http2 {
    site: Site,
    runtime: Runtime,
    kept: Option<SendRequest<Bytes>>,
}

impl Http2 {
    fn new(site: Site) -> Result<Self, Failed> {
        // The connection has a thread, so that it hears of its end between two requests.
        let runtime =
            Builder::new_multi_thread().worker_threads(1).enable_all().build().or_fail("a runtime")?;
        Ok(Self { site, runtime, kept: None })
    }

    /// Sends a request. With messages it is a gRPC stream, and each of them has to come back.
    fn call(&mut self, path: &str, messages: usize) -> Result<(), Failed> {
        let Self { site, runtime, kept } = self;
        let call = async {
            let request =
                http::Request::post(format!("http://{}{path}", site.host)).body(()).or_fail(path)?;
            let (response, mut sending) = loop {
                let mut connection = match kept.take() {
                    Some(connection) => connection,
                    None => connect(site.at).await?,
                };
                let begun = async {
                    let (response, sending) = connection.send_request(request.clone(), messages == 0)?;
                    Ok::<_, h2::Error>((response.await?, sending))
                };
                match begun.await {
                    // The server has said that it doesn't begin this request, so it belongs on a new connection (RFC 9113 §8.7).
                    Err(error) if error.is_go_away() && error.reason() == Some(h2::Reason::NO_ERROR) => {}
                    begun => {
                        *kept = Some(connection);
                        break begun.or_fail("a response")?;
                    }
                }
            };
            let (head, mut body) = response.into_parts();
            expect(head.status == 200, "the site answers", &head)?;
            for _ in 0..messages {
                sending.send_data(Bytes::from_static(&[0; 5]), false).or_fail("a message")?;
                let echo = body.data().await.or_fail("an echo")?.or_fail("an echo")?;
                body.flow_control().release_capacity(echo.len()).or_fail("an echo")?;
                let_pass(PAUSE);
            }
            if messages > 0 {
                sending.send_data(Bytes::new(), true).or_fail("the last message")?;
            }
            while let Some(part) = body.data().await {
                body.flow_control().release_capacity(part.or_fail("a body")?.len()).or_fail("a body")?;
            }
            let trailers = body.trailers().await.or_fail("trailers")?.unwrap_or_default();
            expect(
                messages == 0 || trailers.get("grpc-status").is_some_and(|it| it == "0"),
                "it ends well",
                trailers,
            )
        };
        runtime.block_on(async { tokio::time::timeout(PATIENCE, call).await.or_fail(path)? })
    }
}

/// Doesn't wait for `ready`: a server that is stopping may answer with GOAWAY at once, which the first request handles.
async fn connect(at: SocketAddr) -> Result<SendRequest<Bytes>, Failed> {
    let stream = tokio::net::TcpStream::connect(at).await.or_fail(at)?;
    stream.set_nodelay(true).or_fail(at)?;
    let (requests, connection) = h2::client::handshake(stream).await.or_fail(at)?;
    tokio::spawn(connection);
    Ok(requests)
}
