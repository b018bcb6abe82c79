//! The service manager's end of the notification socket, for tests.

use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

use super::ServiceManager;

/// Receives what a process sends to its [`ServiceManager`].
#[derive(Debug)]
pub struct FakeSystemd(UnixDatagram);

impl FakeSystemd {
    /// Listens in a directory, and returns the client that sends there.
    ///
    /// # Errors
    /// The socket can't be created.
    pub fn in_directory(directory: &Path) -> io::Result<(Self, ServiceManager)> {
        let path = directory.join("notify");
        let socket = UnixDatagram::bind(&path)?;
        socket.set_nonblocking(true)?;

        let manager = ServiceManager::of(&|name| (name == "NOTIFY_SOCKET").then(|| path.clone().into()), 7);
        Ok((Self(socket), manager))
    }

    /// Returns the next message and its descriptors, or `None` if none is waiting.
    pub fn receive(&self) -> Option<(String, Vec<OwnedFd>)> {
        let mut bytes = [0; 256];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(4))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut buffers = [IoSliceMut::new(&mut bytes)];
        let length = recvmsg(&self.0, &mut buffers, &mut control, RecvFlags::empty()).ok()?.bytes;

        let descriptors = control.drain().flat_map(|message| match message {
            RecvAncillaryMessage::ScmRights(descriptors) => descriptors.collect(),
            _ => vec![],
        });
        Some((String::from_utf8_lossy(&bytes[..length]).into_owned(), descriptors.collect()))
    }
}
