//! WireGuard by this process: a thread between a TUN device and UDP sockets.
//!
//! One thread, whatever the machine has: with more, boringtun was slower on two cores, and a node has other work. The
//! device stays when the process ends; what is sent meanwhile is lost, and sockets that are bound to the mesh don't notice.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use mill_model::Ipv4Net;
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use rustix::io::Errno;
use tracing::subscriber::NoSubscriber;

use super::link::{Links, Owner};
use super::{Change, Mesh, MeshBackend, MeshError, MeshSpec, PathMtus, Peers, aside, path, refused, routes};
use carrier::Carrier;
use mill_drivers_pki::mesh_keys::MeshKeys;
use sockets::Sockets;

mod carrier;
mod peers;
mod sockets;
mod tun;

/// Interval at which the protocol's timers are checked. All its times are whole seconds.
const TICK: Duration = Duration::from_secs(1);

/// An interface that this process carries. Clones are the same one.
#[derive(Debug, Clone)]
pub struct TunnelMesh {
    links: Links,
    keys: MeshKeys,
    carried: Arc<Mutex<Option<CarriedDevice>>>,
}

/// A device, and the thread that has it.
#[derive(Debug)]
struct CarriedDevice {
    name: String,
    index: u32,
    thread: Thread,
}

impl TunnelMesh {
    /// Creates the driver for the node whose directory is `home`.
    pub fn new(home: &Path) -> Self {
        let links = Links { owner: Owner::of(home), kind: "tun" };
        Self { links, keys: MeshKeys::of(home), carried: Arc::default() }
    }

    fn settle(&self, wanted: MeshSpec) -> Result<Vec<Change>, MeshError> {
        let key = self.keys.find(&wanted.interface.key)?;
        let mut carried = self.carried.lock().unwrap_or_else(PoisonError::into_inner);
        let spec = wanted.clone();
        let mut changes = vec![];
        let name = &spec.interface.name;
        let found = self.links.find(name, &mut changes)?;
        let is_carried = |of: &mut CarriedDevice| {
            of.name == *name
                && found.as_ref().is_some_and(|link| link.index == of.index)
                && !of.thread.has_ended()
        };
        // Before another is opened: a device has one user, and a port.
        drop(carried.take_if(|of| !is_carried(of)));
        let (link, of) = match (found, &mut *carried) {
            (Some(link), Some(of)) => (link, of),
            _ => {
                let tun = |source| MeshError::Tun { name: name.clone(), source: Arc::new(source) };
                let device = tun::open(name).map_err(tun)?;
                let link = self.links.find(name, &mut changes)?;
                let link = link.ok_or(Errno::NODEV).map_err(refused("make an interface"))?;
                let thread = Thread::start(device).map_err(tun)?;
                changes.push(Change::Interface(name.clone()));
                let index = link.index;
                (link, carried.insert(CarriedDevice { name: name.clone(), index, thread }))
            }
        };
        changes.extend(of.thread.ask(move |carrier| carrier.settle(&wanted, &key))??);
        self.links.settle(&link, &spec, &mut changes)?;
        Ok(changes)
    }
}

/// Checks that this machine provides TUN devices.
pub(super) fn can_be_had() -> Result<(), MeshError> {
    tun::look().map_err(|source| MeshError::Tun { name: String::new(), source: Arc::new(source) })
}

#[async_trait]
impl Mesh for TunnelMesh {
    async fn networks(&self) -> Result<Vec<Ipv4Net>, MeshError> {
        let owner = self.links.owner.clone();
        aside(move || routes::networks(&owner)).await
    }

    async fn kind(&self) -> Result<MeshBackend, MeshError> {
        Ok(MeshBackend::Userspace)
    }

    async fn apply(&self, wanted: &MeshSpec) -> Result<Vec<Change>, MeshError> {
        let (this, wanted) = (self.clone(), wanted.clone());
        aside(move || this.settle(wanted)).await
    }

    async fn clear(&self) -> Result<Vec<Change>, MeshError> {
        let this = self.clone();
        aside(move || {
            let mut carried = this.carried.lock().unwrap_or_else(PoisonError::into_inner);
            *carried = None;
            this.links.clear()
        })
        .await
    }

    async fn peers(&self) -> Result<Peers, MeshError> {
        let this = self.clone();
        aside(move || {
            let carried = this.carried.lock().unwrap_or_else(PoisonError::into_inner);
            let Some(carried) = &*carried else { return Ok(Peers::new()) };
            let found = carried.thread.ask(|carrier| carrier.found())?;
            Ok(found.peers.into_iter().map(|(key, peer)| (key, peer.state)).collect())
        })
        .await
    }

