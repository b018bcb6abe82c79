//! Defines the errors of calls to a cluster.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use thiserror::Error;

use super::DEFAULT_PORT;
use crate::error::{ApiError, Code};
use crate::sse::TooLong;

/// Error of a call that has no usable answer.
#[derive(Debug, Error)]
pub enum ClientError {
    /// No daemon answers at the local socket.
    #[error("the daemon of this machine can't be reached at {}", path.display())]
    Socket { path: PathBuf, source: io::Error },
    /// No server answers at the address.
    #[error("{endpoint} can't be reached")]
    Connect { endpoint: String, source: io::Error },
    /// The server can't prove that it belongs to the cluster.
    #[error("{endpoint} isn't the cluster that the token is for")]
    Untrusted {
        endpoint: String,
        /// Error from the TLS library.
        source: io::Error,
    },
    /// By this machine's clock the certificate isn't valid: it is the clock that is wrong, mostly.
    #[error("{endpoint} has a certificate that isn't valid at this machine's time")]
    Clock {
        endpoint: String,
        /// Error from the TLS library.
        source: io::Error,
    },
    /// The server doesn't speak TLS.
    #[error("{endpoint} isn't Mill's API: what answers there doesn't speak TLS")]
    NotTls {
        endpoint: String,
        /// Error from the TLS library.
        source: io::Error,
    },
    /// No answer in time.
    #[error("{endpoint} gave no answer within {after:?}")]
    Deadline { endpoint: String, after: Duration },
    /// The connection ended before the answer did.
    #[error("the connection to {endpoint} was cut before the answer was complete")]
    Cut { endpoint: String, source: Disconnect },
    /// The answer isn't what Mill's API says.
    #[error("{endpoint} answered with something that isn't Mill's API")]
    Garbled {
        endpoint: String,
        /// Error of decoding the answer.
        source: serde_json::Error,
    },
    /// An error without a body that says why: something else answers there, or something between.
    #[error("{endpoint} answered with status {status} and no explanation")]
    Unexplained {
        endpoint: String,
        /// The HTTP status.
        status: u16,
    },
    /// The answer is longer than any that makes sense.
    #[error("{endpoint} answered with more than {max} bytes")]
    TooLarge { endpoint: String, max: usize },
    /// A stream's event is longer than any that makes sense.
    #[error("{endpoint} sent an event that is too large")]
    Endless { endpoint: String, source: TooLong },
    /// The request can't be written down.
    #[error("the request can't be sent")]
    Request { source: serde_json::Error },
    /// The cluster refused, and says why.
    #[error(transparent)]
    Refused(Box<ApiError>),
}

/// Cause of a lost connection.
#[derive(Debug, Error)]
pub enum Disconnect {
    #[error("the connection broke")]
    Broken(#[source] hyper::Error),
    /// It broke after it had become a WebSocket.
    #[error("the connection broke")]
    Socket(#[source] Box<tokio_tungstenite::tungstenite::Error>),
    /// It ended in good order, but too early.
    #[error("the stream ended unexpectedly")]
    Early,
    /// It was lost again and again before anything came.
    #[error("each new connection was lost as well")]
    Unsteady,
    /// Nothing was heard any more.
    #[error("no data received for {0:?}")]
    Silent(Duration),
}

impl ClientError {
    /// Returns true if no node could be reached or none answered: the cluster itself may be healthy.
    pub fn is_unreachable(&self) -> bool {
        match self {
            Self::Socket { .. }
            | Self::Connect { .. }
            | Self::Deadline { .. }
            | Self::Cut { .. }
            | Self::Unexplained { .. } => true,
            Self::Refused(error) => {
                matches!(error.code, Code::Unavailable | Code::Deadline | Code::Overloaded)
            }
            _ => false,
        }
    }

    /// Returns true if a stream should be retried after this error.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Refused(error) => error.code.is_transient(),
            other => other.is_unreachable(),
        }
    }

    /// Returns true if the node that was asked can't answer for the cluster at the moment.
    pub(super) fn is_unavailable(&self) -> bool {
        matches!(self, Self::Refused(error) if error.code == Code::Unavailable)
    }

