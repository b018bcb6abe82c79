//! Sends messages to servers on the loopback device.

use std::sync::Arc;

use mill_drivers_system::error_chain;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::destination::Encryption;
use super::*;

async fn send(to: &Destination) -> Result<(), NotifyError> {
    let (summary, text) = ("web\r\nBcc: x@evil.test".to_owned(), "<!channel> & web\n.\nexits".to_owned());
    let message = Message { summary, text, document: json!({ "over": [] }) };
    NetworkNotifier { timings: Arc::default() }.send(to, &message).await
}

fn server(url: &str) -> MailServer {
    MailServer { url: url.to_owned(), from: None, login: Some(("ann".to_owned(), "secret".to_owned())) }
}

/// Answers one request with this status, and returns the request.
async fn webhook(listener: &TcpListener, status: &str) -> String {
    let (mut stream, mut request) = (listener.accept().await.unwrap().0, vec![]);
    while !(request.ends_with(b"}") || request.starts_with(b"GET") && request.ends_with(b"\r\n\r\n")) {
        assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0);
    }
    stream
        .write_all(format!("HTTP/1.1 {status}\r\nlocation: /\r\ncontent-length: 0\r\n\r\n").as_bytes())
        .await
        .unwrap();
    String::from_utf8(request).unwrap()
}

#[tokio::test]
async fn webhook_gets_the_document_and_slack_an_escaped_text() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/hooks/s3cret", listener.local_addr().unwrap());
    for (is_slack, body) in
        [(false, r#"{"over":[]}"#), (true, r#"{"text":"&lt;!channel&gt; &amp; web\n.\nexits"}"#)]
    {
        let to = Destination::parse(&url, is_slack, None).unwrap();
        let (sent, request) = tokio::join!(send(&to), webhook(&listener, "200 OK"));
        assert!(
            sent.is_ok() && request.starts_with("POST /hooks/s3cret ") && request.ends_with(body),
            "{request}"
        );
    }

    let to = Destination::parse(&url, false, None).unwrap();
    let (redirected, _) = tokio::join!(send(&to), webhook(&listener, "302 Found"));
    assert_eq!(redirected.unwrap_err().to_string(), "it answered with the status 302 Found");
    drop(listener);
    let shown = error_chain(&send(&to).await.unwrap_err()) + &to.description();
    assert!(shown.contains("refused") && !shown.contains("s3cret"), "{shown}");
}

#[tokio::test]
async fn discord_gets_its_own_format_and_ntfy_a_template() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let document = json!({ "over": [] });
    let discord = json!({ "content": "<!channel> & web\n.\nexits", "allowed_mentions": { "parse": [] } });
    for (path, wanted, has_template) in [
        ("/api/webhooks/123456789012345678/token", &discord, false),
        ("/api/v10/webhooks/123456789012345678/token?thread_id=1", &discord, false),
        ("/api/webhooks/7/token", &document, false),
        ("/alerts?priority=5", &document, true),
        ("/alerts?tpl=yes&m=mine", &document, false),
    ] {
        let to = Destination::parse(&format!("http://{}{path}", listener.local_addr().unwrap()), false, None)
            .unwrap();
        let (sent, request) = tokio::join!(send(&to), webhook(&listener, "204 No Content"));
        sent.unwrap();
        let (head, body) = request.split_once("\r\n\r\n").unwrap();
        assert_eq!(serde_json::from_str::<Value>(body).unwrap(), *wanted, "{path}");
        assert_eq!(
            head.contains("x-template: yes") && head.contains("x-message: {{.text}}"),
            has_template,
            "{head}"
        );
    }
}

