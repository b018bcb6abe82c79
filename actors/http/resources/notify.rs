//! Adds, lists, tests and removes the receivers of notifications.

use mill_api::endpoint::EmptyAnswer;
use mill_api::notify::{self, Receiver, ReceiverRequest, SmtpRequest};
use mill_api::secrets::Value;
use mill_api::{ApiError, Code};
use mill_control::notify::News;
use mill_drivers::error_chain;
use mill_drivers::notify::{Destination, MailServer, Message, Notifier as _, NotifyError};
use mill_drivers::seal::Seal as _;
use mill_fsm::level::MONITORING;
use mill_fsm::notify::{self as stored, Delivery, NotifyCommand};
use mill_fsm::{Cluster, Rejected};
use mill_model::SecretBox;
use mill_model::limits::{PATH_BYTES_MAX, PROBLEM_CHARS_MAX};
use mill_model::names::ReceiverName;
use mill_model::text::cut;
use serde_json::json;

use crate::backend::Backend;
use crate::http::refusal::{not_proposed, rejected_write};
use crate::http::router::{Answer, Call, Router};
use crate::http::server::Server;
use crate::raft::ProposeError;
use crate::recorder::outcome;

/// Text of a message. Discord accepts 2,000 characters, and ntfy 4,096 bytes.
const TEXT_BYTES_MAX: usize = 2000;

/// Text of the message that follows a refused one. It leaves room for escaping.
const SHORT_TEXT_BYTES_MAX: usize = 1000;

/// A message that didn't arrive.
pub(in crate::http) struct DeliveryFailure {
    pub(in crate::http) reason: String,
    /// True if another attempt with the same news would fail too.
    pub(in crate::http) is_final: bool,
}

pub(in crate::http) fn serve<B: Backend>(router: &mut Router<B>) {
    router
        .serve(notify::LIST, list)
        .serve(notify::ADD, add)
        .serve(notify::REMOVE, remove)
        .serve(notify::TEST, test);
}

/// Sends news to a receiver, or a test message if there are none. A refused message is sent again in a short form.
pub(in crate::http) async fn deliver<B: Backend>(
    server: &Server<B>,
    receiver: &stored::Receiver,
    news: Option<&News>,
) -> Result<(), DeliveryFailure> {
    let failure = |reason: String, is_final| DeliveryFailure {
        reason: cut(format!("from {}: {reason}", server.node_name()), PROBLEM_CHARS_MAX),
        is_final,
    };
    let send = async {
        let destination = open(server, receiver).map_err(|reason| failure(reason, false))?;
        let notifier = server.backend.notifier();
        let mut result = notifier.send(&destination, &message(server, news, TEXT_BYTES_MAX)).await;
        if let Some(news) = news
            && result.as_ref().is_err_and(NotifyError::is_bad_message)
        {
            result = notifier.send(&destination, &short_message(server, news)).await;
        }
        result.map_err(|error| failure(error_chain(&error), error.is_bad_message()))
    };
    let result = send.await;
    metrics::counter!("mill_notifications_total", "outcome" => outcome(result.is_ok())).increment(1);
    result
}

fn message<B: Backend>(server: &Server<B>, news: Option<&News>, text_bytes_max: usize) -> Message {
    let node = server.node_name();
    let footer = format!("\nSent by Mill on {node}.\n");
    let summary = news.map_or_else(|| "a test".to_owned(), News::summary);
    let text = match news {
        Some(news) => news.text(text_bytes_max.saturating_sub(footer.len())) + &footer,
        None => format!("This is a test. Problems of the cluster will come the same way.\n{footer}"),
    };
    let News { begun, over } = news.cloned().unwrap_or_default();
    let cluster = server.cluster().id.clone();
    let document = json!({ "cluster": cluster, "node": node, "at": server.now(), "text": text, "begun": begun, "over": over });
    Message { summary: format!("[mill] {summary}"), text, document }
}

/// Leaves out the lists of problems, which take most of the room.
fn short_message<B: Backend>(server: &Server<B>, news: &News) -> Message {
    let mut message = message(server, Some(news), SHORT_TEXT_BYTES_MAX);
    message.document["begun"] = json!([]);
    message.document["over"] = json!([]);
    message.document["omitted"] = json!(news.begun.len() + news.over.len());
    message
}

async fn list<B: Backend>(Call { cluster, .. }: Call<B>) -> Answer<Vec<Receiver>> {
    Ok(cluster.receivers.iter().map(|(name, receiver)| show(name, receiver)).collect())
}