    async fn fit(&self, wanted: &MeshSpec, patience: Duration) -> Result<PathMtus, MeshError> {
        path::fit(wanted, patience).await
    }
}

/// Something to do between two packets.
type Order = Box<dyn FnOnce(&mut Carrier) + Send>;

/// The thread that has a device. Dropped, it ends, and the device is free.
#[derive(Debug)]
struct Thread {
    /// None once it is to end.
    orders: Option<mpsc::Sender<Order>>,
    wake: Arc<OwnedFd>,
    handle: Option<JoinHandle<()>>,
}

impl Thread {
    fn start(tun: OwnedFd) -> io::Result<Self> {
        let wake = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
        let (orders, waiting) = mpsc::channel();
        let woken = Arc::clone(&wake);
        let handle = std::thread::Builder::new()
            .name("mesh".to_owned())
            .spawn(move || run(&mut Carrier::new(tun), &waiting, &woken))?;
        Ok(Self { orders: Some(orders), wake, handle: Some(handle) })
    }

    /// Has it do something, and waits for the answer: microseconds, a batch of packets at most.
    fn ask<R: Send + 'static>(
        &self,
        order: impl FnOnce(&mut Carrier) -> R + Send + 'static,
    ) -> Result<R, MeshError> {
        let (answer, answered) = mpsc::channel();
        let order: Order = Box::new(move |carrier| drop(answer.send(order(carrier))));
        let sent = self.orders.as_ref().and_then(|orders| orders.send(order).ok());
        self.wake();
        sent.and_then(|()| answered.recv().ok()).ok_or(MeshError::Ended)
    }

    /// Its device was removed, or it has panicked.
    fn has_ended(&self) -> bool {
        self.handle.as_ref().is_none_or(JoinHandle::is_finished)
    }

    fn wake(&self) {
        // Full only if it is awake.
        let _ = rustix::io::write(&self.wake, &1_u64.to_ne_bytes());
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        self.orders = None;
        self.wake();
        if let Some(handle) = self.handle.take() {
            let _ = handle.join();
        }
    }
}

/// Carries packets until all senders of orders are gone, or the device is.
fn run(carrier: &mut Carrier, orders: &mpsc::Receiver<Order>, woken: &OwnedFd) {
    // boringtun warns of every peer that doesn't answer, each five seconds; how it goes with peers is asked for.
    let _quiet = tracing::subscriber::set_default(NoSubscriber::default());
    let mut ticked = Instant::now();
    loop {
        let Ok([is_woken, has_outgoing, has_v4, has_v6]) =
            wait(carrier, woken, TICK.saturating_sub(ticked.elapsed()))
        else {
            return;
        };
        let mut count = [0; 8];
        if is_woken && rustix::io::read(woken, &mut count).is_ok() {
            loop {
                match orders.try_recv() {
                    Ok(order) => order(carrier),
                    Err(mpsc::TryRecvError::Empty) => break,
                    Err(mpsc::TryRecvError::Disconnected) => return,
                }
            }
        }
        if has_outgoing && carrier.carry_out().is_err() {
            return;
        }
        if has_v4 {
            carrier.carry_in(|sockets| Some(sockets.v4()));
        }
        if has_v6 {
            carrier.carry_in(Sockets::v6);
        }
        if ticked.elapsed() >= TICK {
            ticked = Instant::now();
            carrier.tick();
        }
    }
}

/// Waits until there is something to do, at most so long. Returns for the orders, the device and the two sockets
/// whether they are worth reading.
fn wait(carrier: &Carrier, woken: &OwnedFd, longest: Duration) -> Result<[bool; 4], Errno> {
    let sockets = carrier.sockets();
    let v4 = sockets.map_or(woken, |sockets| sockets.v4());
    let v6 = sockets.and_then(|sockets| sockets.v6()).unwrap_or(woken);
    // A device is listened to only when its packets can go somewhere.
    let tun = if sockets.is_some() { carrier.tun() } else { woken };
    let mut all = [woken, tun, v4, v6].map(|one| PollFd::from_borrowed_fd(one.as_fd(), PollFlags::IN));
    let longest = Timespec::try_from(longest).map_err(|_| Errno::INVAL)?;
    match poll(&mut all, Some(&longest)) {
        Ok(_) | Err(Errno::INTR) => Ok(all.map(|one| !one.revents().is_empty())),
        Err(errno) => Err(errno),
    }
}
