//! Waits for changes of the node's interfaces and of its nftables rules.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::netlink::{NETFILTER, SocketAddrNetlink};
use rustix::net::{AddressFamily, Protocol, RecvFlags, SocketFlags, SocketType, bind, recv, socket_with};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Masks of `RTNLGRP_LINK` (linux/rtnetlink.h) and `NFNLGRP_NFTABLES` (linux/netfilter/nfnetlink.h).
const LINKS: u32 = 1;
const NFTABLES: u32 = 1 << 6;

/// A firewall reload or a deploy makes many changes in a row. This bounds the rate of checks, and the gap after a reload.
const SETTLE: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(in crate::datapath) struct Events {
    links: AsyncFd<OwnedFd>,
    rules: AsyncFd<OwnedFd>,
}

impl Events {
    pub(in crate::datapath) fn subscribe() -> io::Result<Self> {
        Ok(Self { links: subscribe(None, LINKS)?, rules: subscribe(Some(NETFILTER), NFTABLES)? })
    }

    /// Waits for the next changes. Returns true if the firewall's rules are among them.
    pub(in crate::datapath) async fn next(&self) -> io::Result<bool> {
        tokio::select! {
            ready = self.links.readable() => ready?.retain_ready(),
            ready = self.rules.readable() => ready?.retain_ready(),
        }
        tokio::time::sleep(SETTLE).await;
        drain(&self.links)?;
        drain(&self.rules)
    }
}

#[expect(unsafe_code, reason = "tokio can't know that a descriptor stays open")]
fn subscribe(protocol: Option<Protocol>, groups: u32) -> io::Result<AsyncFd<OwnedFd>> {
    let socket = socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
        protocol,
    )?;
    bind(&socket, &SocketAddrNetlink::new(0, groups))?;
    // SAFETY: the `AsyncFd` owns the socket from here on, and no other code knows its descriptor. So that stays open, and stays the
    // same socket, for as long as it is registered.
    Ok(unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }?)
}

/// Discards all messages. Returns true if there were any.
fn drain(socket: &AsyncFd<OwnedFd>) -> io::Result<bool> {
    let mut has_changed = false;
    loop {
        match socket
            .try_io(Interest::READABLE, |socket| Ok(recv(socket, &mut [0_u8; 1], RecvFlags::empty())?))
        {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(has_changed),
            Err(error) if Errno::from_io_error(&error) != Some(Errno::NOBUFS) => return Err(error),
            // That error means that the kernel has dropped messages.
            _ => has_changed = true,
        }
    }
}
