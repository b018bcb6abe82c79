//! The real [`Notifier`].

use std::sync::Arc;

use async_trait::async_trait;
use lettre::message::header::ContentType;
use lettre::transport::smtp::client::{Tls, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use lettre::{AsyncSmtpTransport, AsyncTransport as _, Tokio1Executor};
use mill_drivers_pki::trust::machine_tls;
use mill_model::Timings;
use reqwest::header::HeaderMap;
use reqwest::{Client, RequestBuilder};
use serde_json::{Value, json};

use super::destination::{Encryption, mailbox, mailboxes};
use super::{Destination, DestinationError, MailServer, Message, Notifier, NotifyError, webhook};

/// Characters of a subject. Mail programs show fewer.
const SUBJECT_CHARS: usize = 150;

/// Keeps no connection, since messages are rare.
#[derive(Debug, Clone)]
pub struct NetworkNotifier {
    pub timings: Arc<Timings>,
}

#[async_trait]
impl Notifier for NetworkNotifier {
    async fn send(&self, to: &Destination, message: &Message) -> Result<(), NotifyError> {
        let send = async {
            match to {
                Destination::Webhook { url } => {
                    let parsed = url.parse().map_err(|_| DestinationError::Url)?;
                    post(url, webhook::headers(&parsed), &webhook::body(&parsed, message)).await
                }
                Destination::Slack { url } => {
                    post(url, HeaderMap::new(), &json!({ "text": escape_for_slack(&message.text) })).await
                }
                // Healthchecks takes any method, but Uptime Kuma 1 only GET.
                Destination::Heartbeat { url } => request(url, |client| client.get(url)).await,
                Destination::Email { to, smtp } => mail(to, smtp, message).await,
            }
        };
        let deadline = self.timings.notify_deadline;
        tokio::time::timeout(deadline, Box::pin(send)).await.map_err(|_| NotifyError::Deadline(deadline))?
    }
}

/// Slack reads these three as markup, such as `<!channel>` (<https://api.slack.com/reference/surfaces/formatting#escaping>).
fn escape_for_slack(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

async fn post(url: &str, headers: HeaderMap, body: &Value) -> Result<(), NotifyError> {
    request(url, |client| client.post(url).headers(headers).json(body)).await
}

async fn request(url: &str, build: impl FnOnce(Client) -> RequestBuilder) -> Result<(), NotifyError> {
    let client = Client::builder()
        .user_agent(concat!("mill/", env!("CARGO_PKG_VERSION")))
        // A redirected POST becomes a GET, which would succeed without the message.
        .redirect(reqwest::redirect::Policy::none())
        .tls_backend_preconfigured(machine_tls());
    // A proxy would read the secret in the path.
    let client = if url.starts_with("https:") { client } else { client.no_proxy() };
    let unreachable = |error: reqwest::Error| NotifyError::Unreachable(error.without_url());
    let answer = build(client.build().map_err(unreachable)?).send().await.map_err(unreachable)?;
    if answer.status().is_success() { Ok(()) } else { Err(NotifyError::Refused(answer.status())) }
}

async fn mail(to: &str, smtp: &MailServer, message: &Message) -> Result<(), NotifyError> {
    let addressees = mailboxes(to)?;
    let from = smtp.from.as_deref().map(mailbox).transpose()?.or_else(|| addressees.first().cloned());
    let from = from.ok_or_else(|| DestinationError::Mailbox(to.to_owned()))?;
    let domain = ClientId::Domain(from.email.domain().to_owned());
    let subject = mill_model::text::cut(message.summary.replace(char::is_control, " "), SUBJECT_CHARS);
    let head = lettre::Message::builder()
        .from(from)
        .subject(subject)
        .message_id(None)
        .header(ContentType::TEXT_PLAIN);
    let mail = addressees.into_iter().fold(head, |head, to| head.to(to)).body(message.text.clone())?;

    let (host, port, encryption) = smtp.address()?;
    let parameters = || TlsParameters::new(host.clone()).map_err(NotifyError::Smtp);
    let tls = match encryption {
        Encryption::Implicit => Tls::Wrapper(parameters()?),
        Encryption::StartTls => Tls::Required(parameters()?),
        Encryption::None => Tls::None,
    };
    let server =
        AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(&host).port(port).tls(tls).hello_name(domain);
    let server = smtp.login.iter().fold(server, |server, login| server.credentials(login.clone().into()));
    server.build::<Tokio1Executor>().send(mail).await.map(drop).map_err(NotifyError::Smtp)
}
