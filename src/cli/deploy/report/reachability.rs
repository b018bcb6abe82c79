//! Tries the URLs of a project from this machine. Only a client sees a provider's firewall, or an address behind NAT.
//!
//! It only connects, because a request could have an effect.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::{join_all, select_ok};
use http::Uri;
use mill_local::host::resolve;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// A lost first packet is sent again after one second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);

/// Returns a warning for each host and port that accepts no connection. Addresses that aren't URLs are skipped.
pub(crate) async fn warnings(addresses: impl Iterator<Item = String>) -> Vec<String> {
    let servers: BTreeMap<_, _> = addresses.filter_map(|url| Some((server_of(&url)?, url))).collect();
    let attempts = servers.iter().map(async |((host, port), url)| {
let reason = failure(host, *port).await?;
Some(format!("warning: {url} isn't reachable from here ({reason}). Allow TCP port {port} in the firewalls of the node and of your \
             provider. Behind NAT, run `mill node label NODE public-address=ADDRESS`"))
});
    join_all(attempts).await.into_iter().flatten().collect()
}

fn server_of(url: &str) -> Option<(String, u16)> {
    let url: Uri = url.parse().ok()?;
    let default_port = if url.scheme_str()? == "https" { 443 } else { 80 };
    Some((url.host()?.trim_matches(['[', ']']).to_owned(), url.port_u16().unwrap_or(default_port)))
}

/// A name without a record has its own warning, and a loopback address means the node's.
async fn failure(host: &str, port: u16) -> Option<String> {
    let mut addresses = resolve(host).await;
    addresses.retain(|address| !address.is_loopback());
    if addresses.is_empty() {
        return None;
    }

    let attempts =
        addresses.into_iter().map(|address| Box::pin(TcpStream::connect(SocketAddr::new(address, port))));
    match timeout(CONNECT_TIMEOUT, select_ok(attempts)).await {
        Ok(Ok(_)) => None,
        Ok(Err(error)) => Some(error.kind().to_string()),
        Err(_) => Some("no answer".to_owned()),
    }
}