async fn add<B: Backend>(
    Call { server, caller, cluster, .. }: Call<B>,
    request: ReceiverRequest,
) -> Answer<Receiver> {
    if cluster.level < MONITORING {
        return Err(not_proposed(ProposeError::Level { needs: MONITORING, level: cluster.level }));
    }
    let destination = read(&request)?;
    let name = request.name.map_or_else(|| default_name(&server, &cluster, &destination), Ok)?;
    let failed = |why| ApiError::new(Code::Crashed, "the address can't be encrypted").because(why);
    let plain = SecretBox::new(serde_json::to_vec(&destination).map_err(|error| failed(error.to_string()))?);
    let command = || {
        let sealed = server
            .backend
            .seal()
            .seal(stored::Receiver::LABEL, &plain)
            .map_err(|it| failed(error_chain(&it)))?;
        let receiver = stored::Receiver {
            description: destination.description(),
            sealed: sealed.into(),
            ..Default::default()
        };
        Ok(NotifyCommand::SetReceiver(name.clone(), receiver).into())
    };
    server.propose_sealed(&caller.doing(name.as_str()), command).await?;
    let now = server.reaches(|now| now.receivers.get(&name) != cluster.receivers.get(&name)).await;
    Ok(show(&name, find(&now, &name)?))
}

async fn remove<B: Backend>(
    Call { server, caller, cluster, .. }: Call<B>,
    name: ReceiverName,
) -> Answer<EmptyAnswer> {
    find(&cluster, &name)?;
    let command = NotifyCommand::RemoveReceiver(name.clone()).into();
    server.write(&caller, command, |cluster, _| !cluster.receivers.contains_key(&name)).await?;
    Ok(EmptyAnswer {})
}

async fn test<B: Backend>(
    Call { server, caller, cluster, .. }: Call<B>,
    name: ReceiverName,
) -> Answer<Receiver> {
    let receiver = find(&cluster, &name)?;
    let trouble = deliver(&server, receiver, None).await.err().map(|failure| failure.reason);
    if trouble != receiver.trouble {
        let delivery = Delivery { trouble: trouble.clone(), ..Delivery::default() };
        server.propose(&caller, NotifyCommand::RecordDelivery(name.clone(), delivery).into()).await?;
    }
    Ok(Receiver { trouble, ..show(&name, receiver) })
}

fn find<'a>(cluster: &'a Cluster, name: &ReceiverName) -> Answer<&'a stored::Receiver> {
    cluster.receivers.get(name).ok_or_else(|| rejected_write(&Rejected::NoSuchReceiver(name.clone())))
}

fn show(name: &ReceiverName, receiver: &stored::Receiver) -> Receiver {
    Receiver {
        name: name.clone(),
        description: receiver.description.clone(),
        open_problems: mill_views::count(receiver.announced.len()),
        trouble: receiver.trouble.clone(),
    }
}

fn open<B: Backend>(server: &Server<B>, receiver: &stored::Receiver) -> Result<Destination, String> {
    let plain = server.backend.seal().open(stored::Receiver::LABEL, &receiver.sealed);
    let plain = plain.map_err(|error| format!("its address can't be decrypted: {}", error_chain(&error)))?;
    serde_json::from_slice(plain.expose()).map_err(|_| "its address can't be read".to_owned())
}

fn read(ReceiverRequest { url, is_slack, smtp, .. }: &ReceiverRequest) -> Answer<Destination> {
    let wrong = |why: String| {
        ApiError::new(Code::BadRequest, "the receiver can't be used")
            .because(why)
            .hint("`mill notify add --help` has examples")
    };
    let text = |value: &Value| String::from_utf8_lossy(value.bytes().expose()).into_owned();
    let smtp = smtp.as_ref().map(|SmtpRequest { server, from, user, password }| MailServer {
        url: server.clone(),
        from: from.clone(),
        login: user.clone().map(|user| (user, password.as_ref().map(text).unwrap_or_default())),
    });
    let destination =
        Destination::parse(&text(url), *is_slack, smtp).map_err(|error| wrong(error.to_string()))?;
    match serde_json::to_vec(&destination).is_ok_and(|all| all.len() <= PATH_BYTES_MAX) {
        true => Ok(destination),
        false => Err(wrong(format!("address and login have more than {PATH_BYTES_MAX} bytes"))),
    }
}

/// Adding an address twice makes no second receiver.
fn default_name<B: Backend>(
    server: &Server<B>,
    cluster: &Cluster,
    destination: &Destination,
) -> Answer<ReceiverName> {
    let same =
        cluster.receivers.iter().find(|(_, it)| open(server, it).is_ok_and(|known| known == *destination));
    let kind = destination.kind();
    let numbered = std::iter::once(kind.to_owned())
        .chain((2..=cluster.receivers.len() + 1).map(|it| format!("{kind}-{it}")));
    let free = || {
        numbered
            .filter_map(|name| name.parse().ok())
            .find(|name| !cluster.receivers.contains_key::<ReceiverName>(name))
    };
    same.map(|(name, _)| name.clone())
        .or_else(free)
        .ok_or_else(|| rejected_write(&Rejected::TooManyReceivers))
}