#[tokio::test]
async fn mail_is_sent_with_a_login_and_its_text_stays_text() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let smtp = server(&format!("smtp://{}", listener.local_addr().unwrap()));
    let to = Destination::parse("mailto:ops@example.test,dev@example.test", false, Some(smtp)).unwrap();
    let mail_server = async {
        let (reader, mut writer) = listener.accept().await.unwrap().0.into_split();
        let (mut lines, mut heard, mut is_data) = (BufReader::new(reader).lines(), vec![], false);
        writer.write_all(b"220 ready\r\n").await.unwrap();
        while let Some(line) = lines.next_line().await.unwrap() {
            let answer = match line.split(' ').next().unwrap() {
                "." if std::mem::take(&mut is_data) => "250 taken\r\n",
                _ if is_data => "",
                "EHLO" => "250-hello\r\n250 AUTH PLAIN\r\n",
                "AUTH" => "235 welcome\r\n",
                "DATA" => "354 go on\r\n",
                _ => "250 fine\r\n",
            };
            is_data |= line == "DATA";
            let _ = writer.write_all(answer.as_bytes()).await;
            heard.push(line);
        }
        heard
    };
    let (sent, heard) = tokio::join!(send(&to), mail_server);
    sent.unwrap();
    for line in [
        "AUTH PLAIN AGFubgBzZWNyZXQ=",
        "RCPT TO:<dev@example.test>",
        "Subject: web  Bcc: x@evil.test",
        "..",
        "exits",
    ] {
        assert!(heard.iter().any(|it| it == line), "{line}: {heard:#?}");
    }
}

#[test]
fn mail_to_another_machine_is_encrypted() {
    for (url, port, encryption) in [
        ("smtp://mail.test", 587, Encryption::StartTls),
        ("smtp://10.0.0.1:25", 25, Encryption::StartTls),
        ("smtps://mail.test", 465, Encryption::Implicit),
        ("smtp://[::1]", 25, Encryption::None),
    ] {
        let (_, found_port, found) = server(url).address().unwrap();
        assert_eq!((found_port, found), (port, encryption), "{url}");
    }
}

#[test]
fn wrong_addresses_are_refused() {
    for (url, smtp, error) in [
        ("example.test/hook", None, DestinationError::Url),
        ("file:///etc/passwd", None, DestinationError::Url),
        ("mailto:ops@example.test", None, DestinationError::ServerMismatch),
        ("https://example.test", Some("smtp://mail.test"), DestinationError::ServerMismatch),
        ("mailto:ops", Some("smtp://mail.test"), DestinationError::Mailbox("ops".to_owned())),
        ("mailto:ops@example.test", Some("smtp://ann:secret@mail.test"), DestinationError::Server),
        ("mailto:ops@example.test", Some("mail.test:587"), DestinationError::Server),
    ] {
        assert_eq!(Destination::parse(url, false, smtp.map(server)).err(), Some(error), "{url}");
    }
}

#[test]
fn stored_addresses_of_level_17_are_read() {
    let mail = r#"{"kind":"email","to":"a@b.test","smtp":{"url":"smtp://c.test","from":null,"login":["ann","secret"]}}"#;
    for (stored, url, smtp) in [
        (r#"{"kind":"webhook","url":"https://a.test/x"}"#, "https://a.test/x", None),
        (r#"{"kind":"slack","url":"https://hooks.slack.com/x"}"#, "https://hooks.slack.com/x", None),
        (mail, "mailto:a@b.test", Some(server("smtp://c.test"))),
    ] {
        assert!(
            serde_json::from_str::<Destination>(stored).ok() == Destination::parse(url, false, smtp).ok(),
            "{stored}"
        );
    }
}

#[tokio::test]
async fn heartbeat_is_a_get_with_the_query_of_its_url() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/api/push/s3cret?status=up", listener.local_addr().unwrap());
    let heartbeat = Destination::heartbeat(&url).unwrap();
    let (sent, request) = tokio::join!(send(&heartbeat), webhook(&listener, "200 OK"));
    sent.unwrap();
    assert!(request.starts_with("GET /api/push/s3cret?status=up "), "{request}");
    assert!(!heartbeat.description().contains("s3cret"));
}
