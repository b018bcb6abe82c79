//! Sends one message to one receiver.

use mill_control::notify::News;
use mill_drivers_system::error_chain;
use mill_drivers_telemetry::notify::{Destination, Message, NotifyError};
use mill_fsm::notify as stored;
use mill_model::limits::PROBLEM_CHARS_MAX;
use mill_model::text::cut;
use serde_json::json;

use crate::monitor::observer::Observer;
use crate::recorder::outcome;

/// Text of a message. Discord accepts 2,000 characters, and ntfy 4,096 bytes.
const TEXT_BYTES_MAX: usize = 2000;

/// Text of the message that follows a refused one. It leaves room for escaping.
const SHORT_TEXT_BYTES_MAX: usize = 1000;

/// A message that didn't arrive.
pub struct DeliveryFailure {
    pub reason: String,
    /// True if another attempt with the same news would fail too.
    pub(crate) is_final: bool,
}

/// Sends news to a receiver, or a test message if there are none. A refused message is sent again in a short form.
pub async fn deliver(
    observer: &Observer,
    receiver: &stored::Receiver,
    news: Option<&News>,
) -> Result<(), DeliveryFailure> {
    let failure = |reason: String, is_final| DeliveryFailure {
        reason: cut(format!("from {}: {reason}", observer.node_name()), PROBLEM_CHARS_MAX),
        is_final,
    };
    let send = async {
        let destination = open_receiver(observer, receiver).map_err(|reason| failure(reason, false))?;
        let notifier = &*observer.backend.drivers().notifier;
        let mut result = notifier.send(&destination, &message(observer, news, TEXT_BYTES_MAX)).await;
        if let Some(news) = news
            && result.as_ref().is_err_and(NotifyError::is_bad_message)
        {
            result = notifier.send(&destination, &short_message(observer, news)).await;
        }
        result.map_err(|error| failure(error_chain(&error), error.is_bad_message()))
    };
    let result = send.await;
    metrics::counter!("mill_notifications_total", "outcome" => outcome(result.is_ok())).increment(1);
    result
}

fn message(observer: &Observer, news: Option<&News>, text_bytes_max: usize) -> Message {
    let node = observer.node_name();
    let footer = format!("\nSent by Mill on {node}.\n");
    let summary = news.map_or_else(|| "a test".to_owned(), News::summary);
    let text = match news {
        Some(news) => news.text(text_bytes_max.saturating_sub(footer.len())) + &footer,
        None => format!("This is a test. Problems of the cluster will come the same way.\n{footer}"),
    };
    let News { begun, over } = news.cloned().unwrap_or_default();
    let cluster = observer.cluster().id.clone();
    let document = json!({ "cluster": cluster, "node": node, "at": observer.now(), "text": text, "begun": begun, "over": over });
    Message { summary: format!("[mill] {summary}"), text, document }
}

/// Leaves out the lists of problems, which take most of the room.
fn short_message(observer: &Observer, news: &News) -> Message {
    let mut message = message(observer, Some(news), SHORT_TEXT_BYTES_MAX);
    message.document["begun"] = json!([]);
    message.document["over"] = json!([]);
    message.document["omitted"] = json!(news.begun.len() + news.over.len());
    message
}

/// Decrypts a receiver's address. The error is the reason for which that fails.
pub fn open_receiver(observer: &Observer, receiver: &stored::Receiver) -> Result<Destination, String> {
    let plain = observer.backend.drivers().seal.open(stored::Receiver::LABEL, &receiver.sealed);
    let plain = plain.map_err(|error| format!("its address can't be decrypted: {}", error_chain(&error)))?;
    serde_json::from_slice(plain.expose()).map_err(|_| "its address can't be read".to_owned())
}
