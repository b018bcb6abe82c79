//! Defines the context that the root actor gives to the jobs and actors of a cluster member.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, select_all};
use mill_control::prefetch::{REPAIRS_WAIT_MAX, is_failing_over};
use mill_drivers::node_drivers::NodeDrivers;
use mill_drivers_pki::identity::Identity;
use mill_drivers_pki::node_directory::NodeDirectory;
use mill_drivers_runtime::images::architecture;
use mill_fsm::Cluster;
use mill_fsm::level::{
    APPLICATIONS, CONTAINER_NETWORK, MESH_KEYS, MIRROR_CHANGES, MIRRORS, PRIVILEGES, PROJECT_UPDATES,
    ROTATED_KEYS,
};
use mill_model::node::{NodeFacts, NodeOffer};
use mill_model::{
    ClusterKeyId, Ipv4Net, NodeName, Privileges, Resources, Roles, Timestamp, Timings, TlsKeyPin,
};
use tokio::sync::watch;

use crate::channels::Channels;
use crate::kit::{Actor, ActorContext, ChildError, Job};
use crate::raft::{LogClient, PublishedState};
use crate::rpc::Peers;

/// Settings of a node, given by its operator.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Name of the node, unless `init` sets another.
    pub name: NodeName,
    /// Address at which other nodes reach this one, unless `init` or `join` sets another.
    pub advertise: IpAddr,
    /// True if the operator set the address. False if it was detected.
    pub advertise_said: bool,
    pub listen: SocketAddr,
    /// The local control socket.
    pub socket: PathBuf,
    /// Resources that the node has for containers.
    pub capacity: Resources,
    /// Privileges that every deployer may use on this node, beyond those that all containers have.
    pub allowed: Privileges,
    /// The paths that containers may mount. The devices come from the CDI driver instead.
    pub offer: NodeOffer,
    /// Directories and sockets of Mill and containerd, which project-scoped tokens can't mount.
    pub private_paths: Vec<PathBuf>,
    /// Parent cgroup of the containers.
    pub cgroup_parent: String,
    /// Version of this binary.
    pub version: String,
}

/// A node that has an identity, as its background jobs see it.
pub struct MemberContext {
    pub identity: Identity,
    /// Pin of this node's own TLS key.
    pub tls_key: TlsKeyPin,
    pub settings: Settings,
    pub home: Arc<NodeDirectory>,
    pub outside: NodeDrivers,
    pub published: PublishedState,
    pub channels: Arc<Channels>,
    /// Connections to other nodes.
    pub peers: Peers,
    pub timings: Arc<Timings>,
}

/// A member with its replicated log.
#[derive(Clone)]
pub struct JobContext {
    pub node: Arc<MemberContext>,
    pub log: LogClient,
}

impl JobContext {
    /// Starts a job as a child of `parent`.
    pub fn spawn<J: Job>(
        &self,
        parent: &ActorContext<impl Actor>,
        name: &str,
        create: fn(Self) -> J,
    ) -> Result<(), ChildError> {
        let context = self.clone();
        parent.spawn_job(name, move || create(context.clone()))
    }
}

impl MemberContext {
    pub fn cluster(&self) -> Arc<Cluster> {
        Arc::clone(&self.published.cluster.borrow())
    }

    /// Waits until the state is so.
    pub async fn until(&self, is_so: impl FnMut(&Arc<Cluster>) -> bool) {
        // The sender lives as long as this value.
        drop(self.published.cluster.subscribe().wait_for(is_so).await);
    }

    /// Waits until `find` returns a value. It is called after each change of the state, the role, the keys or the other nodes.
    pub(crate) async fn until_some<T>(&self, mut find: impl FnMut() -> Option<T>) -> T {
        loop {
            let changed = self.next_change();
            if let Some(found) = find() {
                return found;
            }
            changed.await;
        }
    }

    /// Lets the services of a failover start before a repair competes for the disks and the network.
    pub(crate) async fn yield_to_failovers(&self) {
        let is_busy =
            || is_failing_over(&self.cluster(), &self.published.down_nodes(&self.timings), self.now());
        let _ = tokio::time::timeout(REPAIRS_WAIT_MAX, self.until_some(|| (!is_busy()).then_some(()))).await;
    }

