//! Decides when to close connections to the replicas of an unreachable machine.
//!
//! # Why
//! A dead machine resets no connection, so a client would wait for its answer for ever. But the machine may return with
//! its connections intact. They are closed once the client has another replica, or the container is known to be gone.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;

use mill_fsm::{Alloc, Cluster};
use mill_model::outage::Reachability;
use mill_model::{AllocId, Incarnation, NodeId, Phase};

use super::{Rotation, Tier};
use crate::ingress::addresses;

/// Tracks replicas from the time their machine is unreachable until their fate is known.
#[derive(Debug, Default)]
pub struct ConnectionTracker(BTreeMap<AllocId, TrackedReplica>);

#[derive(Debug)]
struct TrackedReplica {
    incarnation: Incarnation,
    addresses: BTreeSet<SocketAddrV4>,
    is_closed: bool,
}

impl ConnectionTracker {
    /// Returns the addresses to which connections must be closed, after the tables of `rotation` are installed. Port 0 stands for
    /// all ports.
    pub fn update(&mut self, cluster: &Cluster, rotation: &Rotation) -> BTreeSet<SocketAddrV4> {
        let unreachable = rotation.outages.keys().copied().filter(|node| is_unreachable(rotation, *node));
        for alloc in unreachable.flat_map(|node| cluster.allocs_on(node)).filter(|alloc| alloc.is_live()) {
            self.0.entry(alloc.id.clone()).or_insert_with(|| TrackedReplica {
                incarnation: alloc.status.incarnation,
                addresses: match alloc.address {
                    Some(address) => [SocketAddrV4::new(address, 0)].into(),
                    None => addresses(cluster, alloc).unwrap_or_default(),
                },
                is_closed: false,
            });
        }
        let mut closing = BTreeSet::new();
        self.0.retain(|id, tracked| {
            let alloc = cluster
                .allocs
                .get(id)
                .filter(|alloc| alloc.is_live() && alloc.status.incarnation == tracked.incarnation);
            let must_close = alloc.is_none_or(|alloc| is_abandoned(cluster, rotation, alloc));
            if must_close && !tracked.is_closed {
                closing.extend(&tracked.addresses);
            }
            tracked.is_closed = must_close;
            alloc.is_some_and(|alloc| {
                alloc.status.phase != Phase::Healthy || rotation.outages.contains_key(&alloc.node)
            })
        });
        closing
    }
}

fn is_abandoned(cluster: &Cluster, rotation: &Rotation, alloc: &Alloc) -> bool {
    if !is_unreachable(rotation, alloc.node) {
        return rotation.outages.get(&alloc.node).is_some_and(|outage| outage.has_lost(&alloc.id));
    }
    let has_alternative =
        cluster.allocs_of(&alloc.workload).any(|other| rotation.tier(other) == Some(Tier::Healthy));
    has_alternative || !alloc.is_wanted()
}

fn is_unreachable(rotation: &Rotation, node: NodeId) -> bool {
    rotation.outages.get(&node).is_some_and(|outage| outage.machine == Reachability::Unreachable)
}
