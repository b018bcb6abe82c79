//! Listening sockets that outlive the plane, and their way from one plane to the next.
//!
//! # Why
//! A socket that some process has open refuses no client: connections and datagrams wait in it until the next plane takes them.
//!
//! | the plane | its sockets are held by | the next one gets them |
//! |---|---|---|
//! | ends under systemd | systemd's store of descriptors | as `LISTEN_FDS` |
//! | ends without systemd | the daemon, which has borrowed them | on its standard input |
//! | is replaced | itself, and it keeps its connections, too | on its standard input, from `mill plane --replace` |

mod message;
mod protocol;
mod successor;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;

use rustix::net::{Shutdown, SocketType, getsockname, shutdown, sockopt};
use tokio::sync::watch;

use crate::plane_sockets::{SocketName, Sockets};
use crate::systemd::FdStore;
pub use message::Inheritance;
pub use protocol::{HandoverError, Replacement, borrow, listen, socket_beside};
pub(crate) use successor::bequeath;
pub use successor::{Launch, replace};

/// The listening sockets of this process. Clones are the same store.
#[derive(Debug, Clone, Default)]
pub struct SocketStore {
    manager: FdStore,
    sockets: watch::Sender<Sockets>,
}

impl SocketStore {
    /// A store with the sockets of an earlier process. The service manager gets all that are opened later.
    pub fn new(manager: FdStore, inherited: Sockets) -> Self {
        for (name, socket) in &inherited {
            manager.keep(&name.stored(), socket.as_fd());
        }
        Self { manager, sockets: watch::Sender::new(inherited) }
    }

    /// Returns the socket of this name if its address is wanted, or else a new one. It doesn't block, and stays open until
    /// [`Self::close`].
    ///
    /// # Errors
    /// Those of `bind`.
    pub fn open<S: From<OwnedFd> + Into<OwnedFd>>(
        &self,
        name: SocketName,
        is_wanted: impl Fn(SocketAddr) -> bool,
        bind: impl FnOnce() -> io::Result<S>,
    ) -> io::Result<S> {
        let known = self.sockets.borrow().get(&name).cloned();
        let socket = match known.filter(|socket| address(socket).is_some_and(&is_wanted)) {
            Some(socket) => socket,
            None => {
                self.close(name);
                let socket = Arc::new(bind()?.into());
                self.manager.keep(&name.stored(), socket.as_fd());
                self.sockets.send_modify(|sockets| drop(sockets.insert(name, Arc::clone(&socket))));
                socket
            }
        };
        rustix::io::ioctl_fionbio(&socket, true)?;
        Ok(socket.try_clone()?.into())
    }

    pub fn names(&self) -> Vec<SocketName> {
        self.sockets.borrow().keys().copied().collect()
    }

    /// Drops the sockets, which another process serves from now on.
    pub fn release(&self) {
        self.sockets.send_replace(Sockets::new());
    }

    /// Closes a socket. Connections are refused at once, whichever process still holds it.
    pub fn close(&self, name: SocketName) {
        self.sockets.send_if_modified(|sockets| {
            let Some(socket) = sockets.remove(&name) else { return false };
            // A UDP socket would keep its port, and be readable forever with nothing to read, so that its task never yields.
            if sockopt::socket_type(&socket) != Ok(SocketType::DGRAM) {
                let _ = shutdown(&socket, Shutdown::Read);
            }

            self.manager.forget(&name.stored());
            true
        });
    }
}

/// The address at which a socket takes what comes. `None`: it was closed.
fn address(socket: &OwnedFd) -> Option<SocketAddr> {
    let is_stream = sockopt::socket_type(socket).ok()? == SocketType::STREAM;
    let is_open = !is_stream || sockopt::socket_acceptconn(socket).ok()?;
    getsockname(socket).ok()?.try_into().ok().filter(|_| is_open)
}
