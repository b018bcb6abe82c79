//! Sends DNS messages to authoritative name servers. A resolver would cache the absence of a new record.

use std::io;
use std::time::Duration;

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RData, RecordType};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::DnsError;

/// Twice the timeout of glibc's resolver, because the server's own name is looked up first.
const ANSWER_DEADLINE: Duration = Duration::from_secs(10);

/// Secondaries that get a NOTIFY follow within seconds.
const PROPAGATION_DEADLINE: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Waits until each server has the record. At the deadline the issuer decides, because it may reach servers that this node can't.
pub(super) async fn wait_for_record(servers: &[String], name: &str, value: &str) -> Result<(), DnsError> {
    let name = Name::from_ascii(name)?;
    let is_wanted =
        |data: &RData| matches!(data, RData::TXT(text) if text.txt_data.concat() == value.as_bytes());
    let deadline = Instant::now() + PROPAGATION_DEADLINE;
    for server in servers.iter().map(|host| format!("{}:53", host.trim_end_matches('.'))) {
        while !exchange(&server, &query(&name, RecordType::TXT))
            .await
            .is_ok_and(|response| response.answers.iter().any(|record| is_wanted(&record.data)))
        {
            if Instant::now() >= deadline {
                warn!(server, %name, "a name server still lacks the record of a challenge");
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    // The issuer may reach other instances of an anycast address.
    sleep(POLL_INTERVAL).await;
    Ok(())
}

pub(super) fn query(name: &Name, kind: RecordType) -> Message {
    let mut message = Message::query();
    message.add_query(Query::query(name.clone(), kind));
    message
}

pub(super) async fn exchange(server: &str, message: &Message) -> Result<Message, DnsError> {
    let request = message.to_vec()?;
    let over_tcp = async {
        let length = u16::try_from(request.len()).map_err(io::Error::other)?;
        let mut stream = TcpStream::connect(server).await?;
        stream.write_all(&[&length.to_be_bytes()[..], &request].concat()).await?;
        let mut response = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut response).await?;
        Message::from_vec(&response).map_err(io::Error::other)
    };
    let response = timeout(ANSWER_DEADLINE, over_tcp).await.unwrap_or_else(|late| Err(late.into()));
    response.map_err(|source| DnsError::Unreachable { server: server.to_owned(), source })
}
