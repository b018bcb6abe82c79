//! Places for visitors. There are only so many, and one client may have a share of them, so that none closes all sites of
//! a node, or the name server in the same process.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use mill_model::limits::{
    INGRESS_CLIENT_CONNECTIONS_MAX, INGRESS_CLIENT_REQUESTS_MAX, INGRESS_CONNECTIONS_MAX,
    INGRESS_REQUESTS_MAX,
};
use tokio::sync::Notify;

/// Connections and open requests of all threads.
#[derive(Debug, Default)]
pub(super) struct Places {
    all: Counts,
    clients: Mutex<HashMap<IpAddr, Weak<Client>>>,
    /// Told when places become scarce.
    pub(super) crowded: Notify,
}

#[derive(Debug, Default)]
struct Counts {
    connections: AtomicUsize,
    requests: AtomicUsize,
}

/// An address that has connections or open requests. It is forgotten when this is dropped.
#[derive(Debug)]
pub(super) struct Client {
    places: Arc<Places>,
    network: IpAddr,
    own: Counts,
}

/// The use of a place.
#[derive(Debug, Clone, Copy)]
pub(super) enum Use {
    Connection,
    Request,
}

impl Use {
    /// The number of places, and a client's share of them.
    const fn limits(self) -> (usize, usize) {
        match self {
            Self::Connection => (INGRESS_CONNECTIONS_MAX, INGRESS_CLIENT_CONNECTIONS_MAX),
            Self::Request => (INGRESS_REQUESTS_MAX, INGRESS_CLIENT_REQUESTS_MAX),
        }
    }

    /// The number of taken places from which on they are scarce.
    const fn scarce_from(self) -> usize {
        self.limits().0 * 4 / 5
    }

    const fn of(self, counts: &Counts) -> &AtomicUsize {
        match self {
            Self::Connection => &counts.connections,
            Self::Request => &counts.requests,
        }
    }
}

/// A place. It is free again when this is dropped.
#[derive(Debug)]
pub(super) struct Place {
    pub(super) client: Arc<Client>,
    used: Use,
}

impl Places {
    pub(super) fn client(self: &Arc<Self>, address: IpAddr) -> Arc<Client> {
        let network = network(address);
        let mut clients = self.clients();
        clients.get(&network).and_then(Weak::upgrade).unwrap_or_else(|| {
            let client = Arc::new(Client { places: Arc::clone(self), network, own: Counts::default() });
            clients.insert(network, Arc::downgrade(&client));
            client
        })
    }

    pub(super) fn taken(&self, used: Use) -> usize {
        used.of(&self.all).load(Ordering::Relaxed)
    }

    /// Returns true if idle visitors should make room for others, and the operator should hear of it.
    pub(super) fn are_scarce(&self) -> bool {
        [Use::Connection, Use::Request].into_iter().any(|used| self.taken(used) >= used.scarce_from())
    }

    fn clients(&self) -> MutexGuard<'_, HashMap<IpAddr, Weak<Client>>> {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Client {
    /// Takes a place. `None`: all are taken, or all that the client may have. A proxy stands for many, and may have all.
    pub(super) fn take(self: Arc<Self>, used: Use, is_proxy: bool) -> Option<Place> {
        let own = used.of(&self.own).fetch_add(1, Ordering::Relaxed);
        let all = used.of(&self.places.all).fetch_add(1, Ordering::Relaxed);
        if all + 1 == used.scarce_from() {
            self.places.crowded.notify_waiters();
        }
        let (most, share) = used.limits();
        let place = Place { client: self, used };
        (all < most && (is_proxy || own < share)).then_some(place)
    }

    pub(super) const fn places(&self) -> &Arc<Places> {
        &self.places
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let mut clients = self.places.clients();
        // The same address may have come again meanwhile.
        if clients.get(&self.network).is_some_and(|client| client.strong_count() == 0) {
            clients.remove(&self.network);
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.used.of(&self.client.own).fetch_sub(1, Ordering::Relaxed);
        self.used.of(&self.client.places.all).fetch_sub(1, Ordering::Relaxed);
    }
}

/// The address by which a client is counted: of IPv6 the network, since its owner can use every address in it.
pub(super) fn network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => {
            let [a, b, c, d, ..] = address.segments();
            Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0).into()
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn one_client_leaves_places_for_others() {
        for used in [Use::Connection, Use::Request] {
            let places = Arc::<Places>::default();
            let greedy =
                |host: u16| places.client([0x2001, 0xdb8, 0, 1, 0, 0, 0, host].into()).take(used, false);
            let held: Vec<Place> = (0..).map_while(greedy).collect();
            assert_eq!(held.len(), used.limits().1);
            assert!(places.client([192, 0, 2, 1].into()).take(used, false).is_some());
            drop(held);
            assert!(places.clients().is_empty(), "clients that left are forgotten");
            assert!(greedy(0).is_some());
        }
    }

    #[test]
    fn proxy_may_take_all_places_and_that_is_told() {
        for used in [Use::Connection, Use::Request] {
            let places = Arc::<Places>::default();
            let told = places.crowded.notified();
            let held: Vec<Place> =
                std::iter::from_fn(|| places.client([10, 0, 0, 1].into()).take(used, true)).collect();
            assert_eq!(held.len(), used.limits().0);
            assert!(places.are_scarce() && told.now_or_never().is_some());
            drop(held);
            assert!(!places.are_scarce());
        }
    }
}
