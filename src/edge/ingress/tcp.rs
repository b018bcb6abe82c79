//! Forwards the connections of a published TCP port.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use mill_model::ingress::IngressPort;
use mill_model::route::{NodePort, admits};
use rustix::net::sockopt;

use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use super::attempts::Attempts;
use super::places::Use;
use super::replicas::Lease;
use super::splice;
use super::workers::Worker;

/// Accepts connections until the port is closed.
pub(super) async fn accept(
    worker: Arc<Worker>,
    port: NodePort,
    listener: std::net::TcpListener,
    connections: TaskTracker,
) -> io::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    loop {
        match listener.accept().await {
            Ok((stream, client)) => {
                drop(connections.spawn(forward(Arc::clone(&worker), port, stream, client)));
            }
            // The port was closed.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => return Ok(()),
            Err(error) => {
                warn!(%error, %port, "failed to accept a connection");
                sleep(worker.timings.accept_rest).await;
            }
        }
    }
}

async fn forward(worker: Arc<Worker>, port: NodePort, stream: TcpStream, client: SocketAddr) {
    let Some(found) = worker.site.load().table.ports.get(&port).cloned() else { return };
    let address = client.ip().to_canonical();
    if !admits(&found.published.allow_networks, address) {
        return;
    }
    let Some(_place) = worker.places.client(address).take(Use::Connection, false) else { return };
    relay(&worker, found, stream, client).await;
}

/// Carries a connection that was admitted to a replica.
pub(super) async fn relay(
    worker: &Worker,
    found: Arc<IngressPort>,
    mut stream: TcpStream,
    client: SocketAddr,
) {
    let port = found.published.at;
    let Some((mut replica, _lease)) = connect(worker, Arc::clone(&found), client).await else {
        if worker.failure_log.take().is_some() {
            warn!(service = %found.service, %port, "no replica accepts the connection");
        }
        return;
    };
    if let Err(error) = splice::relay(&mut stream, &mut replica).await {
        debug!(%error, %port, "a connection broke off");
        // Neither side must take what it has got for the whole.
        for side in [&stream, &replica] {
            let _ = sockopt::set_socket_linger(side, Some(std::time::Duration::ZERO));
        }
    }
}

/// Tries one replica after the other, and waits for a while if none accepts.
async fn connect(
    worker: &Worker,
    mut port: Arc<IngressPort>,
    client: SocketAddr,
) -> Option<(TcpStream, Lease)> {
    let begun = Instant::now();
    let mut attempts = Attempts::default();
    loop {
        let replica = match attempts.next(worker, &*port) {
            Some(replica) => replica,
            None => attempts.hold(worker, &mut port, begun, worker.timings.request_hold).await?,
        };
        let mut lease = Lease::new(replica);
        let socket = TcpSocket::new_v4().ok()?;
        worker.show_client(&socket, client, lease.replica.address).ok()?;
        let connecting = socket.connect(lease.replica.address.into());
        if let Ok(Ok(stream)) = timeout(worker.timings.replica_connect_deadline, connecting).await
            && tune(&stream, worker).is_ok()
        {
            // A pool keeps its connections for ever, so a replica that stops doesn't wait for them.
            lease.mark_as_stream();
            return Some((stream, lease));
        }
        lease.replica.avoid(worker.timings.replica_avoided);
        attempts.failed_to_connect(lease.replica.address);
    }
}

fn tune(stream: &TcpStream, worker: &Worker) -> io::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, worker.timings.api_silence)?;
    Ok(sockopt::set_tcp_keepintvl(stream, worker.timings.api_keepalive)?)
}