    /// Waits until the time that `due` returns has come. It is called as in [`Self::until_some`].
    pub(crate) async fn until_due(&self, mut due: impl FnMut() -> Option<Timestamp>) {
        loop {
            let changed = self.next_change();
            match due().map(|due| due.since(self.now())) {
                Some(Duration::ZERO) => return,
                // The machine's clock may be set meanwhile.
                Some(left) => _ = tokio::time::timeout(left.min(self.timings.backup_look), changed).await,
                None => changed.await,
            }
        }
    }

    /// Returns a future that is ready after the first change since this call.
    fn next_change(&self) -> impl Future<Output = ()> + use<> {
        fn changed<T: Send + Sync + 'static>(channel: &watch::Sender<T>) -> BoxFuture<'static, ()> {
            let mut receiver = channel.subscribe();
            Box::pin(async move { _ = receiver.changed().await })
        }
        let Self { published, channels, .. } = self;
        let changes = [
            changed(&published.cluster),
            changed(&published.role),
            changed(&channels.seen),
            changed(&channels.mesh_keys),
            changed(&channels.keys_in_use),
            changed(&channels.is_unsealed),
        ];
        select_all(changes).map(drop)
    }

    /// Waits until this node doesn't lead.
    pub(crate) async fn until_deposed(&self) {
        drop(self.published.role.subscribe().wait_for(|role| !role.is_leading).await);
    }

    pub fn now(&self) -> Timestamp {
        self.outside.drivers.clock.now()
    }

    pub fn is_leading(&self) -> bool {
        self.published.role.borrow().is_leading
    }

    /// Returns true if this node uses the newest keys of this state.
    pub(crate) fn follows_keys(&self, cluster: &Cluster) -> bool {
        let used = self.channels.keys_in_use.borrow();
        used.ca == cluster.ca_certificate && used.cluster_key == newest_cluster_key(cluster)
    }

    /// Returns true if this node leads, and can open the cluster's encrypted values.
    pub(crate) fn leads_with_keys(&self, cluster: &Cluster) -> bool {
        self.is_leading() && self.follows_keys(cluster) && !self.outside.drivers.seal.is_sealed()
    }

    /// Describes this node, without the fields that some node of this state doesn't understand yet.
    pub fn facts(&self, cluster: &Cluster) -> NodeFacts {
        let Self { identity, settings, .. } = self;
        let has_keys = cluster.level >= if identity.mesh.is_some() { MESH_KEYS } else { ROTATED_KEYS };
        NodeFacts {
            id: identity.node,
            name: identity.name.clone(),
            advertise: identity.advertise,
            capacity: settings.capacity,
            version: settings.version.clone(),
            roles: cluster.nodes.get(&identity.node).map_or_else(Roles::default, |node| node.facts.roles),
            mesh_keys: if has_keys { self.channels.mesh_keys.borrow().clone() } else { vec![] },
            allowed: if cluster.level >= PRIVILEGES {
                settings.allowed.clone()
            } else {
                Privileges::default()
            },
            offer: if cluster.level >= APPLICATIONS {
                NodeOffer {
                    mounts: settings.offer.mounts.clone(),
                    devices: self.outside.drivers.devices.list(),
                    used_networks: self.used_networks(cluster),
                    mirrors: settings.offer.mirrors && cluster.level >= MIRRORS,
                    large_sectors: settings.offer.large_sectors && cluster.level >= MIRROR_CHANGES,
                    architecture: (cluster.level >= PROJECT_UPDATES).then(|| architecture().to_owned()),
                }
            } else {
                NodeOffer::default()
            },
            tls_key: (cluster.level >= ROTATED_KEYS).then_some(self.tls_key),
        }
    }

    /// Returns the node's routes without those to containers.
    fn used_networks(&self, cluster: &Cluster) -> Vec<Ipv4Net> {
        if cluster.level < CONTAINER_NETWORK {
            return vec![];
        }
        let is_own =
            |network: &Ipv4Net| cluster.settings.container_network.is_some_and(|it| it.contains(network));
        self.settings.offer.used_networks.iter().copied().filter(|network| !is_own(network)).collect()
    }
}

/// Returns the newest cluster key of a state. `None` stands for the first one.
pub(crate) fn newest_cluster_key(cluster: &Cluster) -> Option<ClusterKeyId> {
    cluster.keys.cluster_key.as_ref().map(|key| key.id)
}
