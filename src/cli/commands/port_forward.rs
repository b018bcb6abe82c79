//! Implements the `mill port-forward` command.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::str::FromStr;

use clap::Args;
use serde::Serialize;
use tokio::net::TcpListener;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::interactive::exec::began;
use crate::interactive::forwarding::serve;
use crate::source::name_args::ProjectOption;
use crate::ui::Ui;
use crate::ui::signals::interrupted;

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
