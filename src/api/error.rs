//! Defines the form of every refusal (docs/reference/guarantees.md P10): the error, its reason and the fix.

use std::time::Duration;

use http::StatusCode;
use mill_config::Diagnostic;
use mill_model::Advice;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The body of every answer that isn't a success.
#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize, JsonSchema)]
#[error("{message}")]
pub struct ApiError {
    /// Error code for programs.
    pub code: Code,
    /// Description of the refused request, in a sentence.
    pub message: String,
    /// Reason for the error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Advice for fixing the problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// Seconds until the same request may be sent again; also the answer's `Retry-After`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_s: Option<u64>,
    /// All errors in the config file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub complaints: Vec<Diagnostic>,
}

impl ApiError {
    /// A refusal without reason and hint yet.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            reason: None,
            hint: None,
            retry_after_s: None,
            complaints: vec![],
        }
    }

    #[must_use]
    pub fn because(self, reason: impl Into<String>) -> Self {
        Self { reason: Some(reason.into()), ..self }
    }

    /// Says what to do.
    #[must_use]
    pub fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// Says when to ask again.
    #[must_use]
    pub fn retry_after(self, wait: Duration) -> Self {
        // Rounded up: a client that retries at the beginning of the second would be too early.
        Self { retry_after_s: Some(wait.as_secs().saturating_add(1)), ..self }
    }

    /// Says what is wrong with the config file.
    #[must_use]
    pub fn complaints(self, complaints: Vec<Diagnostic>) -> Self {
        Self { complaints, ..self }
    }
}

/// Reason for a refused call, for programs. Each code has one HTTP status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Code {
    /// The request makes no sense.
    BadRequest,
    /// The path is there and doesn't take this method; the answer's `Allow` says which it takes.
    BadMethod,
    /// The config file is wrong; `complaints` says where.
    BadConfig,
    /// A registry doesn't have, or doesn't give, an image that the config file names; `complaints` says which.
    NoImage,
    /// The token is missing or unknown.
    Unauthorized,
    /// The token may not do this.
    Forbidden,
    /// There is no such thing.
    NotFound,
    /// A name means several things; the reason lists them.
    Ambiguous,
    /// It can't be done as things stand: another deploy's outcome, a state that forbids it.
    Conflict,
    /// Another deploy has begun since the request was planned.
    Outdated,
    /// A path that has data would get other data, and the request forbids that.
    DataAtRisk,
    /// The request is larger than [`mill_model::limits::API_REQUEST_BYTES_MAX`].
    TooLarge,
    /// As things stand no node can hold it.
    Unplaceable,
    /// Valid, but served by a later version of Mill only.
    NotYet,
    /// The queue for this is full, or it was asked too often. Later it may work.
    Overloaded,
    /// The daemon belongs to no cluster yet, has no leader, or is stopping. Later it may work.
    Unavailable,
    /// It took too long; whether it was done isn't known.
    Deadline,
    /// A part of the daemon crashed over it. It was started again.
    Crashed,
    /// A code of a later version.
    #[serde(other)]
    Unknown,
}

impl Code {
    /// All that a server sends.
    pub const ALL: [Self; 18] = [
        Self::BadRequest,
        Self::BadMethod,
        Self::BadConfig,
        Self::NoImage,
        Self::Unauthorized,
        Self::Forbidden,
        Self::NotFound,
        Self::Ambiguous,
        Self::Conflict,
        Self::Outdated,
        Self::DataAtRisk,
        Self::TooLarge,
        Self::Unplaceable,
        Self::NotYet,
        Self::Overloaded,
        Self::Unavailable,
        Self::Deadline,
        Self::Crashed,
    ];

