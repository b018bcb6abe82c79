//! Follows the ports that programs open.

use std::io;
use std::sync::Arc;

use aya::maps::{Map, MapData, RingBuf};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::layout::OPENINGS;
use super::pins::Pins;
use super::{DatapathError, OpenedPorts, maps};

/// Publishes the opened ports, and again whenever the kernel has opened one. Returns only if that fails.
///
/// The ring only wakes this function. The map is the truth, so a ring that overflowed while no daemon ran loses nothing.
pub(super) async fn follow(
    pins: &Pins,
    opened: &watch::Sender<OpenedPorts>,
) -> Result<std::convert::Infallible, DatapathError> {
    let path = pins.map(OPENINGS);
    let ring = MapData::from_pin(&path).and_then(|map| RingBuf::try_from(Map::RingBuf(map)));
    let failed = |source| DatapathError::System { path: path.clone(), source: Arc::new(source) };
    let mut ring = registered(ring.map_err(maps::failed(OPENINGS))?).map_err(failed)?;
    loop {
        let pins = pins.clone();
        let found = spawn_blocking(move || maps::opened_ports(&pins)).await;
        opened.send_replace(found.unwrap_or(Err(DatapathError::Interrupted))?);
        let mut ready = ring.readable_mut().await.map_err(failed)?;
        while ready.get_inner_mut().next().is_some() {}
        ready.clear_ready();
    }
}

#[expect(unsafe_code, reason = "tokio can't know that a descriptor stays open")]
fn registered(ring: RingBuf<MapData>) -> io::Result<AsyncFd<RingBuf<MapData>>> {
    // SAFETY: the `AsyncFd` owns the ring from here on, and the ring owns its descriptor and never replaces it.
    Ok(unsafe { AsyncFd::register_with_interest(ring, Interest::READABLE) }?)
}
