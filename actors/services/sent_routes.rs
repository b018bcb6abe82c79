//! Tracks up to which log index the data plane's routes are current.
//!
//! # Why
//! During a large deploy, newer routes are nearly always on their way. A stopping replica must not wait for the latest
//! ones, only for the first ones without it.

use std::collections::VecDeque;
use std::sync::Arc;

use mill_model::ingress::IngressTable;

/// The routes that the plane serves and those sent since, oldest first. Each has the last index at which it was current.
#[derive(Default)]
pub(super) struct SentRoutes(VecDeque<(Arc<IngressTable>, u64)>);

impl SentRoutes {
    /// Records that the routes which were sent last are current at `index`.
    pub(super) fn record(&mut self, routes: &Arc<IngressTable>, index: u64) {
        self.0.pop_back_if(|(last, _)| last == routes);
        self.0.push_back((Arc::clone(routes), index));
    }

    /// Returns the index of the routes that the plane serves, and forgets older ones. Without a plane, no request
    /// uses old routes, so the latest count.
    pub(super) fn confirm(&mut self, served: Option<&Arc<IngressTable>>) -> Option<u64> {
        let position = match served {
            None => self.0.len().checked_sub(1)?,
            // The same routes may have been current twice, with others in between.
            Some(served) => {
                let identical = self.0.iter().position(|(routes, _)| Arc::ptr_eq(routes, served));
                identical.or_else(|| self.0.iter().position(|(routes, _)| routes == served))?
            }
        };
        self.0.drain(..position);
        self.0.front().map(|(_, index)| *index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routes(traced_per_million: u32) -> Arc<IngressTable> {
        Arc::new(IngressTable { traced_per_million, ..IngressTable::default() })
    }

    #[test]
    fn index_advances_while_newer_routes_are_on_their_way() {
        let [first, second, first_again] = [routes(1), routes(2), routes(1)];
        let mut sent = SentRoutes::default();
        for (routes, index) in [(&first, 10), (&first, 11), (&second, 12), (&first_again, 13)] {
            sent.record(routes, index);
        }
        assert_eq!(sent.confirm(Some(&routes(9))), None);
        assert_eq!(sent.confirm(Some(&first)), Some(11));
        assert_eq!(sent.confirm(Some(&first_again)), Some(13));
        sent.record(&routes(1), 14);
        assert_eq!(sent.confirm(Some(&first_again)), Some(14), "equal routes aren't sent to the plane again");
        sent.record(&second, 15);
        assert_eq!(sent.confirm(None), Some(15));
    }
}
