//! Ranks the nodes for a volume or its second copy, by zone and distance.
//!
//! # Why
//! Every commit pays the round trip to a mirror, so a near node beats another zone, unless `multi-zone` requires that. A standby
//! copy delays no commit, so its distance doesn't matter.

use mill_fsm::Cluster;
use mill_fsm::zone::FAR;
use mill_model::NodeId;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Move,
    Standby,
    Mirror { requires_zones: bool },
}

/// The least is the best.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SiteRank {
    lacks_required_zone: bool,
    /// The doublings of the round trip beyond [`FAR`], so that noise rarely decides. `None` for a near node.
    distance: Option<u32>,
    shares_zone: bool,
}

impl Purpose {
    pub(super) fn rank(self, cluster: &Cluster, home: NodeId, node: NodeId) -> SiteRank {
        let distance = (cluster.round_trip(home, node).as_millis() / FAR.as_millis()).checked_ilog2();
        let shares_zone = !cluster.are_in_different_zones(home, node);
        match self {
            Self::Move => SiteRank { distance, ..SiteRank::default() },
            Self::Standby => SiteRank { shares_zone, ..SiteRank::default() },
            Self::Mirror { requires_zones } => {
                SiteRank { lacks_required_zone: requires_zones && shares_zone, distance, shares_zone }
            }
        }
    }
}
