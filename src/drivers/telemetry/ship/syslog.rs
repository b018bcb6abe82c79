//! Syslog messages (RFC 5424) by UDP (RFC 5426), TCP (RFC 6587) or TLS (RFC 5425).
//!
//! # Why
//! Syslog confirms nothing, and a write to a connection that the collector has left succeeds once. So each batch has a connection of
//! its own, and counts as taken when the collector has closed that in turn.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use mill_drivers_pki::trust::machine_tls;
use mill_model::NodeName;
use mill_model::limits::{SYSLOG_DATAGRAM_LINE_BYTES_MAX, SYSLOG_LINE_BYTES_MAX};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket, lookup_host};
use tokio_rustls::TlsConnector;

use super::{ServiceOutput, ShipError, Transport, within};
use crate::logs::Stream;

/// The facility `daemon` with the severities `info` and `err`, as Docker has them.
const STDOUT_PRIORITY: u8 = 3 * 8 + 6;
const STDERR_PRIORITY: u8 = 3 * 8 + 3;
const APP_NAME_BYTES_MAX: usize = 48;

/// UDP has no flow control. Linux's default receive buffer holds about 250 short datagrams, or 90 long ones.
const BURST_DATAGRAMS: usize = 20;
/// Limits the rate to 5,000 datagrams per second, at which short lines fill that buffer in 50 ms.
const BURST_PAUSE: Duration = Duration::from_millis(4);

pub(super) async fn send(
    transport: Transport,
    (host, port): (&str, u16),
    node: &NodeName,
    output: &[ServiceOutput],
    deadline: Duration,
) -> Result<(), ShipError> {
    let all = |bytes_max| output.iter().flat_map(move |output| messages(node, output, bytes_max));
    match transport {
        Transport::Udp => {
            let socket = within(deadline, connect_udp(host, port)).await?;
            let messages: Vec<_> = all(SYSLOG_DATAGRAM_LINE_BYTES_MAX).collect();
            // The deadline excludes the pauses. Otherwise a batch of many short lines would be repeated forever.
            for burst in messages.chunks(BURST_DATAGRAMS) {
                for message in burst {
                    within(deadline, socket.send(message.as_bytes())).await?;
                }
                tokio::time::sleep(BURST_PAUSE).await;
            }
            socket.take_error()?.map_or(Ok(()), |error| Err(error.into()))
        }
        Transport::Tcp => {
            let frames = all(SYSLOG_LINE_BYTES_MAX).map(|message| message + "\n").collect();
            within(deadline, async { write(TcpStream::connect((host, port)).await?, frames).await }).await
        }
        Transport::Tls => {
            let frames =
                all(SYSLOG_LINE_BYTES_MAX).map(|message| format!("{} {message}", message.len())).collect();
            let mut tls = machine_tls();
            tls.alpn_protocols.clear();
            let name = host.to_owned().try_into().map_err(io::Error::other)?;
            let send = async {
                let stream = TcpStream::connect((host, port)).await?;
                write(TlsConnector::from(Arc::new(tls)).connect(name, stream).await?, frames).await
            };
            within(deadline, Box::pin(send)).await
        }
    }
}

async fn connect_udp(host: &str, port: u16) -> io::Result<UdpSocket> {
    let address = lookup_host((host, port)).await?.min_by_key(SocketAddr::is_ipv6);
    let address = address.ok_or(io::ErrorKind::NotFound)?;
    let socket = match address {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?,
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await?,
    };
    socket.connect(address).await?;
    Ok(socket)
}

async fn write(mut stream: impl AsyncRead + AsyncWrite + Unpin, frames: String) -> io::Result<()> {
    stream.write_all(frames.as_bytes()).await?;
    stream.shutdown().await?;
    match tokio::io::copy(&mut stream, &mut tokio::io::sink()).await {
        // Few collectors end TLS in order.
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
        _ => Ok(()),
    }
}

/// A message for each line, and several for a long one. None has a character that a collector takes for the end of a message.
pub(super) fn messages(node: &NodeName, output: &ServiceOutput, bytes_max: usize) -> Vec<String> {
    let ServiceOutput { service, chunk } = output;
    let priority = if chunk.stream == Stream::Stdout { STDOUT_PRIORITY } else { STDERR_PRIORITY };
    let mut app = format!("{}.{}", service.project, service.name);
    app.truncate(APP_NAME_BYTES_MAX);
    let head = format!("<{priority}>1 {} {node} {app} {} {} -", chunk.at, chunk.alloc, chunk.stream);
    let mut messages = vec![];
    for line in output.lines().map(|line| line.replace(['\0', '\r'], " ")) {
        let mut rest = line.as_str();
        while !rest.is_empty() {
            let (part, more) = rest.split_at(rest.floor_char_boundary(bytes_max));
            messages.push(format!("{head} {part}"));
            rest = more;
        }
    }
    messages
}
