//! Finds the families of generic netlink (linux/genetlink.h).

use rustix::io::Errno;
use rustix::net::netlink::GENERIC;

use super::{ACKNOWLEDGED, Request, attribute};

/// The controller's own number, its command, and the attributes of a family.
const CONTROL: u16 = 16;
const GET_FAMILY: u8 = 3;
const FAMILY_ID: u16 = 1;
const FAMILY_NAME: u16 = 2;

/// Returns the number of a family. Fails with [`Errno::NOENT`] if there is no such family. The kernel first loads a module that is named for it.
pub fn family(name: &std::ffi::CStr) -> Result<u16, Errno> {
    let request = Request::new(CONTROL, ACKNOWLEDGED, &[GET_FAMILY, 1, 0, 0])
        .with(FAMILY_NAME, name.to_bytes_with_nul());
    let answers = request.ask(Some(GENERIC))?;
    let read =
        |answer: &Vec<u8>| Some(u16::from_ne_bytes(*attribute(answer.get(4..)?, FAMILY_ID)?.first_chunk()?));
    answers.iter().find_map(read).ok_or(Errno::BADMSG)
}
