//! The real [`Datapath`].

mod changes;
mod network;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use aya::EbpfLoader;
use mill_drivers_system::cgroups::Cgroups;
use mill_drivers_system::error_chain;
use mill_model::container_network::NetworkTable;
use mill_model::isolation::{IsolationTable, RefusedAttempts};
use mill_model::ports::ServiceTable;
use mill_model::{ContainerName, Workload};
use tokio::sync::{Mutex as Queue, watch};
use tracing::info;

use self::changes::{for_containers, local, of_address, system, v4};
use super::layout::{GUARDS, HOSTS, Net};
use super::network::NodeNetwork;
use super::network::firewall::Firewall;
use super::pins::Pins;
use super::programs::loaded;
use super::{
    Attachment, Datapath, DatapathError, DatapathRepair, Entry, InputRules, METADATA_SERVICES, Mapping, Mode,
    NodeNet, OpenedPorts, PathReport, PathTargets, docker, isolation, loopback, maps, netns, openings,
    reserved,
};

/// `mill.bpf.c`, compiled (`cargo xtask bpf`).
static OBJECT: &[u8] = aya::include_bytes_aligned!("mill.bpf.o");

/// Programs in the kernel for the containers of one Mill. Clones share what was chosen at the start.
#[derive(Debug, Clone)]
pub struct KernelDatapath {
    shared: Arc<DatapathState>,
}

#[derive(Debug)]
struct DatapathState {
    /// In the unified hierarchy, what holds the containers' cgroups; `None`: there is no such hierarchy.
    parent: Option<PathBuf>,
    /// Root of the unified hierarchy.
    root: Option<PathBuf>,
    pins: Pins,
    net: Net,
    /// File that keeps the original setting of reserved ports.
    kept: PathBuf,
    choice: OnceLock<Choice>,
    /// Addresses at which containers can reach only DNS.
    metadata: Vec<IpAddr>,
    node: Mutex<Option<NodeNet>>,
    /// The last table, which knows containers that have yet to start. `None`: this process has written none.
    isolation: Mutex<Option<IsolationTable>>,
    /// The map of services as it was last written. Each reconciliation clears this, so that the map is read again.
    services: Mutex<Option<maps::ServiceEntries>>,
    opened: watch::Sender<OpenedPorts>,
    network: Mutex<NodeNetwork>,
    /// True once the cluster is known to have a container network.
    has_network: watch::Sender<bool>,
    network_changes: watch::Sender<()>,
    /// It runs other programs, so it has a lock of its own.
    firewall: Mutex<Firewall>,
    /// Held while something is put right, or an entry changes.
    turn: Mutex<()>,
    /// Waited for before `turn` is: a hundred containers that start at once need no thread each to wait on.
    queue: Arc<Queue<()>>,
}

/// Mapping mode and programs that this kernel supports.
#[derive(Debug, Clone)]
struct Choice {
    mode: Mode,
    /// The programs that it takes: all, all but those for the node's own processes, the guards alone, or none.
    programs: Vec<&'static str>,
}

impl KernelDatapath {
    /// For the containers below the parent of these cgroups. `state` is a directory of this Mill's own for what doesn't
    /// survive a reboot.
    pub fn new(cgroups: &Cgroups, state: &Path) -> Self {
        Self::with_metadata(cgroups, state, METADATA_SERVICES.to_vec())
    }

