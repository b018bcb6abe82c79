//! Defines the errors of calls to containerd.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use containerd_client::tonic::{Code, Status};
use mill_model::Digest;
use thiserror::Error;

/// A call to containerd failed. Cheap to clone, since callers of one pull share its end.
#[derive(Debug, Clone, Error)]
pub enum RuntimeError {
    /// No answer in time.
    #[error("containerd failed to {asked}: no response within {}", humane(*after))]
    Deadline { asked: &'static str, after: Duration },
    /// No process listens on the socket, or the connection broke.
    #[error("containerd failed to {asked}: it isn't reachable")]
    Unreachable {
        asked: &'static str,
        /// The transport's word.
        source: Arc<Status>,
    },
    #[error("containerd failed to {asked}: not found")]
    NotFound { asked: &'static str, source: Arc<Status> },
    #[error("containerd failed to {asked}: already exists")]
    AlreadyExists { asked: &'static str, source: Arc<Status> },
    /// Any other answer.
    #[error("containerd failed to {asked}")]
    Refused { asked: &'static str, source: Arc<Status> },
    /// An answer that lacks what the API promises, or that can't be read.
    #[error("containerd failed to {asked}: invalid response")]
    Malformed { asked: &'static str },
    /// Content that should be smaller.
    #[error("{digest} exceeds the limit of {most} bytes for such content")]
    TooLarge { digest: Digest, most: u64 },
}

impl RuntimeError {
    pub(crate) fn told(asked: &'static str, status: Status) -> Self {
        let code = status.code();
        let source = Arc::new(status);
        match code {
            Code::NotFound => Self::NotFound { asked, source },
            Code::AlreadyExists => Self::AlreadyExists { asked, source },
            // The transport's own errors come as Unavailable or, when a connection breaks under a call, as
            // Unknown or Cancelled with a source; containerd itself says Unavailable for a locked reference.
            Code::Unavailable | Code::Unknown | Code::Cancelled if source.source().is_some() => {
                Self::Unreachable { asked, source }
            }
            _ => Self::Refused { asked, source },
        }
    }

    /// Returns true if the requested object doesn't exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::NotFound { .. })
    }

    /// Returns true if containerd itself was unreachable, so that a later retry makes sense.
    pub fn is_unreachable(&self) -> bool {
        matches!(self, Self::Unreachable { .. } | Self::Deadline { .. })
    }

    /// containerd's own words, if it had any.
    pub(crate) fn words(&self) -> &str {
        match self {
            Self::Unreachable { source, .. }
            | Self::NotFound { source, .. }
            | Self::AlreadyExists { source, .. }
            | Self::Refused { source, .. } => source.message(),
            Self::Deadline { .. } | Self::Malformed { .. } | Self::TooLarge { .. } => "",
        }
    }

    /// Returns true if containerd failed with this code.
    pub(crate) fn has_code(&self, code: Code) -> bool {
        match self {
            Self::Refused { source, .. } | Self::Unreachable { source, .. } => source.code() == code,
            _ => false,
        }
    }

    /// A call that answers "there is none" where that is as good as done.
    pub(crate) fn unless_not_found<T>(result: Result<T, Self>) -> Result<Option<T>, Self> {
        match result {
            Ok(found) => Ok(Some(found)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }
}

fn humane(duration: Duration) -> String {
    format!("{} s", duration.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_become_what_callers_ask_for() {
        let told = |code| RuntimeError::told("list tasks", Status::new(code, "no container x"));
        assert!(told(Code::NotFound).is_not_found());
        assert!(matches!(told(Code::AlreadyExists), RuntimeError::AlreadyExists { .. }));
        assert!(!told(Code::Unavailable).is_unreachable(), "containerd's own word for a locked reference");
        assert!(told(Code::Unavailable).has_code(Code::Unavailable));
    }
}
