//! Reads and checks the address of a receiver.

use std::net::IpAddr;

use lettre::message::Mailbox;
use reqwest::Url;
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The address of a receiver. The state has it as encrypted JSON, so the names of its fields are a stored format.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Destination {
    Webhook {
        url: String,
    },
    Slack {
        url: String,
    },
    /// Gets a request at intervals in place of messages, and raises its own alarm when those stop.
    Heartbeat {
        url: String,
    },
    Email {
        to: String,
        smtp: MailServer,
    },
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MailServer {
    /// `smtp://HOST[:PORT]` or `smtps://HOST[:PORT]`.
    pub url: String,
    /// `None`: the first of the addressees.
    pub from: Option<String>,
    /// User and password.
    pub login: Option<(String, String)>,
}

#[derive(Debug, PartialEq, Eq, Error)]
pub enum DestinationError {
    #[error("an address begins with `https://`, `http://` or `mailto:`")]
    Url,
    #[error("the address of a heartbeat begins with `https://` or `http://`")]
    Heartbeat,
    #[error("invalid e-mail address `{0}`")]
    Mailbox(String),
    #[error("`mailto:` needs a mail server (`--smtp`), and other addresses take none")]
    ServerMismatch,
    #[error("a mail server is `smtp://HOST[:PORT]` or `smtps://HOST[:PORT]`, without a user")]
    Server,
}

/// The way in which a connection to a mail server is encrypted (RFC 8314 §3.3).
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Encryption {
    Implicit,
    StartTls,
    /// A mail server on the node itself rarely has a certificate for `localhost`.
    None,
}

impl Destination {
    pub fn parse(url: &str, is_slack: bool, smtp: Option<MailServer>) -> Result<Self, DestinationError> {
        let parsed = Url::parse(url.trim()).map_err(|_| DestinationError::Url)?;
        match (parsed.scheme(), smtp) {
            ("mailto", Some(smtp)) => {
                let to = parsed.path().to_owned();
                mailboxes(&to)?;
                smtp.from.as_deref().map(mailbox).transpose()?;
                smtp.address()?;
                Ok(Self::Email { to, smtp })
            }
            ("https" | "http", None) if is_slack || parsed.host_str() == Some("hooks.slack.com") => {
                Ok(Self::Slack { url: parsed.into() })
            }
            ("https" | "http", None) => Ok(Self::Webhook { url: parsed.into() }),
            ("mailto" | "https" | "http", _) => Err(DestinationError::ServerMismatch),
            _ => Err(DestinationError::Url),
        }
    }

    pub fn heartbeat(url: &str) -> Result<Self, DestinationError> {
        let parsed = Url::parse(url.trim()).ok().filter(|url| matches!(url.scheme(), "https" | "http"));
        Ok(Self::Heartbeat { url: parsed.ok_or(DestinationError::Heartbeat)?.into() })
    }

    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Webhook { .. } => "webhook",
            Self::Slack { .. } => "slack",
            Self::Heartbeat { .. } => "heartbeat",
            Self::Email { .. } => "email",
        }
    }

    /// Describes it without path, query and password.
    pub fn description(&self) -> String {
        let origin = |url| Url::parse(url).map(|url| url.origin().ascii_serialization()).unwrap_or_default();
        match self {
            Self::Webhook { url } => format!("webhook at {}", origin(url)),
            Self::Slack { url } => format!("Slack at {}", origin(url)),
            Self::Heartbeat { url } => format!("heartbeat at {}", origin(url)),
            Self::Email { to, smtp } => format!("e-mail to {to} by {}", smtp.url),
        }
    }
}

impl MailServer {
    pub(super) fn address(&self) -> Result<(String, u16, Encryption), DestinationError> {
        let url =
            Url::parse(&self.url).ok().filter(|url| url.username().is_empty() && url.password().is_none());
        let url = url.ok_or(DestinationError::Server)?;
        let host = url.host_str().ok_or(DestinationError::Server)?.trim_matches(['[', ']']).to_owned();
        let is_local = host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback());
        let (port, encryption) = match url.scheme() {
            "smtps" => (465, Encryption::Implicit),
            "smtp" if is_local => (25, Encryption::None),
            "smtp" => (587, Encryption::StartTls),
            _ => return Err(DestinationError::Server),
        };
        Ok((host, url.port().unwrap_or(port), encryption))
    }
}

pub(super) fn mailboxes(list: &str) -> Result<Vec<Mailbox>, DestinationError> {
    list.split(',').map(mailbox).collect()
}

pub(super) fn mailbox(text: &str) -> Result<Mailbox, DestinationError> {
    text.trim().parse().map_err(|_| DestinationError::Mailbox(text.to_owned()))
}
