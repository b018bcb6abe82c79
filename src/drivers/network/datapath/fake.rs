//! A datapath in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use mill_model::container_network::NetworkTable;
use mill_model::isolation::{IsolationTable, RefusedAttempts};
use mill_model::ports::ServiceTable;
use mill_model::{ContainerName, Workload};
use tokio::sync::watch;

use super::{
    Attachment, Datapath, DatapathError, DatapathRepair, Entry, Mapping, Mode, NodeNet, OpenedPorts, Pair,
    PathReport, PathTargets,
};

/// Entries of a node in a test. Clones share state, which outlives the Mill that uses it, as the kernel's does.
#[derive(Debug, Clone, Default)]
pub struct FakeDatapath {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    maps: bool,
    broken: bool,
    lies: bool,
    slow: Duration,
    attached: bool,
    node: Option<NodeNet>,
    entries: BTreeMap<ContainerName, Mapping>,
    services: ServiceTable,
    opened: watch::Sender<OpenedPorts>,
}

impl FakeDatapath {
    /// A kernel that can, from the next daemon on; a fresh one can't.
    pub fn be_able(&self) {
        self.lock().maps = true;
    }

    /// Nothing works, or does again. What is attached maps on.
    pub fn be_broken(&self, broken: bool) {
        self.lock().broken = broken;
    }

    /// Each call takes this long.
    pub fn slow_down(&self, each: Duration) {
        self.lock().slow = each;
    }

    /// A lie: it says that there are no entries, or tells the truth again.
    pub fn lie(&self, lies: bool) {
        self.lock().lies = lies;
    }

    /// Simulates another process that removes an entry.
    pub fn forget(&self, name: &ContainerName) {
        self.lock().entries.remove(name);
    }

    /// Simulates a program that binds an undeclared port on all addresses.
    pub fn open(&self, name: &ContainerName, port: Pair) {
        self.lock().opened.send_modify(|opened| _ = opened.entry(name.clone()).or_default().insert(port));
    }

    /// Simulates another process that detaches all programs.
    pub fn detach(&self) {
        self.lock().attached = false;
    }

    pub fn is_attached(&self) -> bool {
        self.lock().attached
    }

    /// The replicas behind service addresses.
    pub fn services(&self) -> ServiceTable {
        self.lock().services.clone()
    }

    /// Returns the entries that the fake holds, regardless of what it reports.
    pub fn held(&self) -> BTreeMap<ContainerName, Mapping> {
        self.lock().entries.clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn ask(&self) -> Result<(), DatapathError> {
        let slow = self.lock().slow;
        if !slow.is_zero() {
            tokio::time::sleep(slow).await;
        }
        match self.lock().broken {
            true => {
                let source = Arc::new(io::ErrorKind::PermissionDenied.into());
                Err(DatapathError::Pins { path: "/fake".into(), source })
            }
            false => Ok(()),
        }
    }
}

#[async_trait]
impl Datapath for FakeDatapath {
    fn mode(&self) -> Mode {
        match self.lock().maps {
            true => Mode::Kernel,
            false => Mode::Fallback { reason: "a fake kernel".to_owned() },
        }
    }

    fn settle(&self, node: NodeNet) {
        self.lock().node = Some(node);
    }

    /// A test's plane has no name server.
    fn address(&self) -> Option<Ipv4Addr> {
        None
    }

    async fn reconcile(&self) -> Result<Vec<DatapathRepair>, DatapathError> {
        self.ask().await?;
        let mut state = self.lock();
        if state.node.is_none() {
            return Err(DatapathError::NotSettled);
        }
        let was_attached = std::mem::replace(&mut state.attached, true);
        Ok((!was_attached).then_some(DatapathRepair::Programs).into_iter().collect())
    }

    async fn put(&self, name: &ContainerName, mapping: &Mapping) -> Result<(), DatapathError> {
        self.ask().await?;
        self.lock().entries.insert(name.clone(), mapping.clone());
        Ok(())
    }

    async fn remove(&self, name: &ContainerName) -> Result<(), DatapathError> {
        self.ask().await?;
        self.lock().entries.remove(name);
        Ok(())
    }

    async fn serve(&self, table: &ServiceTable) -> Result<(), DatapathError> {
        self.ask().await?;
        self.lock().services = table.clone();
        Ok(())
    }

    async fn isolate(&self, _: &IsolationTable) -> Result<(), DatapathError> {
        self.ask().await
    }

    async fn set_network(&self, _: &NetworkTable) -> Result<(), DatapathError> {
        self.ask().await
    }

    async fn remove_network(&self) -> Result<(), DatapathError> {
        self.ask().await
    }

    async fn attach(&self, _: &ContainerName, _: u32, _: Option<&Attachment>) -> Result<(), DatapathError> {
        self.ask().await
    }

    async fn disconnect(&self, _: &BTreeSet<SocketAddrV4>) -> Result<usize, DatapathError> {
        self.ask().await.map(|()| 0)
    }

    async fn probe_paths(&self, _: PathTargets) -> Result<Option<PathReport>, DatapathError> {
        self.ask().await.map(|()| None)
    }

    async fn input_rules(&self) -> Option<super::InputRules> {
        None
    }

    fn network_changes(&self) -> watch::Receiver<()> {
        watch::channel(()).1
    }

    async fn follow_network(&self, _: Duration) -> DatapathError {
        std::future::pending().await
    }

    /// No program of a test connects.
    async fn refusals(&self, _: Vec<Workload>) -> Result<Vec<RefusedAttempts>, DatapathError> {
        self.ask().await.map(|()| vec![])
    }

    async fn follow_docker(&self) -> DatapathError {
        std::future::pending().await
    }

    async fn follow_openings(&self) -> DatapathError {
        std::future::pending().await
    }

    fn opened(&self) -> watch::Receiver<OpenedPorts> {
        self.lock().opened.subscribe()
    }

    async fn entries(&self) -> Result<BTreeMap<ContainerName, Entry>, DatapathError> {
        self.ask().await?;
        let state = self.lock();
        let entry = |mapping: &Mapping| Entry { mapping: mapping.clone(), is_current: true };
        let told = state.entries.iter().filter(|_| !state.lies);
        Ok(told.map(|(name, mapping)| (name.clone(), entry(mapping))).collect())
    }
}
