//! Queries the kernel's network tables by netlink(7): sends a request and collects all replies.
//!
//! Only the format of messages is defined here. The callers know the meaning of the numbers in them.

pub mod generic;
pub mod link;

use netlink_packet_core::{Emitable as _, NetlinkHeader, NetlinkMessage};
use netlink_packet_route::RouteNetlinkMessage;
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with,
};

/// Flags of a request (linux/netlink.h).
pub const ACKNOWLEDGED: u16 = 0x1 | 0x4;
/// All there is of a kind.
pub const DUMP: u16 = 0x1 | 0x300;
/// It mustn't be there yet.
pub const CREATE: u16 = ACKNOWLEDGED | 0x200 | 0x400;

/// It takes the place of one that is there.
pub const REPLACE: u16 = ACKNOWLEDGED | 0x100 | 0x400;

/// Kinds of messages that end an answer.
const ERROR: u16 = 2;
const DONE: u16 = 3;

/// An attribute that holds attributes; what is left of a kind without it and its like.
const NESTED: u16 = 0x8000;
const KIND: u16 = 0x3fff;

/// Bytes of a message's header, and of an attribute's.
const HEADER: usize = 16;
const ATTRIBUTE: usize = 4;

/// The kernel fills at most 32 KB at a time when it tells of many things (`NLMSG_GOODSIZE` and above).
const ANSWER_BYTES: usize = 64 << 10;

/// A message to the kernel.
pub struct Request {
    bytes: Vec<u8>,
}

impl Request {
    /// One of this kind, with what its family wants before all attributes.
    pub fn new(kind: u16, flags: u16, head: &[u8]) -> Self {
        let mut bytes = vec![0; 4];
        bytes.extend(kind.to_ne_bytes());
        bytes.extend(flags.to_ne_bytes());
        let sequence_and_sender = [0; 8];
        bytes.extend(sequence_and_sender);
        bytes.extend(head);
        Self { bytes }
    }

    fn of(message: RouteNetlinkMessage, flags: u16) -> Result<Self, Errno> {
        let mut message = NetlinkMessage::new(NetlinkHeader::default(), message.into());
        message.header.flags = flags;
        let mut bytes = vec![];
        message.emit(&mut bytes).map_err(|_| Errno::MSGSIZE)?;
        Ok(Self { bytes })
    }

    /// Adds an attribute.
    pub fn with(mut self, kind: u16, value: &[u8]) -> Self {
        let at = self.bytes.len();
        self.bytes.extend([0; ATTRIBUTE]);
        self.bytes.extend(value);
        self.close(at, kind);
        self
    }

    /// Adds an attribute that holds what `fill` adds.
    pub fn nest(mut self, kind: u16, fill: impl FnOnce(Self) -> Self) -> Self {
        let at = self.bytes.len();
        self.bytes.extend([0; ATTRIBUTE]);
        let mut filled = fill(self);
        filled.close(at, kind | NESTED);
        filled
    }

    /// Writes the head of the attribute that began at `at`, and pads it.
    fn close(&mut self, at: usize, kind: u16) {
        // No attribute of ours comes near the 64 KB that fit.
        let length = u16::try_from(self.bytes.len() - at).unwrap_or(u16::MAX);
        let head = length.to_ne_bytes().into_iter().chain(kind.to_ne_bytes());
        self.bytes.iter_mut().skip(at).zip(head).for_each(|(byte, value)| *byte = value);
        self.bytes.resize(self.bytes.len().next_multiple_of(4), 0);
    }

    /// Asks the kernel, by rtnetlink(7) if no protocol is named; every message that it answers, without its header.
    ///
    /// # Errors
    /// The kernel's.
    pub fn ask(mut self, protocol: Option<Protocol>) -> Result<Vec<Vec<u8>>, Errno> {
        let length = u32::try_from(self.bytes.len()).map_err(|_| Errno::MSGSIZE)?;
        self.bytes.iter_mut().zip(length.to_ne_bytes()).for_each(|(byte, value)| *byte = value);
        let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?;
        send(&socket, &self.bytes, SendFlags::empty())?;
        let (mut answers, mut buffer) = (vec![], vec![0; ANSWER_BYTES]);
        loop {
            let (received, length) = recv(&socket, buffer.as_mut_slice(), RecvFlags::TRUNC)?;
            if length > received {
                return Err(Errno::MSGSIZE);
            }
            if sort(buffer.get(..received).unwrap_or_default(), &mut answers)? {
                return Ok(answers);
            }
        }
    }
}

