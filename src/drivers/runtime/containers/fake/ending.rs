//! Decides when and how a fake container ends.

use mill_drivers_system::cgroups::{Oom, OomKills};
use tokio::time::Instant;

use super::{Fake, Inner};
use crate::containers::{Exit, LEASE_EXPIRED, Signal};

impl Fake {
    /// Returns the time and the exit code of its end, if nothing else happens.
    pub(super) fn end(&self) -> Option<(Instant, u8)> {
        self.ends.into_iter().chain(self.launch.lease.map(|expiry| (expiry, LEASE_EXPIRED))).min()
    }

    pub(super) fn ended(&self, inner: &Inner) -> Option<Exit> {
        let (at, code) = self.end().filter(|(at, _)| *at <= Instant::now())?;
        let oom =
            self.oom.or(self.script.out_of_memory.then_some(OomKills { count: 1, whose: Oom::Ceiling }));
        Some(Exit::of_status(
            if self.script.out_of_memory { 137 } else { code.into() },
            oom,
            inner.timestamp(at),
        ))
    }

    /// A signal asks it to end, or ends it.
    pub(super) fn hear(&mut self, signal: Signal) {
        let ends = match (signal, self.script.obeys_after) {
            (Signal::KILL, _) => Some((Instant::now(), 137)),
            (_, Some(after)) => Some((Instant::now() + after, 0)),
            (_, None) => None,
        };
        let sooner = |new: &(Instant, u8)| self.ends.is_none_or(|(at, _)| new.0 < at);
        self.ends = ends.filter(sooner).or(self.ends);
    }
}
