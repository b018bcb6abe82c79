//! Implements a fake ingress that serves no requests and remembers its table.

use std::collections::BTreeSet;
use std::net::SocketAddrV4;
use std::num::NonZeroU16;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use mill_model::ingress::IngressTable;
use mill_model::ports::Protocol;
use mill_model::route::NodePort;
use mill_model::traffic::{IngressTraffic, RequestSpan};
use tokio::sync::watch;

use super::{Ingress, IngressError, PortOutcome};

/// The fake. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct FakeIngress(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    table: Option<Arc<IngressTable>>,
    taken: Option<u16>,
    open_requests: usize,
    traffic: IngressTraffic,
    is_crowded: watch::Sender<bool>,
}

impl FakeIngress {
    /// The table that is served; `None`: none was given.
    pub fn table(&self) -> Option<Arc<IngressTable>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).table.clone()
    }

    /// Has visitors wait for so many answers of each replica.
    pub fn hold_requests(&self, open: usize) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).open_requests = open;
    }

    /// Counts responses of a replica.
    pub fn answer(&self, replica: SocketAddrV4, status: u16, took: Duration, times: u32) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let traffic = state.traffic.replicas.entry(replica).or_default();
        (0..times).for_each(|_| traffic.count(status, took));
    }

    /// Has visitors take nearly all places, or leave them.
    pub fn crowd(&self, is_crowded: bool) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_crowded.send_replace(is_crowded);
    }

    /// Has another program take a port, or give it back.
    pub fn take_port(&self, port: Option<u16>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).taken = port;
    }
}

#[async_trait]
impl Ingress for FakeIngress {
    async fn ports(&self) -> Vec<PortOutcome> {
        let state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(table) = &state.table else { return vec![] };
        let mut ports: Vec<NodePort> = table.ports.keys().copied().collect();
        if !table.hosts.is_empty() {
            let web = [80, 443].into_iter().filter_map(NonZeroU16::new);
            ports.extend(web.map(|number| NodePort { number, protocol: Protocol::Tcp }));
        }
        let outcome = |port: NodePort| {
            let is_taken = state.taken == Some(port.number.get());
            PortOutcome {
                port,
                failure: is_taken.then(|| format!("port {} is held by nginx", port.number)),
                lacks_address: false,
                addresses: vec![],
            }
        };
        ports.into_iter().map(outcome).collect()
    }

    async fn until_crowded(&self) {
        let mut is_crowded = self.0.lock().unwrap_or_else(PoisonError::into_inner).is_crowded.subscribe();
        // This fake has the sender.
        let _ = is_crowded.wait_for(|is_crowded| *is_crowded).await;
    }

    fn traffic(&self) -> IngressTraffic {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).traffic.clone()
    }

    fn take_spans(&self) -> Vec<RequestSpan> {
        vec![]
    }

    fn open_requests(&self, _: &BTreeSet<SocketAddrV4>) -> usize {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).open_requests
    }

    async fn serve(&self, table: Arc<IngressTable>) -> Result<(), IngressError> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.table = Some(table);
        if *state.is_crowded.borrow() {
            return Err(IngressError::Crowded { connections: 16_000, requests: 0 });
        }
        let taken =
            |port| Err(IngressError::PortTaken { port, protocol: Protocol::Tcp, holder: "nginx".to_owned() });
        state.taken.map_or(Ok(()), taken)
    }
}
