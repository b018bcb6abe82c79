//! Renews the lease of a replica that must never run twice. `mill_control::leases` has the protocol.

use std::sync::Arc;
use std::time::Duration;

use mill_alloc::{Assignment, no_lease};
use mill_control::leases::may_renew;
use mill_drivers_system::error_chain;
use mill_model::{Failure, Timings};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::{Alloc, Msg};
use crate::kit::ActorContext;

/// A request can get lost in an election, so each lease has time for this many.
const ATTEMPTS_PER_LEASE: u32 = 4;

impl Alloc {
    pub(super) fn holds_lease(&self) -> bool {
        self.life.assignment().container.options.lease
    }

    pub(super) fn renew_lease(&mut self, ctx: &ActorContext<Self>, pause: Duration) {
        let catch_up = Arc::clone(&self.home.catch_up);
        let cluster = self.home.cluster.clone();
        let alloc = self.alloc().clone();
        let duration = ctx.timings().lease_duration;
        let renew = async move {
            sleep(pause).await;
            let asked = Instant::now();
            let has_caught_up = timeout(duration / ATTEMPTS_PER_LEASE, catch_up()).await == Ok(true);
            (has_caught_up && may_renew(&cluster.borrow(), &alloc)).then(|| asked + duration)
        };
        self.tasks.insert("lease", ctx.spawn_task("lease", renew, Msg::LeaseRenewed));
    }

    pub(super) fn lease_renewed(&mut self, ctx: &ActorContext<Self>, expiry: Option<Instant>) {
        let pause = ctx.timings().lease_renewal;
        let Some(expiry) = expiry else { return self.renew_lease(ctx, pause / ATTEMPTS_PER_LEASE) };

        self.lease.send_replace(Some(expiry));
        let name = self.name(self.life.status().incarnation);
        if let Err(error) = self.home.drivers.containers.extend_lease(&name, expiry)
            && !error.is_not_found()
        {
            warn!(container = %name, error = error_chain(&error), "failed to extend the lease");
        }
        self.renew_lease(ctx, pause);
    }
}

/// Waits for a lease that leaves a container time to start. Fails if there is none, so that the replica can move to another node.
pub(super) async fn until_leased(
    lease: &mut watch::Receiver<Option<Instant>>,
    assignment: &Assignment,
    timings: &Timings,
) -> Result<(), Failure> {
    if !assignment.container.options.lease {
        return Ok(());
    }
    let is_fresh = |expiry: &Option<Instant>| {
        expiry.is_some_and(|expiry| expiry > Instant::now() + timings.lease_duration / 2)
    };
    match timeout(timings.lease_duration, lease.wait_for(is_fresh)).await {
        Ok(Ok(_)) => Ok(()),
        _ => Err(no_lease()),
    }
}