    /// Returns the meaning of the code, for people who write programs.
    pub const fn meaning(self) -> &'static str {
        match self {
            Self::BadRequest => "the request is invalid",
            Self::BadMethod => {
                "the path doesn't support this method; the `Allow` header lists the supported methods"
            }
            Self::BadConfig => "the config file is invalid; `complaints` lists the errors",
            Self::NoImage => {
                "an image in the config file doesn't exist or can't be fetched; `complaints` names it"
            }
            Self::Unauthorized => "the token is missing, unknown, revoked or expired",
            Self::Forbidden => {
                "the token lacks permission, or the endpoint is available only on the local socket"
            }
            Self::NotFound => "the object doesn't exist",
            Self::Ambiguous => "the name matches several objects; the error lists them",
            Self::Conflict => "the request conflicts with the current state",
            Self::Outdated => "another deploy of the project has begun since the request was planned",
            Self::DataAtRisk => "a mount change would replace the data at a container path",
            Self::TooLarge => "the request is too large",
            Self::Unplaceable => "no node can currently run the workload",
            Self::NotYet => "the request is valid, but needs a later version of Mill",
            Self::Overloaded => "the request queue is full, or a rate limit was exceeded",
            Self::Unavailable => "the daemon isn't in a cluster yet, has no leader, or is stopping",
            Self::Deadline => "the request timed out, and may or may not have taken effect",
            Self::Crashed => "a component of the daemon crashed during the request, and was restarted",
            Self::Unknown => "the error code is from a later version of Mill",
        }
    }

    /// Returns the meaning of the code, and advice for answers that have no hint of their own.
    pub const fn advice(self) -> Advice {
        let todo = match self {
            Self::BadRequest => {
                "see docs/reference/api.md for each endpoint's input, and check that `mill` matches the server's version"
            }
            Self::BadMethod => "see docs/reference/api.md for the methods of each path",
            Self::BadConfig => {
                "fix the reported errors; `mill plan` shows them with locations and hints, and changes nothing"
            }
            Self::NoImage => {
                "check that the image was pushed under that name; `mill registry login HOST` gives the cluster credentials"
            }
            Self::Unauthorized => {
                "run `mill login URL` with a valid token; an admin can create one with `mill token create`"
            }
            Self::Forbidden => "ask an admin for a token with that role: `mill token create --role ROLE`",
            Self::NotFound => "check the spelling; `mill inspect NAME` suggests similar names",
            Self::Ambiguous => "use the full name, or `KIND:NAME` with `mill inspect`",
            Self::Conflict => "wait for the conflicting operation that the error names, or stop it",
            Self::Outdated => "run the command again",
            Self::DataAtRisk => "undo the change to the mount, or confirm it with `--yes`",
            Self::TooLarge => "reduce the request to the limit that the error states",
            Self::Unplaceable => {
                "request less `cpu` or `memory`, or free capacity; `mill nodes` shows the reservations"
            }
            Self::NotYet => "remove the feature from the config, or upgrade to a version that supports it",
            Self::Overloaded => "send fewer requests, and retry after the time in `Retry-After`",
            Self::Unavailable => {
                "run `mill status` and `mill doctor` on the node to find the cause; there is no cluster before `mill init`"
            }
            Self::Deadline => {
                "check whether it was done before you retry; `mill actors` shows which component is busy"
            }
            Self::Crashed => "`journalctl -u mill` on the node shows the crash; please report it",
            Self::Unknown => "use the same version of `mill` as the server",
        };
        Advice::mend(self.meaning(), todo)
    }

    /// The HTTP status that goes with it.
    pub const fn status(self) -> StatusCode {
        match self {
            Self::BadRequest => StatusCode::BAD_REQUEST,
            Self::BadMethod => StatusCode::METHOD_NOT_ALLOWED,
            Self::BadConfig | Self::NoImage | Self::Unplaceable => StatusCode::UNPROCESSABLE_ENTITY,
            Self::Unauthorized => StatusCode::UNAUTHORIZED,
            Self::Forbidden => StatusCode::FORBIDDEN,
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::Ambiguous | Self::Conflict | Self::Outdated | Self::DataAtRisk => StatusCode::CONFLICT,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::NotYet => StatusCode::NOT_IMPLEMENTED,
            Self::Overloaded => StatusCode::TOO_MANY_REQUESTS,
            Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Self::Deadline => StatusCode::GATEWAY_TIMEOUT,
            Self::Crashed | Self::Unknown => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }

    /// Returns true if the same call may succeed a little later.
    pub const fn is_transient(self) -> bool {
        matches!(self, Self::Overloaded | Self::Unavailable | Self::Deadline | Self::Crashed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_reads_back_and_leaves_out_what_it_has_not() {
        let error = ApiError::new(Code::NotFound, "there is no service `wbe`").hint("did you mean `web`?");
        let text = serde_json::to_string(&error).unwrap();
        assert_eq!(
            text,
            r#"{"code":"not_found","message":"there is no service `wbe`","hint":"did you mean `web`?"}"#
        );
        assert_eq!(serde_json::from_str::<ApiError>(&text).unwrap(), error);
        let later = r#"{"code":"too_hot","message":"m","new":1}"#;
        assert_eq!(serde_json::from_str::<ApiError>(later).unwrap().code, Code::Unknown);
    }

    #[test]
    fn every_code_is_an_error_status() {
        for code in Code::ALL {
            assert!(code.status().is_client_error() || code.status().is_server_error(), "{code:?}");
        }
    }
}
