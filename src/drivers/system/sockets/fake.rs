//! Listeners made up by a test.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use mill_model::ContainerName;
use mill_model::ports::Protocol;

use super::{AbstractListener, Listener, PortFilter, SocketHolder, Sockets, SocketsError};

/// A machine's sockets in memory, shared by its clones.
#[derive(Debug, Default, Clone)]
pub struct FakeSockets {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    listeners: Vec<Listener>,
    abstracts: Vec<AbstractListener>,
    lost: BTreeSet<IpAddr>,
    broken: bool,
}

impl FakeSockets {
    pub fn listen(&self, listener: Listener) {
        self.lock().listeners.push(listener);
    }

    /// A container listens on all addresses, with TCP.
    pub fn container_listens(&self, name: &ContainerName, port: u16) {
        let process = SocketHolder { pid: 4242, name: "app".to_owned(), container: Some(name.clone()) };
        let address = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        self.listen(Listener { port, protocol: Protocol::Tcp, address, process: Some(process) });
    }

    /// A container binds an abstract Unix socket.
    pub fn container_binds(&self, name: &ContainerName, socket: &str) {
        let process = SocketHolder { pid: 4242, name: "app".to_owned(), container: Some(name.clone()) };
        self.lock().abstracts.push(AbstractListener { name: socket.to_owned(), process: Some(process) });
    }

    /// Removes the listeners on `port`.
    pub fn close(&self, port: u16) {
        self.lock().listeners.retain(|listener| listener.port != port);
    }

    /// Can't be read from now on, or can again.
    pub fn be_broken(&self, broken: bool) {
        self.lock().broken = broken;
    }

    /// The machines to which connections were ended.
    pub fn lost(&self) -> BTreeSet<IpAddr> {
        self.lock().lost.clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl Sockets for FakeSockets {
    async fn listeners(&self, ports: &PortFilter) -> Result<Vec<Listener>, SocketsError> {
        let state = self.lock();
        if state.broken {
            let source = std::io::ErrorKind::PermissionDenied.into();
            return Err(SocketsError::Read { path: "/proc/net/tcp".to_owned(), source });
        }
        Ok(state.listeners.iter().filter(|listener| ports.has(listener.port)).cloned().collect())
    }

    async fn taken(&self, ports: &PortFilter) -> Result<BTreeSet<u16>, SocketsError> {
        Ok(self.listeners(ports).await?.iter().map(|listener| listener.port).collect())
    }

    async fn abstract_listeners(&self) -> Result<Vec<AbstractListener>, SocketsError> {
        Ok(self.lock().abstracts.clone())
    }

    async fn disconnect(&self, peers: &BTreeSet<SocketAddrV4>) -> Result<usize, SocketsError> {
        self.lock().lost.extend(peers.iter().map(|peer| IpAddr::V4(*peer.ip())));
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn it_knows_who_listens_until_told_otherwise() {
        let name = |text: &str| text.parse::<ContainerName>().unwrap();
        let sockets = FakeSockets::default();
        sockets.container_listens(&name("web-7k2f.2"), 80);
        let wanted = PortFilter::Range(1, 100);
        let found = sockets.listeners(&wanted).await.unwrap();
        assert!(found[0].is_of(&name("web-7k2f.2")) && !found[0].is_of(&name("web-7k2f.1")));
        assert_eq!(found[0].to_string(), "web-7k2f");
        sockets.be_broken(true);
        assert!(sockets.taken(&wanted).await.is_err());
        sockets.be_broken(false);
        sockets.close(80);
        assert!(sockets.taken(&wanted).await.unwrap().is_empty());
    }
}
