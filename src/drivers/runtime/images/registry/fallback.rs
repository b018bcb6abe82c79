//! Falls back from a mirror to its upstream registry.
//!
//! # Why
//! A short timeout would break nodes that can only use their mirror: a pull-through cache may take long to respond while
//! it fetches an image. So a slow request isn't cancelled but hedged, and the first success wins.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Either, select};
use mill_drivers_system::error_chain;
use tokio::time::{Instant, timeout};

use crate::images::PullError;

/// Time after which the other server is tried too. It covers a TLS handshake, a token request and one lost SYN.
const HEDGE_AFTER: Duration = Duration::from_secs(3);
/// Time for which an unresponsive mirror is tried second. It covers the requests of a typical deploy.
const DEMOTED_FOR: Duration = Duration::from_secs(60);
/// Additional time for the mirror after the upstream has refused a manifest. The refusal must still be reported within
/// `Timings::resolve_deadline`.
const GRACE: Duration = Duration::from_secs(4);
/// The same for a demoted mirror, which only has to show that it has recovered.
const DEMOTED_GRACE: Duration = Duration::from_secs(1);

type Attempt<'a, T> = BoxFuture<'a, Result<T, PullError>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Content {
    Manifest,
    /// A mirror may download a whole blob before it responds, so the upstream's refusal doesn't end the wait.
    Blob,
}

/// Tracks whether a mirror host is demoted, that is, tried after the upstream. Clones share state.
#[derive(Debug, Clone, Default)]
pub(super) struct MirrorHealth {
    host: String,
    demoted_until: Arc<Mutex<Option<Instant>>>,
}

impl MirrorHealth {
    pub(super) fn new(host: &str) -> Self {
        Self { host: host.to_owned(), ..Self::default() }
    }

    /// Returns the first success. An attempt that isn't needed is never polled.
    pub(super) async fn fetch<T>(
        &self,
        content: Content,
        mut mirror: Attempt<'_, T>,
        mut upstream: Attempt<'_, T>,
    ) -> Result<T, PullError> {
        let is_demoted = self.is_demoted();
        let early = if is_demoted {
            timeout(HEDGE_AFTER, &mut upstream).await.map(Either::Right)
        } else {
            timeout(HEDGE_AFTER, &mut mirror).await.map(Either::Left)
        };
        let first = match early {
            Ok(first) => first,
            Err(_) => {
                self.demote();
                select(mirror.as_mut().map(Either::Left), upstream.as_mut().map(Either::Right))
                    .await
                    .factor_first()
                    .0
            }
        };
        match first {
            Either::Left(result) => match self.record(result) {
                Ok(value) => Ok(value),
                Err(of_mirror) => upstream.await.map_err(|error| most_useful(of_mirror, error)),
            },
            Either::Right(Ok(value)) => Ok(value),
            Either::Right(Err(error)) => {
                let result = if content == Content::Blob || error.is_unanswered() {
                    mirror.await
                } else {
                    let grace = if is_demoted { DEMOTED_GRACE } else { GRACE };
                    timeout(grace, mirror).await.map_err(|_| error.clone())?
                };
                self.record(result).map_err(|of_mirror| most_useful(of_mirror, error))
            }
        }
    }

    /// Sends requests to the upstream first, for a limited time.
    pub(super) fn demote(&self) {
        if !self.is_demoted() {
            tracing::warn!(
                mirror = self.host,
                "the registry mirror is unresponsive; trying the upstream registry first"
            );
            *self.until() = Some(Instant::now() + DEMOTED_FOR);
        }
    }

    fn record<T>(&self, result: Result<T, PullError>) -> Result<T, PullError> {
        match &result {
            Ok(_) => *self.until() = None,
            Err(error) => {
                tracing::info!(error = error_chain(error), "request to the registry mirror failed");
                if error.is_unanswered() {
                    self.demote();
                }
            }
        }
        result
    }

    fn is_demoted(&self) -> bool {
        self.until().is_some_and(|until| Instant::now() < until)
    }

    fn until(&self) -> MutexGuard<'_, Option<Instant>> {
        self.demoted_until.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// On a node that can reach only its mirror, the mirror's error is the relevant one.
fn most_useful(mirror: PullError, upstream: PullError) -> PullError {
    if upstream.is_unanswered() { mirror } else { upstream }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    type Server = Attempt<'static, &'static str>;

    fn responds(name: &'static str, seconds: u64) -> Server {
        timeout(Duration::from_secs(seconds), pending::<()>()).map(move |_| Ok(name)).boxed()
    }

    fn refuses() -> Server {
        ready(Err(PullError::Registry { url: String::new(), status: 405 })).boxed()
    }

    /// Returns the server that won, and the elapsed seconds.
    async fn race(health: &MirrorHealth, mirror: Server, upstream: Server) -> (Option<&'static str>, u64) {
        let start = Instant::now();
        (health.fetch(Content::Manifest, mirror, upstream).await.ok(), start.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn dead_mirror_delays_one_request_and_is_tried_again_later() {
        let health = MirrorHealth::default();
        assert_eq!(race(&health, pending().boxed(), responds("hub", 0)).await, (Some("hub"), 3));
        assert_eq!(race(&health, pending().boxed(), responds("hub", 0)).await, (Some("hub"), 0));
        tokio::time::advance(DEMOTED_FOR).await;
        assert_eq!(race(&health, responds("mirror", 2), responds("hub", 0)).await, (Some("mirror"), 2));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_mirror_is_awaited_when_the_upstream_cannot_help() {
        let health = MirrorHealth::default();
        let image = Box::new("r.test/web".parse().unwrap());
        let silent = ready(Err(PullError::Stalled { image, url: String::new(), seconds: 0 })).boxed();
        for upstream in [pending().boxed(), silent] {
            assert_eq!(race(&health, responds("mirror", 15), upstream).await, (Some("mirror"), 15));
        }
        assert!(health.fetch(Content::Blob, responds("mirror", 15), refuses()).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn dead_mirror_does_not_hide_a_refusal_and_can_recover_early() {
        let health = MirrorHealth::default();
        assert_eq!(race(&health, pending().boxed(), refuses()).await, (None, 7));
        assert_eq!(race(&health, pending().boxed(), refuses()).await, (None, 1));
        assert_eq!(race(&health, responds("mirror", 0), refuses()).await, (Some("mirror"), 0));
        assert!(!health.is_demoted());
    }
}
