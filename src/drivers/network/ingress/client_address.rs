//! Names the client of a published port in the packets that the ingress sends to a container in private mode.
//!
//! The container's node reads the IP option, and shows the container that address as the source (`datapath/flows.h`).
//!
//! # Why
//! This works alike for TCP and UDP, and for a replica on any node, without a second proxy. The plane needn't enter a container's
//! network namespace, which would take `CAP_SYS_ADMIN`.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd as _};

use mill_model::Ipv4Net;

/// The option's type and length, as in `flows.h`.
const OPTION: [u8; 2] = [158, 8];

/// Containers have no IPv6, so such a client gets an address of this reserved network. No config trusts it.
const PSEUDO_IPV4: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(240, 0, 0, 0), 5);

/// Makes all packets of an IPv4 socket name `client`. `containers` is the range of the container network.
///
/// # Errors
/// The process lacks `CAP_NET_RAW`.
pub fn name_client(socket: &impl AsFd, client: SocketAddr, containers: Ipv4Net) -> io::Result<()> {
    let Some(address) = shown_address(client.ip(), containers) else { return Ok(()) };
    let option = [&OPTION[..], &client.port().to_be_bytes(), &address.octets()].concat();
    let length = libc::socklen_t::from(OPTION[1]);
    // SAFETY: the kernel reads `length` bytes from `option`, which has that many and outlives the call. So does the socket.
    #[expect(unsafe_code, reason = "no library sets this option")]
    let result = unsafe {
        libc::setsockopt(
            socket.as_fd().as_raw_fd(),
            libc::IPPROTO_IP,
            libc::IP_OPTIONS,
            option.as_ptr().cast(),
            length,
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Returns `None` for the node's own processes and for containers. As in Docker, they appear as the gateway.
fn shown_address(client: IpAddr, containers: Ipv4Net) -> Option<Ipv4Addr> {
    match client.to_canonical() {
        client if client.is_loopback() => None,
        IpAddr::V4(client) => (!containers.contains(&client)).then_some(client),
        IpAddr::V6(client) => {
            let hash = crc32fast::hash(&client.octets());
            Some(PSEUDO_IPV4.network() | (Ipv4Addr::from_bits(hash) & PSEUDO_IPV4.hostmask()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_clients_appear_as_the_gateway() {
        let shown = |client: &str| shown_address(client.parse().unwrap(), "172.16.0.0/16".parse().unwrap());
        assert_eq!(["127.0.0.1", "::1", "172.16.0.2"].map(shown), [None; 3]);
        assert_eq!(shown("::ffff:192.0.2.1"), Some(Ipv4Addr::new(192, 0, 2, 1)));
        let [first, second] = ["2001:db8::1", "2001:db8::2"].map(|client| shown(client).unwrap());
        assert!(first != second && PSEUDO_IPV4.contains(&first), "{first}");
    }
}
