//! Adds, lists, tests and removes the receivers of notifications.

use mill_actors::monitor::{deliver, open_receiver};
use mill_actors::raft::ProposeError;
use mill_api::endpoint::EmptyAnswer;
use mill_api::notify::{self, Receiver, ReceiverRequest, SmtpRequest};
use mill_api::secrets::Value;
use mill_api::{ApiError, Code};
use mill_drivers_system::error_chain;
use mill_drivers_telemetry::notify::{Destination, MailServer};
use mill_fsm::level::{HEARTBEATS, MONITORING};
use mill_fsm::notify::{self as stored, Delivery, NotifyCommand};
use mill_fsm::{Cluster, Rejected};
use mill_model::SecretBox;
use mill_model::limits::PATH_BYTES_MAX;
use mill_model::names::ReceiverName;

use crate::refusal::{not_proposed, rejected_write};
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router
        .serve(notify::LIST, list)
        .serve(notify::ADD, add)
        .serve(notify::REMOVE, remove)
        .serve(notify::TEST, test);
}

async fn list(Call { cluster, .. }: Call) -> Answer<Vec<Receiver>> {
    Ok(cluster.receivers.iter().map(|(name, receiver)| show(name, receiver)).collect())
}

async fn add(Call { server, caller, cluster, .. }: Call, request: ReceiverRequest) -> Answer<Receiver> {
    let needs = if request.is_heartbeat { HEARTBEATS } else { MONITORING };
    if cluster.level < needs {
        return Err(not_proposed(ProposeError::Level { needs, level: cluster.level }));
    }
    let destination = read(&request)?;
    let name = request.name.map_or_else(|| default_name(&server, &cluster, &destination), Ok)?;
    let failed = |why| ApiError::new(Code::Crashed, "the address can't be encrypted").because(why);
    let plain = SecretBox::new(serde_json::to_vec(&destination).map_err(|error| failed(error.to_string()))?);
    let command = || {
        let sealed = server
            .backend
            .drivers()
            .seal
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

async fn remove(Call { server, caller, cluster, .. }: Call, name: ReceiverName) -> Answer<EmptyAnswer> {
    find(&cluster, &name)?;
    let command = NotifyCommand::RemoveReceiver(name.clone()).into();
    server.write(&caller, command, |cluster, _| !cluster.receivers.contains_key(&name)).await?;
    Ok(EmptyAnswer {})
}

async fn test(Call { server, caller, cluster, .. }: Call, name: ReceiverName) -> Answer<Receiver> {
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

fn read(ReceiverRequest { url, is_slack, is_heartbeat, smtp, .. }: &ReceiverRequest) -> Answer<Destination> {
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
    let destination = if *is_heartbeat {
        Destination::heartbeat(&text(url))
    } else {
        Destination::parse(&text(url), *is_slack, smtp)
    };
    let destination = destination.map_err(|error| wrong(error.to_string()))?;
    match serde_json::to_vec(&destination).is_ok_and(|all| all.len() <= PATH_BYTES_MAX) {
        true => Ok(destination),
        false => Err(wrong(format!("address and login have more than {PATH_BYTES_MAX} bytes"))),
    }
}

/// Adding an address twice makes no second receiver.
fn default_name(server: &Server, cluster: &Cluster, destination: &Destination) -> Answer<ReceiverName> {
    let same = cluster
        .receivers
        .iter()
        .find(|(_, it)| open_receiver(server, it).is_ok_and(|known| known == *destination));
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
