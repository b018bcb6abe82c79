//! Encodes and decodes the receivers of notifications.

use std::sync::Arc;

use mill_model::DeployId;
use mill_model::names::ReceiverName;
use mill_model::problem::Problem;
use mill_protos::v1 as pb;
use pb::notify_command::Command as Kind;

use super::Wire;
use super::read::{Malformed, each, required, text};
use crate::notify::{Delivery, NotifyCommand, Receiver};

impl Wire for NotifyCommand {
    type Message = pb::NotifyCommand;

    fn wire(&self) -> pb::NotifyCommand {
        let command = match self {
            Self::SetReceiver(name, receiver) => Kind::SetReceiver(to_message((name, receiver))),
            Self::RemoveReceiver(name) => Kind::RemoveReceiver(name.to_string()),
            Self::RecordDelivery(name, delivery) => Kind::RecordDelivery(pb::RecordDelivery {
                receiver: name.to_string(),
                begun: delivery.begun.iter().map(Wire::wire).collect(),
                over: delivery.over.clone(),
                trouble: delivery.trouble.clone(),
            }),
        };
        pb::NotifyCommand { command: Some(command) }
    }
}

pub(super) fn command(message: pb::NotifyCommand) -> Result<NotifyCommand, Malformed> {
    Ok(match required(message.command, "command")? {
        Kind::SetReceiver(message) => {
            let (name, receiver) = receiver(message)?;
            NotifyCommand::SetReceiver(name, receiver)
        }
        Kind::RemoveReceiver(name) => NotifyCommand::RemoveReceiver(text(&name, "receiver")?),
        Kind::RecordDelivery(pb::RecordDelivery { receiver, begun, over, trouble }) => {
            let delivery = Delivery { begun: each(begun, problem)?, over, trouble };
            NotifyCommand::RecordDelivery(text(&receiver, "receiver")?, delivery)
        }
    })
}

pub(super) fn to_message((name, receiver): (&ReceiverName, &Receiver)) -> pb::Receiver {
    pb::Receiver {
        name: name.to_string(),
        description: receiver.description.clone(),
        sealed: receiver.sealed.to_vec(),
        has_old_key: receiver.has_old_key,
        announced: receiver.announced.values().map(Wire::wire).collect(),
        trouble: receiver.trouble.clone(),
    }
}

pub(super) fn receiver(message: pb::Receiver) -> Result<(ReceiverName, Receiver), Malformed> {
    let pb::Receiver { name, description, sealed, has_old_key, announced, trouble } = message;
    let announced = Arc::new(each(announced, problem)?.into_iter().map(|it| (it.id(), it)).collect());
    Ok((
        text(&name, "receiver")?,
        Receiver { description, sealed: sealed.into(), has_old_key, announced, trouble },
    ))
}

impl Wire for Problem {
    type Message = pb::AnnouncedProblem;

    fn wire(&self) -> pb::AnnouncedProblem {
        pb::AnnouncedProblem {
            kind: self.kind.clone(),
            subject: self.subject.clone(),
            is_urgent: self.is_urgent,
            what: self.what.clone(),
            project: self.project.as_ref().map(ToString::to_string),
            service: self.service.as_ref().map(ToString::to_string),
            deploy: self.deploy.map(|deploy| deploy.0),
            seen_by: self.seen_by.as_ref().map(ToString::to_string),
        }
    }
}

fn problem(message: pb::AnnouncedProblem) -> Result<Problem, Malformed> {
    Ok(Problem {
        kind: message.kind,
        subject: message.subject,
        is_urgent: message.is_urgent,
        what: message.what,
        hint: String::new(),
        project: message.project.map(|name| text(&name, "project name")).transpose()?,
        service: message.service.map(|name| text(&name, "service name")).transpose()?,
        deploy: message.deploy.map(DeployId),
        seen_by: message.seen_by.map(|name| text(&name, "node name")).transpose()?,
    })
}
