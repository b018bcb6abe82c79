//! The socket at which a plane gives its listening sockets away. A client sends one byte that says what it wants, and gets an
//! [`Inheritance`].

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thiserror::Error;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::warn;

use super::{Inheritance, SocketStore, Sockets};
use crate::process::{self, ProcessError};
use crate::systemd::ServiceManager;

/// The client holds the sockets beside the plane. The plane closes the connection when they have changed.
const BORROW: u8 = b'b';

/// The client starts the next plane: by itself, or for the service manager. The plane answers when it has made room. It closes the
/// connection if it was started in the other way.
pub(super) fn replace_request(manager: &ServiceManager) -> u8 {
    if manager.is_there() { b'm' } else { b'r' }
}

/// Reason why a plane isn't replaced.
#[derive(Debug, Error)]
pub enum HandoverError {
    #[error("no data plane is listening for a socket handover at {}", path.display())]
    Absent { path: PathBuf, source: io::Error },
    #[error("the running plane has closed the connection")]
    Refused,
    #[error("the running plane doesn't answer")]
    Silent { source: io::Error },
    #[error("the new plane can't be started")]
    Start { source: io::Error },
    #[error("the new plane has ended, or hangs")]
    NotReady { source: io::Error },
}

/// The path of this socket, by that of the plane's control socket.
pub fn socket_beside(plane_socket: &Path) -> PathBuf {
    plane_socket.with_extension("fds")
}

/// A client that waits for this plane to make room.
#[derive(Debug)]
pub struct Replacement {
    client: UnixStream,
}

impl Replacement {
    /// Gives the sockets to the next plane.
    ///
    /// # Errors
    /// The client has left.
    pub fn complete(self, store: &SocketStore, manager: &ServiceManager) -> io::Result<()> {
        Inheritance { sockets: store.sockets.borrow().clone(), watchdog: manager.watchdog() }
            .send(self.client)
    }
}

/// Opens the socket. The future lends the store's sockets until a client wants to replace this plane. `rest` is the pause after a
/// connection that can't be accepted.
///
/// # Errors
/// The socket can't be opened.
pub fn listen(
    path: &Path,
    store: &SocketStore,
    manager: &ServiceManager,
    rest: Duration,
) -> Result<impl Future<Output = Replacement> + use<>, ProcessError> {
    let (listener, sockets, replace) =
        (process::listen(path)?, store.sockets.subscribe(), replace_request(manager));
    Ok(async move {
        let mut clients = JoinSet::new();
        loop {
            tokio::select! {
                accepted = listener.accept() => match accepted {
                    Ok((client, _)) => drop(clients.spawn(serve(client, sockets.clone(), replace))),
                    Err(error) => {
                        warn!(%error, "failed to accept a connection");
                        tokio::time::sleep(rest).await;
                    }
                },
                Some(served) = clients.join_next() => if let Ok(Some(replacement)) = served {
                    return replacement;
                },
            }
        }
    })
}

async fn serve(
    mut client: UnixStream,
    mut sockets: watch::Receiver<Sockets>,
    replace: u8,
) -> Option<Replacement> {
    let request = client.read_u8().await.ok()?;
    if request != BORROW {
        return (request == replace).then_some(Replacement { client });
    }
    Inheritance { sockets: sockets.borrow_and_update().clone(), watchdog: None }.send(&client).ok()?;
    tokio::select! {
        _ = sockets.changed() => None,
        _ = client.read_u8() => None,
    }
}

/// Calls `hold` with the sockets of the plane that listens at `path`, and again after each change.
///
/// # Errors
/// The plane has ended, or is of a version that lends nothing.
pub async fn borrow(path: &Path, hold: impl Fn(Sockets)) -> io::Result<Infallible> {
    loop {
        let mut plane = UnixStream::connect(path).await?;
        plane.write_u8(BORROW).await?;
        let mut lent = Inheritance::default();
        plane.async_io(Interest::READABLE, || lent.receive_rest(&plane)).await?;
        hold(lent.sockets);
        // It sends nothing more.
        let _ = plane.read_u8().await;
    }
}
