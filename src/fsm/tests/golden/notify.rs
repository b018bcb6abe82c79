//! Writes the part of a golden log that has notifications.

use mill_model::DeployId;
use mill_model::problem::Problem;

use super::*;
use crate::notify::{Delivery, NotifyCommand, Receiver};
use crate::shipping::Shipping;

/// A receiver hears of two problems and of the end of one, and gets another address. A collector is set. Prometheus gets a token.
pub(super) fn announces_problems(author: &mut Author) {
    let [chat, mail] = ["chat", "mail"].map(|name| name.parse::<mill_model::names::ReceiverName>().unwrap());
    let receiver =
        Receiver { description: "Slack".to_owned(), sealed: [4; 40].into(), ..Receiver::default() };
    let problem = |subject: &str| Problem {
        kind: "deploy_failed".to_owned(),
        subject: subject.to_owned(),
        is_urgent: true,
        what: "it has failed".to_owned(),
        hint: String::new(),
        project: Some("shop".parse().unwrap()),
        service: Some(name(0)),
        deploy: Some(DeployId(4)),
        seen_by: Some("node-1".parse().unwrap()),
    };
    let begun = Delivery { begun: vec![problem("a"), problem("b")], ..Delivery::default() };
    let over = Delivery { begun: vec![], over: vec![problem("a").id()], trouble: Some("503".to_owned()) };
    for command in [
        NotifyCommand::SetReceiver(chat.clone(), receiver.clone()),
        NotifyCommand::SetReceiver(mail.clone(), receiver.clone()),
        NotifyCommand::RecordDelivery(chat.clone(), begun),
        NotifyCommand::SetReceiver(chat.clone(), receiver),
        NotifyCommand::RecordDelivery(chat, over),
        NotifyCommand::RemoveReceiver(mail),
    ] {
        author.writes(4, command.into());
    }
    let announced: Vec<&String> =
        author.cluster.receivers.values().flat_map(|it| it.announced.keys()).collect();
    assert_eq!(announced, ["deploy_failed:b"]);

    let shipping = Shipping {
        description: "OTLP".to_owned(),
        sealed: [4; 40].into(),
        traced_per_million: 100,
        ..Shipping::default()
    };
    [Some(shipping.clone()), None, Some(shipping)]
        .into_iter()
        .for_each(|it| author.writes(4, Command::SetShipping(it)));

    let (name, role, by) = ("prometheus".parse().unwrap(), Role::Metrics, "ann".to_owned());
    let token =
        NewToken { name, role, grant: Default::default(), hash: [17; 32], expires_at: None, uses: None, by };
    author.writes(4, Command::CreateToken(token));
}
