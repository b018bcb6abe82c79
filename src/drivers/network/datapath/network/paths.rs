//! Tries the paths of the container network with real connections.
//!
//! # Why
//! Any table of any firewall can drop a packet, so reading rules doesn't tell whether a path works. A path counts as blocked only if
//! the node itself reaches the target and none of several containers does: a VPN client blocks its own paths on purpose.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use mill_model::Ipv4Net;
use rustix::net::sockopt::set_tcp_user_timeout;

use super::in_namespace;

/// Time for each connection. A lost first packet is sent again after one second.
const CONNECT_DEADLINE: Duration = Duration::from_millis(1500);

/// Containers from which a path is tried.
const CONTAINERS_TRIED: usize = 3;

/// Any port will do for an address that no container has.
const DISCARD_PORT: u16 = 9;

/// Bytes of padding that make a query exceed any packet of a container.
const PADDING_BYTES: u16 = 1500;

/// The far ends of the paths.
#[derive(Debug, Clone, Default)]
pub struct PathTargets {
    /// TCP servers outside the container network. The first that the node reaches is used.
    pub outside: Vec<SocketAddr>,
    /// The subnets of other nodes.
    pub subnets: Vec<Ipv4Net>,
    /// True to leave out the containers that may block their own paths.
    pub skips_net_admins: bool,
}

/// The results of trying the paths. `None`: there was no container or no target for one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PathReport {
    pub reaches_name_server: Option<bool>,
    pub reaches_outside: Option<(SocketAddr, bool)>,
    /// True if the outside accepts connections, but a full-size packet doesn't get there.
    pub loses_full_packets: bool,
    pub unreachable_subnets: Vec<Ipv4Net>,
}

/// The near ends of the paths.
#[derive(Debug)]
pub(in crate::datapath) struct PathOrigins {
    /// The namespaces of containers, each with whether it may leave the cluster.
    pub(super) containers: Vec<(File, bool)>,
    /// The name server, as the node and as a container reaches it.
    pub(super) name_server: [SocketAddr; 2],
}

impl PathOrigins {
    pub(in crate::datapath) fn probe(&self, targets: &PathTargets) -> PathReport {
        let all: Vec<&File> = self.containers.iter().map(|(namespace, _)| namespace).collect();
        let open: Vec<&File> =
            self.containers.iter().filter(|(_, may_leave)| *may_leave).map(|(it, _)| it).collect();
        let [of_node, of_container] = self.name_server;
        thread::scope(|scope| {
            let names = scope.spawn(|| {
                (!all.is_empty() && connects(of_node)).then(|| any_passes(&all, || connects(of_container)))
            });
            let outside = scope.spawn(|| {
                let target = *targets.outside.iter().find(|target| !open.is_empty() && connects(**target))?;
                let connects = any_passes(&open, || connects(target));
                Some((target, connects, connects && !any_passes(&open, || takes_full_packets(target))))
            });
            let subnets: Vec<_> = targets
                .subnets
                .iter()
                .map(|subnet| scope.spawn(|| (!answers(*subnet)).then_some(*subnet)))
                .collect();
            let outside = outside.join().ok().flatten();
            PathReport {
                reaches_name_server: names.join().ok().flatten(),
                reaches_outside: outside.map(|(target, connects, _)| (target, connects)),
                loses_full_packets: outside.is_some_and(|(.., loses)| loses),
                unreachable_subnets: subnets.into_iter().filter_map(|probe| probe.join().ok()?).collect(),
            }
        })
    }
}

fn connects(target: SocketAddr) -> bool {
    TcpStream::connect_timeout(&target, CONNECT_DEADLINE).is_ok()
}

/// Any reaction of the server will do. The kernel reports a timeout only if the data isn't even acknowledged.
fn takes_full_packets(target: SocketAddr) -> bool {
    let exchange = || -> io::Result<usize> {
        let mut stream = TcpStream::connect_timeout(&target, CONNECT_DEADLINE)?;
        set_tcp_user_timeout(&stream, CONNECT_DEADLINE.as_millis().try_into().unwrap_or(u32::MAX))?;
        stream.set_read_timeout(Some(CONNECT_DEADLINE * 2))?;
        stream.write_all(&padded_query())?;
        stream.read(&mut [0])
    };
    !exchange().is_err_and(|error| error.kind() == ErrorKind::TimedOut)
}

/// Builds a DNS query for the root's name servers, with padding (RFC 7830) and the length that TCP needs.
fn padded_query() -> Vec<u8> {
    let header = [0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1];
    let question = [0, 0, 2, 0, 1];
    let edns = [0, 0, 41, 16, 0, 0, 0, 0, 0];
    let option = [PADDING_BYTES + 4, 12, PADDING_BYTES].map(u16::to_be_bytes);
    let query =
        [&header[..], &question, &edns, option.as_flattened(), &vec![0; PADDING_BYTES.into()]].concat();
    [&u16::try_from(query.len()).unwrap_or_default().to_be_bytes()[..], &query].concat()
}

fn any_passes(namespaces: &[&File], probe: impl Fn() -> bool + Sync) -> bool {
    let from = |namespace: &File| in_namespace(namespace, || Ok(probe())).unwrap_or_default();
    thread::scope(|scope| {
        let probes: Vec<_> = namespaces
            .iter()
            .take(CONTAINERS_TRIED)
            .map(|namespace| scope.spawn(|| from(namespace)))
            .collect();
        probes.into_iter().any(|probe| probe.join().unwrap_or_default())
    })
}

/// A node resets connections to the last address of its subnet, which no container gets.
fn answers(subnet: Ipv4Net) -> bool {
    let refused = TcpStream::connect_timeout(&(subnet.broadcast(), DISCARD_PORT).into(), CONNECT_DEADLINE);
    refused.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}
