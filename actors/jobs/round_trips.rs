//! Writes this node's round trips to the state when they change, so that the leader can choose near mirrors.

use std::sync::Arc;
use std::time::Duration;

use mill_fsm::Command;
use mill_fsm::level::ZONES;
use mill_fsm::zone::RoundTrips;
use mill_gossip::round_trip::differs_much;
use tokio::time::{Instant, sleep_until};

use crate::kit::{Job, JobResult};
use crate::member::{JobContext, MemberContext};

/// The least time between two reports of a node. Fifty nodes on unsteady links then write a few entries a second.
const INTERVAL: Duration = Duration::from_secs(15);

pub(super) struct RoundTripReports {
    context: JobContext,
    next_at: Instant,
}

impl RoundTripReports {
    pub(super) fn new(context: JobContext) -> Self {
        Self { context, next_at: Instant::now() }
    }
}

impl Job for RoundTripReports {
    type Work = RoundTrips;

    async fn next(&mut self) -> RoundTrips {
        sleep_until(self.next_at).await;
        self.context.node.until_some(|| changed_times(&self.context.node)).await
    }

    async fn run(&mut self, times: RoundTrips) -> JobResult {
        self.next_at = Instant::now() + INTERVAL;
        let JobContext { node, log } = &self.context;
        log.propose(Command::ReportRoundTrips(node.identity.node, times)).await?;
        Ok("reported the round trips".to_owned())
    }
}

/// A node that isn't measured, as after a restart, keeps its time.
fn changed_times(node: &MemberContext) -> Option<RoundTrips> {
    let cluster = node.cluster();
    let seen = Arc::clone(&node.channels.seen.borrow());
    let mut times =
        cluster.round_trips.get(&node.identity.node).map(|it| RoundTrips::clone(it)).unwrap_or_default();
    let mut has_changed = false;
    for (other, peer) in seen.iter().filter(|(other, _)| cluster.nodes.contains_key(*other)) {
        let known = Duration::from_millis(times.get(other).copied().unwrap_or_default().into());
        if let Some(time) = peer.round_trip.filter(|time| differs_much(known, *time)) {
            times.insert(*other, u32::try_from(time.as_millis()).unwrap_or(u32::MAX));
            has_changed = true;
        }
    }
    times.retain(|_, millis| *millis > 0);
    (has_changed && cluster.level >= ZONES).then_some(times)
}