    /// The same in a cloud whose metadata services are at these addresses.
    pub fn with_metadata(cgroups: &Cgroups, state: &Path, metadata: Vec<IpAddr>) -> Self {
        let shared = DatapathState {
            parent: cgroups.unified_parent(),
            root: cgroups.unified_root().map(Path::to_owned),
            pins: Pins::of(cgroups.parent()),
            net: Net::of(cgroups.parent()),
            kept: state.join("reserved-ports"),
            choice: OnceLock::new(),
            metadata,
            node: Mutex::new(None),
            isolation: Mutex::default(),
            services: Mutex::default(),
            opened: watch::Sender::default(),
            network: Mutex::new(NodeNetwork::new(Pins::of(cgroups.parent()), cgroups.parent())),
            has_network: watch::Sender::default(),
            network_changes: watch::Sender::default(),
            firewall: Mutex::new(Firewall::new(state)),
            turn: Mutex::new(()),
            queue: Arc::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Finds out whether this kernel can, by doing it: loads and attaches, or finds attached. What is chosen holds for as
    /// long as this process lives; only the first call chooses.
    pub async fn choose(&self) -> Mode {
        let choice = match self.try_with_hosts().await {
            Ok(programs) => Choice { mode: Mode::Kernel, programs },
            Err(reason) => {
                info!(
                    reason,
                    "only containers reach services by their addresses, not this machine's own processes"
                );
                match self.try_out(for_containers()).await {
                    Ok(()) => Choice { mode: Mode::Kernel, programs: for_containers() },
                    Err(error) => self.choose_guards(error_chain(&error)).await,
                }
            }
        };
        self.shared.choice.get_or_init(|| choice).mode.clone()
    }

    /// Tries all programs, including those for the node's own processes.
    async fn try_with_hosts(&self) -> Result<Vec<&'static str>, String> {
        netns::cookie()
            .map_err(|error| format!("the kernel doesn't support network namespace cookies: {error}"))?;
        let programs = [for_containers(), HOSTS.to_vec()].concat();
        self.try_out(programs.clone()).await.map(|()| programs).map_err(|error| error_chain(&error))
    }

    /// Selects the remaining features if ports can't be mapped, for this reason.
    async fn choose_guards(&self, reason: String) -> Choice {
        match self.try_out(GUARDS.to_vec()).await {
            Ok(()) => Choice { mode: Mode::Fallback { reason }, programs: GUARDS.to_vec() },
            Err(_) => {
                let reason = format!("{reason}; so containers also reach the cloud's metadata service");
                Choice { mode: Mode::Fallback { reason }, programs: vec![] }
            }
        }
    }

    async fn try_out(&self, programs: Vec<&'static str>) -> Result<(), DatapathError> {
        // What is attached already says nothing of what this process may: entries are looked at.
        let may = move |shared: &DatapathState| {
            shared.attach(&programs).and_then(|_| maps::addresses(&shared.pins))
        };
        self.off_thread(may).await.map(drop)
    }

    /// Finds out whether this kernel would, and leaves nothing behind.
    pub async fn probe() -> Mode {
        let probe = || {
            let object = EbpfLoader::new().load(OBJECT);
            let mut object = object.map_err(|source| DatapathError::Load { source: Arc::new(source) })?;
            for_containers().into_iter().try_for_each(|name| loaded(&mut object, name).map(drop))
        };
        let probed = tokio::task::spawn_blocking(probe).await.unwrap_or(Err(DatapathError::Interrupted));
        match probed {
            Ok(()) => Mode::Kernel,
            Err(error) => Mode::Fallback { reason: error_chain(&error) },
        }
    }

    /// Describes the remains of the datapath on this machine. `None` if there are none.
    pub fn left(&self) -> Option<String> {
        let shared = &self.shared;
        let addresses = loopback::all().ok().flatten().unwrap_or_default();
        let has_addresses = addresses.into_iter().any(|address| shared.net.has(address));
        let is_left = shared.pins.folder().exists()
            || shared.kept.exists()
            || has_addresses
            || shared.firewall().is_left();
        is_left.then(|| shared.pins.folder().display().to_string())
    }

    /// Removes everything: programs, maps, addresses, the reservation of ports.
    ///
    /// # Errors
    /// The system refuses. What was removed is gone.
    pub fn clean(&self) -> Result<(), DatapathError> {
        let shared = &self.shared;
        let _turn = shared.turn.lock().unwrap_or_else(PoisonError::into_inner);
        shared.remove_network()?;
        shared.pins.remove()?;
        for address in shared.own_addresses()? {
            loopback::remove(address).map_err(of_address(address))?;
        }
        reserved::restore(Path::new(reserved::SETTING), &shared.kept).map_err(system(reserved::SETTING))
    }

    fn knows_namespaces(&self) -> bool {
        self.shared.choice.get().is_some_and(|choice| choice.programs.contains(&HOSTS[0]))
    }

    /// The kernel verifies each program, which takes its time.
    async fn off_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce(&DatapathState) -> Result<T, DatapathError> + Send + 'static,
    ) -> Result<T, DatapathError> {
        let shared = Arc::clone(&self.shared);
        let next = Arc::clone(&shared.queue).lock_owned().await;
        // Boxed, so that tokio's task code is compiled once for each result type and not for each caller.
        let work: Box<dyn FnOnce() -> _ + Send> = Box::new(move || {
            let _next = next;
            let _turn = shared.turn.lock().unwrap_or_else(PoisonError::into_inner);
            work(&shared)
        });
        tokio::task::spawn_blocking(work).await.unwrap_or(Err(DatapathError::Interrupted))
    }
}

#[async_trait]
impl Datapath for KernelDatapath {
    fn mode(&self) -> Mode {
        let unknown = || Mode::Fallback { reason: "it wasn't tried".to_owned() };
        self.shared.choice.get().map_or_else(unknown, |choice| choice.mode.clone())
    }

    fn settle(&self, node: NodeNet) {
        *self.shared.node.lock().unwrap_or_else(PoisonError::into_inner) = Some(node);
    }

    fn address(&self) -> Option<Ipv4Addr> {
        let net = self.shared.node.lock().unwrap_or_else(PoisonError::into_inner).clone();
        net.filter(|_| self.mode().is_kernel()).map(|net| v4(local(&net)))
    }

