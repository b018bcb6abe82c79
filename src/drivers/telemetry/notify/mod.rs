//! Sends notifications to webhooks, to Slack and by e-mail.

mod destination;
#[cfg(any(test, feature = "fakes"))]
mod fake;
mod network;
#[cfg(test)]
mod tests;
mod webhook;

use std::time::Duration;

use async_trait::async_trait;
pub use destination::{Destination, DestinationError, MailServer};
#[cfg(any(test, feature = "fakes"))]
pub use fake::FakeNotifier;
pub use network::NetworkNotifier;
use serde_json::Value;
use thiserror::Error;

#[derive(Debug, Clone)]
pub struct Message {
    /// The subject of an e-mail.
    pub summary: String,
    pub text: String,
    /// The body for a webhook.
    pub document: Value,
}

/// A failed delivery. No text has the path of a URL, which is a secret.
#[derive(Debug, Error)]
pub enum NotifyError {
    #[error("the request failed")]
    Unreachable(#[source] reqwest::Error),
    #[error("it answered with the status {0}")]
    Refused(reqwest::StatusCode),
    #[error("the mail server rejected the message: {0}")]
    Smtp(lettre::transport::smtp::Error),
    #[error("the e-mail can't be written")]
    Mail(#[from] lettre::error::Error),
    #[error(transparent)]
    Address(#[from] DestinationError),
    #[error("it didn't answer within {} s", .0.as_secs())]
    Deadline(Duration),
}

impl NotifyError {
    /// Returns true if the receiver objects to the size or content of the message, so that the same message would fail again.
    pub fn is_bad_message(&self) -> bool {
        match self {
            Self::Refused(status) => matches!(status.as_u16(), 400 | 413 | 422),
            _ => false,
        }
    }
}

#[async_trait]
pub trait Notifier: Send + Sync + 'static {
    /// Returns when the receiver has accepted the message.
    async fn send(&self, to: &Destination, message: &Message) -> Result<(), NotifyError>;
}
