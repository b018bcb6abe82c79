//! Times how long a mirror's connection has been down.

use std::time::Duration;

use mill_fsm::mirror::{MirrorPhase, Pair};
use mill_model::mirror::{Link, MirrorEpoch};

/// Time for which a secondary lets a primary continue alone before it takes over. DRBD may tell the two up to 4 s apart that they have
/// lost each other. A needless failover loses nothing, but restarts the services.
const TAKEOVER_AFTER: Duration = Duration::from_secs(5);

/// Time for which a copy waits for its connection. DRBD tries every 4 s, and needs two sockets.
const CONNECT_WITHIN: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(super) struct ConnectionWatch {
    /// The epoch whose connection is down, and the uptime since which a leader was known to exist meanwhile.
    down_since: Option<(MirrorEpoch, Duration)>,
    has_timed_out: bool,
    /// The last epoch whose connection has worked.
    connected_in: Option<MirrorEpoch>,
}

impl ConnectionWatch {
    /// Returns true if the connection has been down for too long.
    ///
    /// Returns `None` if the wait can't begin before a leader has answered. After a network failure of all nodes, the primary
    /// needs that time too.
    pub(super) fn observe(
        &mut self,
        pair: Pair,
        links: &[Link],
        uptime: Duration,
        has_leader: bool,
    ) -> Option<bool> {
        if links.iter().any(|link| matches!(link, Link::Connected { .. })) {
            self.has_timed_out = false;
            self.connected_in = Some(pair.epoch);
        }
        let is_expected = matches!(pair.phase, MirrorPhase::Copying | MirrorPhase::InSync);
        if !is_expected || !links.contains(&Link::Waiting) {
            self.down_since = None;
            return Some(false);
        }

        let since = match self.down_since {
            Some((epoch, since)) if epoch == pair.epoch => since,
            _ if has_leader => self.down_since.insert((pair.epoch, uptime)).1,
            _ => return None,
        };
        if pair.phase == MirrorPhase::InSync {
            return Some(uptime >= since + TAKEOVER_AFTER);
        }
        let is_overdue = uptime >= since + CONNECT_WITHIN;
        // A connection that ends shows a failure of the peer, for which the leader must not replace this node.
        self.has_timed_out |= is_overdue && self.connected_in != Some(pair.epoch);
        Some(is_overdue)
    }

    /// Begins the wait again, because the leader is lost.
    pub(super) const fn restart_wait(&mut self) {
        self.down_since = None;
    }

    /// Returns true from an attempt to connect that has timed out until one works.
    pub(super) const fn has_timed_out(&self) -> bool {
        self.has_timed_out
    }
}

#[cfg(test)]
mod tests {
    use mill_model::NodeId;
    use mill_model::mirror::DiskState;

    use super::*;

    fn copying(epoch: u64) -> Pair {
        Pair {
            epoch: MirrorEpoch(epoch),
            primary: NodeId(1),
            secondary: Some(NodeId(2)),
            phase: MirrorPhase::Copying,
            primary_epoch: MirrorEpoch(epoch),
        }
    }

    #[test]
    fn only_a_connection_that_never_worked_has_timed_out() {
        let mut watch = ConnectionWatch::default();
        let connected = Link::Connected { peer_disk: DiskState::Complete, peer_is_primary: true };
        watch.observe(copying(1), &[connected], Duration::ZERO, true);

        for (epoch, has_timed_out) in [(1, false), (2, true)] {
            let pair = copying(epoch);
            assert_eq!(watch.observe(pair, &[Link::Waiting], Duration::ZERO, false), None);
            assert_eq!(watch.observe(pair, &[Link::Waiting], Duration::ZERO, true), Some(false));
            assert_eq!(watch.observe(pair, &[Link::Waiting], CONNECT_WITHIN, false), Some(true));
            assert_eq!(watch.has_timed_out(), has_timed_out);
        }
    }
}
