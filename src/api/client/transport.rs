//! Opens connections, over the local socket or TLS.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderName, HeaderValue};
use http_body_util::Full;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use mill_model::Timings;
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};

use super::error::{ClientError, Disconnect};
use super::tls::Addresses;
use crate::token::Token;
use crate::trust::{Fingerprint, successor};

/// The way to a cluster.
pub(super) enum Transport {
    /// The root-only socket.
    Socket { path: PathBuf },
    /// TLS, the cluster's CA pinned.
    Tls {
        addresses: Addresses,
        token: Option<Box<Token>>,
        config: Arc<ClientConfig>,
        on_new_ca: Mutex<Option<OnNewCa>>,
    },
    /// Connection from node to node. The header names the original caller.
    Inside { name: String, dial: Dial, caller: (HeaderName, HeaderValue) },
}

/// Connection of any origin.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// Receives the fingerprint of the CA that replaces the one in the token.
pub(super) type OnNewCa = Box<dyn FnOnce(Fingerprint) + Send>;

pub type Dial = Arc<dyn Fn() -> BoxFuture<'static, io::Result<Box<dyn Stream>>> + Send + Sync>;

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Socket { path } => write!(f, "{}", path.display()),
            Self::Tls { addresses, .. } => write!(f, "{}", addresses.current()),
            Self::Inside { name, .. } => f.write_str(name),
        }
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Transport({self})")
    }
}

pub(super) type Sender = SendRequest<Full<Bytes>>;

impl Transport {
    /// Connects, within its deadline.
    pub(super) async fn connect(&self, timings: &Timings) -> Result<Sender, ClientError> {
        let after = timings.api_connect_deadline;
        tokio::time::timeout(after, self.connect_slowly(timings))
            .await
            .map_err(|_| ClientError::Deadline { endpoint: self.to_string(), after })?
    }

    /// Returns the value of the `Host` header.
    pub(super) fn host(&self) -> String {
        match self {
            Self::Socket { .. } | Self::Inside { .. } => "localhost".to_owned(),
            Self::Tls { addresses, .. } => addresses.current().authority(),
        }
    }

    /// Returns true if the next request goes to another node than the one that answered last. That one may have
    /// reported newer state than the next one has.
    pub(super) fn has_moved(&self) -> bool {
        self.addresses().is_some_and(Addresses::has_moved)
    }

    /// The nodes that may be asked, where it isn't one alone.
    pub(super) fn addresses(&self) -> Option<&Addresses> {
        match self {
            Self::Tls { addresses, .. } => Some(addresses),
            Self::Socket { .. } | Self::Inside { .. } => None,
        }
    }

    /// Returns the header that names the original caller, if no token identifies the caller.
    pub(super) fn caller(&self) -> Option<&(HeaderName, HeaderValue)> {
        match self {
            Self::Inside { caller, .. } => Some(caller),
            Self::Socket { .. } | Self::Tls { .. } => None,
        }
    }

    /// Returns the value of the `Authorization` header.
    pub(super) fn authorization(&self) -> Option<String> {
        match self {
            Self::Socket { .. } | Self::Inside { .. } => None,
            Self::Tls { token, .. } => token.as_ref().map(|token| format!("Bearer {token}")),
        }
    }

    async fn connect_slowly(&self, timings: &Timings) -> Result<Sender, ClientError> {
        match self {
            #[cfg(windows)]
            Self::Socket { path } => {
                Err(ClientError::Socket { path: path.clone(), source: io::ErrorKind::Unsupported.into() })
            }
            #[cfg(unix)]
            Self::Socket { path } => {
                let stream = tokio::net::UnixStream::connect(path)
                    .await
                    .map_err(|source| ClientError::Socket { path: path.clone(), source })?;
                self.shake_hands(stream).await
            }
            Self::Inside { dial, .. } => {
                let unreachable = |source| ClientError::Connect { endpoint: self.to_string(), source };
                self.shake_hands(dial().await.map_err(unreachable)?).await
            }
            Self::Tls { addresses, config, token, on_new_ca } => {
                if let Some(sender) = addresses.idle_connection().await {
                    return Ok(sender);
                }
                let stream = addresses.connect(config, timings).await?;
                let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
                if let Some(current) = token.as_ref().and_then(|token| successor(chain, token.ca))
                    && let Some(notify) = on_new_ca.lock().unwrap_or_else(PoisonError::into_inner).take()
                {
                    notify(current);
                }
                self.shake_hands(stream).await
            }
        }
    }

    async fn shake_hands<S>(&self, stream: S) -> Result<Sender, ClientError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(|source| {
            ClientError::Cut { endpoint: self.to_string(), source: Disconnect::Broken(source) }
        })?;
        // Ends by itself when the sender and the answer's body are dropped. Its errors come out of these two.
        tokio::spawn(connection.with_upgrades());
        Ok(sender)
    }
}
