//! The messages by which sockets go from one process to another: JSON, with the descriptors beside it (`SCM_RIGHTS`, unix(7)).

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Sockets;

/// Descriptors that one message can have (`SCM_MAX_FD`, unix(7)), and bytes for their names. The kernel passes so few in one piece.
const DESCRIPTORS_MAX: usize = 253;
const BYTES_MAX: usize = 24 << 10;

/// All that a plane gets from the one before.
#[derive(Debug, Clone, Default)]
pub struct Inheritance {
    pub sockets: Sockets,
    /// The service manager's time limit for signs of life. It tells only the process that it has started itself.
    pub watchdog: Option<Duration>,
}

#[derive(Serialize, Deserialize)]
struct Message {
    /// In the order of the descriptors. A later version may have sockets that this one doesn't know.
    sockets: Vec<Value>,
    #[serde(default)]
    watchdog_ms: Option<u64>,
    /// True if another message follows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    continues: bool,
}

impl Inheritance {
    pub(super) fn send(&self, stream: impl AsFd) -> io::Result<()> {
        let all: Vec<_> = self.sockets.iter().collect();
        let mut rest = all.as_slice();
        loop {
            let (part, later) = rest.split_at(rest.len().min(DESCRIPTORS_MAX));
            let sockets =
                part.iter().map(|(name, _)| serde_json::to_value(name)).collect::<Result<_, _>>()?;
            let watchdog_ms = self.watchdog.and_then(|limit| limit.as_millis().try_into().ok());
            let bytes = serde_json::to_vec(&Message { sockets, watchdog_ms, continues: !later.is_empty() })?;
            let descriptors: Vec<BorrowedFd<'_>> = part.iter().map(|(_, socket)| socket.as_fd()).collect();
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
            let mut control = SendAncillaryBuffer::new(&mut space);
            control.push(SendAncillaryMessage::ScmRights(&descriptors));
            sendmsg(&stream, &[IoSlice::new(&bytes)], &mut control, SendFlags::NOSIGNAL)?;
            if later.is_empty() {
                return Ok(());
            }
            rest = later;
        }
    }

    pub(super) fn receive(stream: impl AsFd) -> io::Result<Self> {
        let mut inheritance = Self::default();
        inheritance.receive_rest(stream).map(|()| inheritance)
    }

    /// Adds messages up to the last. On a stream that doesn't block, it can be called again after `WouldBlock`.
    pub(super) fn receive_rest(&mut self, stream: impl AsFd) -> io::Result<()> {
        while self.receive_one(&stream)? {}
        Ok(())
    }

    /// Returns true if another message follows. The kernel ends a read after bytes that came with descriptors.
    fn receive_one(&mut self, stream: impl AsFd) -> io::Result<bool> {
        let mut bytes = vec![0; BYTES_MAX];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let received =
            recvmsg(stream, &mut [IoSliceMut::new(&mut bytes)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
        let descriptors = control.drain().flat_map(|message| match message {
            RecvAncillaryMessage::ScmRights(descriptors) => descriptors.collect(),
            _ => vec![],
        });
        if received.bytes == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        bytes.truncate(received.bytes);
        let message: Message = serde_json::from_slice(&bytes)?;
        let named = message.sockets.into_iter().zip(descriptors);
        self.sockets.extend(
            named.filter_map(|(name, socket)| Some((serde_json::from_value(name).ok()?, Arc::new(socket)))),
        );
        self.watchdog = message.watchdog_ms.map(Duration::from_millis);
        Ok(message.continues)
    }
}
