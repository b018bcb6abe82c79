//! Lists the interfaces of this thread's network namespace.
//!
//! # Why
//! Only the attributes that Mill needs are read. A library that parses all of them fails on those that a newer kernel has changed.

use rustix::io::Errno;

use super::{ACKNOWLEDGED, DUMP, Request, attribute};

/// The beginning of the aliases of the interfaces that Mill creates for containers.
pub const CONTAINER_ALIAS_PREFIX: &str = "mill:";

/// The kind of the request (linux/rtnetlink.h).
const GET_LINK: u16 = 18;

/// Attributes of a link (linux/if_link.h).
const NAME: u16 = 3;
const MTU: u16 = 4;
const OPERATIONAL_STATE: u16 = 16;
const INFO: u16 = 18;
const INFO_KIND: u16 = 1;
const ALIAS: u16 = 20;

/// The flag of a link that is switched on (linux/if.h).
const UP: u32 = 1;

/// The state of a link that can send packets (`IF_OPER_UP` in linux/if.h).
const OPERATIONAL: u8 = 6;

/// Bytes of `struct ifinfomsg`.
const LINK_HEAD: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    pub index: u32,
    pub name: String,
    /// `tun`, `wireguard`; nothing for a card.
    pub kind: String,
    pub alias: String,
    pub mtu: u32,
    pub is_up: bool,
}

impl Link {
    fn read(message: &[u8]) -> Option<Self> {
        let (head, attributes) = message.split_first_chunk::<LINK_HEAD>()?;
        let number = |at: usize| Some(u32::from_ne_bytes(*head.get(at..)?.first_chunk()?));
        let text = |bytes: Option<&[u8]>| {
            let bytes = bytes.unwrap_or_default();
            String::from_utf8_lossy(bytes.strip_suffix(&[0]).unwrap_or(bytes)).into_owned()
        };
        let info = attribute(attributes, INFO).unwrap_or_default();
        let mtu = attribute(attributes, MTU).and_then(|mtu| mtu.first_chunk());
        Some(Self {
            index: number(4)?,
            name: text(attribute(attributes, NAME)),
            kind: text(attribute(info, INFO_KIND)),
            alias: text(attribute(attributes, ALIAS)),
            mtu: mtu.map_or(0, |mtu| u32::from_ne_bytes(*mtu)),
            is_up: number(8)? & UP != 0,
        })
    }
}

/// Returns true if the kernel has noticed an interface's carrier, and sends its packets.
pub fn is_operational(name: &str) -> Result<bool, Errno> {
    let name = [name.as_bytes(), &[0]].concat();
    let answers = Request::new(GET_LINK, ACKNOWLEDGED, &[0; LINK_HEAD]).with(NAME, &name).ask(None)?;
    let state = answers.first().and_then(|link| attribute(link.get(LINK_HEAD..)?, OPERATIONAL_STATE));
    Ok(state == Some(&[OPERATIONAL]))
}

/// May leave out an interface if another one is removed at the same time.
pub fn all() -> Result<Vec<Link>, Errno> {
    let answers = Request::new(GET_LINK, DUMP, &[0; LINK_HEAD]).ask(None)?;
    Ok(answers.iter().filter_map(|answer| Link::read(answer)).collect())
}
