//! Implements the `mill port-forward` command.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::str::FromStr;

use bytes::{Buf as _, BytesMut};
use clap::Args;
use futures::StreamExt as _;
use futures::future::select_all;
use futures::stream::FuturesUnordered;
use mill_api::Api;
use mill_api::client::ExecEvent;
use mill_api::exec::{ExecAsk, ExecTold};
use mill_model::limits::{EXEC_CHUNK_BYTES, EXEC_SESSIONS_MAX, EXEC_WINDOW_BYTES};
use serde::Serialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::connection::ConnectionArgs;
use super::error::CliError;
use super::exec::{began, failed};
use super::exit::Exit;
use super::follow::interrupted;
use super::invocation::Invocation;
use super::names::ProjectOption;
use super::ui::Ui;

/// Forward local ports to a service
///
/// Connections are tunnelled through the API, so the port doesn't have to be published. Each new connection goes to a
/// healthy replica, even after a deploy. Press Ctrl-C to stop.
#[derive(Debug, Args)]
pub(crate) struct PortForwardArgs {
    /// A service (`db`, `shop/db`), or an alloc (`db-7k2f`)
    name: String,

    /// Ports to forward: `5432`, `15432:5432` for a different local port, or `:5432` for any free local port
    #[arg(required = true, value_name = "[LOCAL:]PORT")]
    ports: Vec<PortPair>,

    /// Local address to listen on. Anyone who can connect to it can access the service
    #[arg(long, value_name = "IP", default_value_t = Ipv4Addr::LOCALHOST.into())]
    address: IpAddr,

    #[command(flatten)]
    project: ProjectOption,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PortPair {
    /// With 0 the kernel chooses a free one.
    local: u16,
    remote: u16,
}

impl FromStr for PortPair {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| text.parse().map_err(|_| format!("`{text}` isn't a port from 1 to 65535"));
        let (local, remote) = text.split_once(':').unwrap_or((text, text));
        Ok(Self { remote: number(remote)?, local: if local.is_empty() { 0 } else { number(local)? } })
    }
}

#[derive(Debug, Serialize)]
struct Forwarding<'a> {
    listen: SocketAddr,
    name: &'a str,
    port: u16,
}

pub(crate) async fn run(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &PortForwardArgs,
) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let name = args.project.qualify(api, invocation, &args.name).await?;
    let mut listeners = vec![];
    for pair in &args.ports {
        listeners.push((listen(args.address, *pair).await?, pair.remote));
        // A wrong name or port shows now, and not in another program's window.
        began(&mut api.forward(&name, pair.remote).await?).await?;
    }
    for (listener, port) in &listeners {
        let line = Forwarding { listen: listener.local_addr()?, name: &name, port: *port };
        ui.line(&line, |line, _| format!("forwarding {} to port {port} of {name}", line.listen))?;
    }
    let report = |error: CliError| ui.say(&format!("a connection failed: {}", error.in_a_line()));
    tokio::select! {
        Err(error) = serve(api, &name, &listeners, report) => Err(error),
        () = interrupted() => Ok(()),
    }
}

/// Forwards the connections of at least one listener, each to its port.
pub(crate) async fn serve(
    api: &Api,
    name: &str,
    listeners: &[(TcpListener, u16)],
    mut report: impl FnMut(CliError) -> Result<(), CliError>,
) -> Result<Infallible, CliError> {
    let mut connections = FuturesUnordered::new();
    loop {
        let accepts =
            listeners.iter().map(|(listener, port)| Box::pin(async { (listener.accept().await, *port) }));
        tokio::select! {
            // Further connections wait in the kernel's queue.
            ((accepted, port), ..) = select_all(accepts), if connections.len() < EXEC_SESSIONS_MAX => {
                connections.push(carry(api, name, port, accepted?.0));
            }
            Some(ended) = connections.next() => ended.or_else(&mut report)?,
        }
    }
}

async fn listen(address: IpAddr, PortPair { local, remote }: PortPair) -> Result<TcpListener, CliError> {
    let address = SocketAddr::new(address, local);
    TcpListener::bind(address).await.map_err(|error| {
        let hint = match error.kind() {
            io::ErrorKind::AddrNotAvailable => "`--address` takes an address of this machine".to_owned(),
            _ => format!("`:{remote}` takes any free port, and `LOCAL:{remote}` one that you choose"),
        };
        CliError::new(Exit::Failed, format!("failed to listen on {address}")).source(&error).hint(hint)
    })
}

/// Carries one connection, until the service or the local program ends it.
async fn carry(api: &Api, name: &str, port: u16, mut local: TcpStream) -> Result<(), CliError> {
    let mut remote = api.forward(name, port).await?;
    began(&mut remote).await?;
    local.set_nodelay(true)?;
    let (mut reader, mut writer) = local.split();
    let (mut chunk, mut unwritten) = (vec![0; EXEC_CHUNK_BYTES], BytesMut::new());
    // Bytes that the server hasn't confirmed, and bytes that it is yet to be told of.
    let (mut on_way, mut written) = (0, 0);
    let (mut is_reading, mut is_over) = (true, false);
    while !is_over || !unwritten.is_empty() {
        let has_room = on_way + EXEC_CHUNK_BYTES <= EXEC_WINDOW_BYTES;
        tokio::select! {
            heard = remote.next(), if !is_over => match heard? {
                ExecEvent::Output(bytes) => unwritten.extend_from_slice(&bytes),
                ExecEvent::Told(ExecTold::Read { bytes }) => on_way = on_way.saturating_sub(bytes),
                ExecEvent::Told(ExecTold::Ended { .. }) => is_over = true,
                ExecEvent::Told(ExecTold::Failed { error, .. }) => return Err(failed(error, None)),
                ExecEvent::Told(ExecTold::Began { .. }) | ExecEvent::Errors(_) => {}
            },
            read = reader.read(&mut chunk), if is_reading && has_room && !is_over => match read {
                Ok(0) => {
                    is_reading = false;
                    remote.ask(&ExecAsk::CloseInput).await?;
                }
                Ok(count) => {
                    on_way += count;
                    remote.input(chunk.get(..count).unwrap_or_default()).await;
                }
                Err(_) => break,
            },
            wrote = writer.write(&unwritten), if !unwritten.is_empty() => {
                let Ok(count) = wrote else { break };
                unwritten.advance(count);
                written += count;
                if written >= EXEC_WINDOW_BYTES / 4 {
                    remote.ask(&ExecAsk::Read { bytes: std::mem::take(&mut written) }).await?;
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_is_the_same_here_unless_another_or_any_is_asked_for() {
        let read = |text: &str| text.parse().ok().map(|pair: PortPair| (pair.local, pair.remote));
        assert_eq!(["80", "8080:80", ":80"].map(read), [Some((80, 80)), Some((8080, 80)), Some((0, 80))]);
        assert_eq!(["", "http", "80:", "1:2:3", "70000"].map(read), [None; 5]);
    }
}