    async fn reconcile(&self) -> Result<Vec<DatapathRepair>, DatapathError> {
        self.off_thread(DatapathState::keep).await
    }

    async fn put(&self, name: &ContainerName, mapping: &Mapping) -> Result<(), DatapathError> {
        let (name, mapping) = (name.clone(), mapping.clone());
        self.off_thread(move |shared| shared.put(name, &mapping)).await
    }

    async fn remove(&self, name: &ContainerName) -> Result<(), DatapathError> {
        let name = name.clone();
        self.off_thread(move |shared| shared.remove(&name)).await
    }

    async fn serve(&self, table: &ServiceTable) -> Result<(), DatapathError> {
        if !self.mode().is_kernel() {
            return Ok(());
        }
        let table = table.clone();
        self.off_thread(move |shared| shared.serve(&table)).await
    }

    async fn isolate(&self, table: &IsolationTable) -> Result<(), DatapathError> {
        if !self.mode().is_kernel() {
            return Ok(());
        }
        let table = table.clone();
        self.off_thread(move |shared| shared.isolate(table)).await
    }

    async fn set_network(&self, table: &NetworkTable) -> Result<(), DatapathError> {
        self.write_network(table.clone()).await
    }

    async fn remove_network(&self) -> Result<(), DatapathError> {
        self.off_thread(DatapathState::remove_network).await
    }

    async fn attach(
        &self,
        name: &ContainerName,
        pid: u32,
        attachment: Option<&Attachment>,
    ) -> Result<(), DatapathError> {
        self.attach_namespace(name.clone(), pid, attachment.cloned()).await
    }

    async fn disconnect(&self, peers: &BTreeSet<SocketAddrV4>) -> Result<usize, DatapathError> {
        let peers = peers.clone();
        self.off_thread(move |shared| Ok(shared.network().disconnect(&peers)?)).await
    }

    async fn probe_paths(&self, targets: PathTargets) -> Result<Option<PathReport>, DatapathError> {
        let skips_net_admins = targets.skips_net_admins;
        let origins =
            self.off_thread(move |shared| Ok(shared.network().path_origins(skips_net_admins)?)).await?;
        let probe = move || origins.map(|origins| origins.probe(&targets));
        tokio::task::spawn_blocking(probe).await.map_err(|_| DatapathError::Interrupted)
    }

    async fn input_rules(&self) -> Option<InputRules> {
        InputRules::read_with_firewalld().await
    }

    fn network_changes(&self) -> watch::Receiver<()> {
        self.shared.network_changes.subscribe()
    }

    async fn follow_network(&self, every: Duration) -> DatapathError {
        let Err(error) = self.keep_network(every).await;
        error
    }

    async fn refusals(&self, known: Vec<Workload>) -> Result<Vec<RefusedAttempts>, DatapathError> {
        if !self.mode().is_kernel() {
            return Ok(vec![]);
        }
        self.off_thread(move |shared| isolation::refusals(&shared.pins, &known)).await
    }

    async fn follow_docker(&self) -> DatapathError {
        if !self.knows_namespaces() {
            return std::future::pending().await;
        }
        docker::follow(self.shared.pins.clone()).await
    }

    async fn follow_openings(&self) -> DatapathError {
        if !self.mode().is_kernel() {
            return std::future::pending().await;
        }
        let Err(error) = openings::follow(&self.shared.pins, &self.shared.opened).await;
        error
    }

    fn opened(&self) -> watch::Receiver<OpenedPorts> {
        self.shared.opened.subscribe()
    }

    async fn entries(&self) -> Result<BTreeMap<ContainerName, Entry>, DatapathError> {
        self.off_thread(|shared| match maps::are_there(&shared.pins) {
            true => maps::list(&shared.pins, shared.net, |name| shared.cgroup_of(name)),
            false => Ok(BTreeMap::new()),
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guards_are_attached_without_the_programs_that_map_ports() {
        let parent = format!("/mill-guards-{}", std::process::id());
        let cgroups = Cgroups::detect(&parent).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let datapath = KernelDatapath::new(&cgroups, dir.path());
        assert!(datapath.shared.attach(&GUARDS).unwrap());
        assert!(!datapath.shared.attach(&GUARDS).unwrap(), "they are attached already");
        assert!(datapath.shared.attach(&for_containers()).unwrap(), "another kernel takes the others too");
        assert!(datapath.shared.attach(&GUARDS).unwrap(), "they were replaced");
        assert!(
            !datapath.shared.attach(&for_containers()).unwrap(),
            "running containers kept their mapped ports"
        );
        datapath.clean().unwrap();
        assert_eq!(datapath.left(), None);
        cgroups.remove_parent().unwrap();
    }
}