    /// Returns advice for the user.
    pub fn hint(&self) -> Option<String> {
        let text = match self {
            Self::Socket { source, .. } => match source.kind() {
                io::ErrorKind::PermissionDenied => "only root can use the socket: try again with sudo",
                _ => {
                    "start it with `systemctl start mill`, `mill daemon` or `mill dev`; `mill doctor` checks for other causes"
                }
            },
            Self::Connect { endpoint, .. } if endpoint.starts_with("ssh://") => {
                "check that `ssh` can log in there, that its sshd allows TCP forwarding, and that the daemon runs"
            }
            Self::Connect { .. } => {
                "check that the daemon runs and the port is open; run `mill doctor` on the node"
            }
            Self::Untrusted { .. } => {
                "if a node was removed or the CA rotated since the token was made, its CA may have ended: run `mill token create` on a node, and use the new token. Otherwise this is another cluster, or the connection is intercepted"
            }
            Self::Clock { .. } => {
                "check the clock here and on the node (`date`); `mill cert list` on the node shows when certificates expire"
            }
            Self::NotTls { .. } => {
                return Some(format!(
                    "is that the port of the API? It is {DEFAULT_PORT} unless the node's config says otherwise"
                ));
            }
            Self::Deadline { .. } => {
                "the outcome is unknown: check `mill status`; `mill actors` shows what the node is busy with"
            }
            Self::Cut { .. } => "the outcome is unknown: check `mill status`",
            Self::Garbled { .. } | Self::Endless { .. } | Self::TooLarge { .. } => {
                "another program or another version of Mill may be listening there: compare `mill --version` on both machines"
            }
            Self::Unexplained { .. } => {
                "the response came from a proxy or another program: Mill's errors always include a reason"
            }
            Self::Request { .. } => "this is a bug in Mill: please report it with the command",
            Self::Refused(error) => {
                return error.hint.clone().or_else(|| Some(default_hint(error.code).to_owned()));
            }
        };
        Some(text.to_owned())
    }
}

/// Returns the advice for a refusal that brings none.
const fn default_hint(code: Code) -> &'static str {
    match code {
        Code::Unauthorized => {
            "the token in MILL_TOKEN or the context has expired, or belongs to another cluster"
        }
        Code::Forbidden => "ask an admin of the cluster for a token with this permission",
        Code::NotFound => "`mill services`, `mill allocs --all` and `mill nodes` list the available names",
        Code::Ambiguous => "use PROJECT/SERVICE for a service, the whole id for an alloc",
        Code::Overloaded | Code::Unavailable | Code::Deadline => {
            "try again in a moment; `mill doctor` on the node looks for the cause"
        }
        Code::Crashed => "the failed component was restarted: try again; `mill actors` shows its error",
        Code::NoImage => "check the image's name and tag, and that it was pushed",
        Code::Conflict | Code::Unplaceable => "`mill status` shows the current state",
        Code::Outdated => "run the command again",
        Code::DataAtRisk => "`--yes` confirms the change",
        Code::NotYet => "this requires a later version of Mill",
        Code::BadConfig => "fix the errors above; nothing was changed",
        Code::BadRequest | Code::TooLarge => "`--help` shows the command's usage",
        // What this client asks, a server of its version takes.
        Code::BadMethod | Code::Unknown => {
            "the cluster runs another version of Mill: compare `mill --version` here and there"
        }
    }
}

#[cfg(test)]
mod hints {
    use super::*;

    #[test]
    fn every_refusal_has_a_hint_even_if_the_server_gave_none() {
        for code in Code::ALL.into_iter().chain([Code::Unknown]) {
            let error = ClientError::Refused(Box::new(ApiError::new(code, "no")));
            assert!(error.hint().is_some_and(|hint| !hint.is_empty()), "{code:?}");
        }
        let error = ClientError::Refused(Box::new(ApiError::new(Code::Conflict, "no").hint("wait")));
        assert_eq!(error.hint().as_deref(), Some("wait"));
    }
}