/// Changes an interface, an address, a route or a filter.
pub fn change(message: RouteNetlinkMessage, flags: u16) -> Result<(), Errno> {
    Request::of(message, flags)?.ask(None).map(drop)
}

/// Takes messages apart; whether the last one is among them.
fn sort(mut bytes: &[u8], answers: &mut Vec<Vec<u8>>) -> Result<bool, Errno> {
    while let Some((head, _)) = bytes.split_first_chunk::<HEADER>() {
        let [l0, l1, l2, l3, k0, k1, ..] = *head;
        let length = usize::try_from(u32::from_ne_bytes([l0, l1, l2, l3])).unwrap_or(usize::MAX);
        let body = bytes.get(HEADER..length).ok_or(Errno::BADMSG)?;
        match u16::from_ne_bytes([k0, k1]) {
            // The number of an error, negative, or none; also at the end of many messages.
            ERROR | DONE => {
                let error = body.first_chunk().map_or(0, |error| i32::from_ne_bytes(*error));
                return if error == 0 {
                    Ok(true)
                } else {
                    Err(Errno::from_raw_os_error(error.saturating_neg()))
                };
            }
            _ => answers.push(body.to_vec()),
        }
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Ok(false)
}

/// The attributes in `bytes`, with their kinds. What is cut off is none.
pub fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let [l0, l1, k0, k1] = *bytes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([l0, l1]));
        let value = bytes.get(ATTRIBUTE..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((u16::from_ne_bytes([k0, k1]) & KIND, value))
    })
}

/// The attribute of a kind.
pub fn attribute(bytes: &[u8], wanted: u16) -> Option<&[u8]> {
    attributes(bytes).find_map(|(kind, value)| (kind == wanted).then_some(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_put_into_a_message_is_found_in_it() {
        let request = Request::new(20, ACKNOWLEDGED, &[1, 2, 3, 4])
            .with(3, b"mill0")
            .nest(18, |request| request.with(1, b"tun").with(2, &[]))
            .with(4, &1420_u32.to_ne_bytes());
        assert_eq!(request.bytes.len() % 4, 0);
        let body = &request.bytes[HEADER + 4..];
        assert_eq!(attribute(body, 3), Some(&b"mill0"[..]));
        assert_eq!(attribute(attribute(body, 18).unwrap(), 1), Some(&b"tun"[..]));
        assert_eq!(attribute(attribute(body, 18).unwrap(), 2), Some(&[][..]));
        assert_eq!(attribute(body, 4), Some(&1420_u32.to_ne_bytes()[..]));
        assert_eq!((attribute(body, 5), attributes(&body[..8]).count()), (None, 0));
    }

    #[test]
    fn an_answer_ends_with_its_last_word_and_what_is_no_answer_is_refused() {
        let message = |kind: u16, body: &[u8]| {
            let mut message = Request::new(kind, 0, body).bytes;
            let length = u32::try_from(message.len()).unwrap();
            message[..4].copy_from_slice(&length.to_ne_bytes());
            message
        };
        let mut answers = vec![];
        let two = [message(16, &[1; 8]), message(16, &[2; 4])].concat();
        assert_eq!(sort(&two, &mut answers), Ok(false));
        assert_eq!(answers, [vec![1; 8], vec![2; 4]]);
        assert_eq!(sort(&message(DONE, &[0; 4]), &mut answers), Ok(true));
        assert_eq!(sort(&message(ERROR, &(-17_i32).to_ne_bytes()), &mut answers), Err(Errno::EXIST));
        assert_eq!(sort(&two[..20], &mut answers), Err(Errno::BADMSG));
    }
}
