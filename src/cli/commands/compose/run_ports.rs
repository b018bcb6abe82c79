//! Opens the ports of `mill compose run` on this machine.
//!
//! # Why
//! A cluster publishes a port on every node, and only for a service. People publish that of a one-off container to debug it from
//! where they sit, so the command forwards it.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use clap::Args;
use mill_model::ServiceSpec;
use mill_model::ports::Protocol;
use tokio::net::TcpListener;

use super::containers::published;
use crate::error::CliError;
use crate::exit::Exit;

#[derive(Debug, Args)]
#[group(id = "run_ports")]
pub(super) struct PortArgs {
    /// Forward a TCP port of this machine to the container while the command runs
    #[arg(short, long, value_name = "[IP:]PORT:CONTAINER_PORT", value_parser = |text: &str| parse(text).ok_or("expected TCP ports such as 8080:80 or 127.0.0.1:8080:80"))]
    publish: Vec<(SocketAddr, u16)>,

    /// Forward the service's published ports in the same way
    #[arg(short = 'P', long, conflicts_with = "publish")]
    service_ports: bool,
}

impl PortArgs {
    /// Returns each listener with its port in the container.
    pub(super) async fn listen(
        &self,
        service: Option<&ServiceSpec>,
        is_detached: bool,
    ) -> Result<Vec<(TcpListener, u16)>, CliError> {
        let mut wanted = self.publish.clone();
        if self.service_ports {
            for range in service.map(published).unwrap_or_default() {
                if range.at.protocol != Protocol::Tcp {
                    return Err(CliError::usage(format!("`run` can't forward {}", range.at))
                        .hint("name the TCP ports with `-p`"));
                }
                let default = if range.loopback { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
                let address = range.addresses.first().copied().unwrap_or(IpAddr::V4(default));
                wanted.extend(
                    range.ports().map(|(at, port)| (SocketAddr::new(address, at.number.get()), port.get())),
                );
            }
        }
        let is_mapped = service.is_some_and(|it| !it.container.options.network.mode.has_own_namespace());
        if !wanted.is_empty() && (is_detached || is_mapped) {
            return Err(CliError::usage("these ports can't be published")
.because("this command forwards them, so it must stay attached to a container with its own network")
.hint("remove `-d`, or start the service with `mill compose up -d`"));
        }

        let mut listeners = vec![];
        for (address, port) in wanted {
            let failed = |error| {
                CliError::new(Exit::Failed, format!("failed to listen on {address}"))
                    .source(&error)
                    .hint("choose another port with `-p`")
            };
            listeners.push((TcpListener::bind(address).await.map_err(failed)?, port));
        }
        Ok(listeners)
    }
}

fn parse(text: &str) -> Option<(SocketAddr, u16)> {
    let (local, port) = text.trim_end_matches("/tcp").rsplit_once(':')?;
    let address = local
        .parse()
        .ok()
        .or_else(|| Some(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), local.parse().ok()?)))?;
    Some((address, port.parse().ok()?))
}
