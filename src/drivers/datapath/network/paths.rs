//! Tries the paths of the container network with real connections.
//!
//! # Why
//! Any table of any firewall can drop a packet, so reading rules doesn't tell whether a path works. A path counts as blocked only if
//! the node itself reaches the target and none of several containers does: a VPN client blocks its own paths on purpose.

use std::fs::File;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use mill_model::Ipv4Net;

use super::in_namespace;

/// Time for each connection. A lost first packet is sent again after one second.
const CONNECT_DEADLINE: Duration = Duration::from_millis(1500);

/// Containers from which a path is tried.
const CONTAINERS_TRIED: usize = 3;

/// Any port will do for an address that no container has.
const DISCARD_PORT: u16 = 9;

/// The far ends of the paths.
#[derive(Debug, Clone, Default)]
pub struct PathTargets {
    /// TCP servers outside the container network. The first that the node reaches is used.
    pub outside: Vec<SocketAddr>,
    /// The subnets of other nodes.
    pub subnets: Vec<Ipv4Net>,
}

/// The results of trying the paths. `None`: there was no container or no target for one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PathReport {
    pub reaches_name_server: Option<bool>,
    pub reaches_outside: Option<(SocketAddr, bool)>,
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
            let names = scope
                .spawn(|| (!all.is_empty() && connects(of_node)).then(|| any_connects(&all, of_container)));
            let outside = scope.spawn(|| {
                let target = *targets.outside.iter().find(|target| !open.is_empty() && connects(**target))?;
                Some((target, any_connects(&open, target)))
            });
            let subnets: Vec<_> = targets
                .subnets
                .iter()
                .map(|subnet| scope.spawn(|| (!answers(*subnet)).then_some(*subnet)))
                .collect();
            PathReport {
                reaches_name_server: names.join().ok().flatten(),
                reaches_outside: outside.join().ok().flatten(),
                unreachable_subnets: subnets.into_iter().filter_map(|probe| probe.join().ok()?).collect(),
            }
        })
    }
}

fn connects(target: SocketAddr) -> bool {
    TcpStream::connect_timeout(&target, CONNECT_DEADLINE).is_ok()
}

fn any_connects(namespaces: &[&File], target: SocketAddr) -> bool {
    let from = |namespace: &File| in_namespace(namespace, || Ok(connects(target))).unwrap_or_default();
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
