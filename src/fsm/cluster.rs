//! The state itself, and questions to it.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet, Vector};
use mill_model::adoption::Adoption;
use mill_model::compose::ProjectOrigin;
use mill_model::mirror::MirrorId;
use mill_model::names::ReceiverName;
use mill_model::spec::Place;
use mill_model::{
    AllocId, ClusterSettings, ContainerSpec, DeployId, ImageId, ImageRef, Networks, NodeId, Pin, ProjectName,
    RegistryHost, SecretId, ServiceSpec, SpecHash, TaskSpec, Timestamp, TokenId, TransferId, VolumeId,
    Workload, WorkloadName,
};

use crate::access::{AuditRecord, RegistryLogin, RetiringCa, Token};
use crate::alloc::Alloc;
use crate::backup::BackupStore;
use crate::backup_watch::BackupWatch;
use crate::certificate::Certificates;
use crate::cloud::Provider;
use crate::data_origin::FormerData;
use crate::deletion::Deletion;
use crate::deploy::Deploy;
use crate::domain::Domain;
use crate::epoch::Epochs;
use crate::event::Event;
use crate::idempotency::IdempotencyRecord;
use crate::image::PushedImage;
use crate::index::{Allocs, Instances, OnNode};
use crate::keys::SharedKeys;
use crate::level::LEVEL;
use crate::mirror::Mirror;
use crate::node::Node;
use crate::notify::Receiver;
use crate::project::Project;
use crate::purge::{Purge, PurgedProject};
use crate::rebalance::Rebalance;
use crate::recovery::VolumeRecovery;
use crate::rehearsal::{Rehearsal, RehearsalEnd};
use crate::retained_secret::RetainedSecret;
use crate::secret::Secret;
use crate::shipping::Shipping;
use crate::spawn::Spawn;
use crate::storage::ProjectStorage;
use crate::timeline::Timeline;
use crate::transfer::{Leftover, Transfer};
use crate::volume::Volume;
use crate::zone::RoundTrips;

/// Everything that all nodes agree on. Cheap to clone: copies share what they have in common.
#[derive(Debug, Clone, PartialEq)]
pub struct Cluster {
    /// Minimum of all members' levels.
    pub level: u32,
    /// Drawn by the first node; empty before that.
    pub id: String,
    /// The leaders' clocks, never decreasing.
    pub time: Timestamp,
    /// The cluster's CA certificate, PEM.
    pub ca_certificate: String,
    /// Its key, sealed to the cluster's, if it was replaced by hand below level 6.
    pub ca_key: Option<Vec<u8>>,
    /// CAs before it that clients may still trust, newest first.
    pub retiring_cas: Vec<RetiringCa>,
    /// The keys that nodes share.
    pub keys: SharedKeys,
    /// Address ranges of nodes and services.
    pub networks: Networks,
    pub nodes: OrdMap<NodeId, Node>,
    pub projects: OrdMap<ProjectName, Project>,
    /// Placed instances, ended ones too until they are forgotten.
    pub allocs: OrdMap<AllocId, Arc<Alloc>>,
    /// Tasks that users started: those that wait for a node, and those whose alloc still exists.
    pub spawns: OrdMap<AllocId, Arc<Spawn>>,
    /// Deploys: waiting, active, and those that the history still names.
    pub deploys: OrdMap<DeployId, Arc<Deploy>>,
    /// Tokens by the SHA-256 of their secret.
    pub tokens: OrdMap<[u8; 32], Token>,
    /// Latest writes with an author, oldest first.
    pub audit: Vector<AuditRecord>,
    /// Latest writes with an idempotency key, oldest first.
    pub once: Vector<IdempotencyRecord>,
    /// Logins of the cluster at registries.
    pub registries: OrdMap<RegistryHost, RegistryLogin>,
    /// Latest events, oldest first.
    pub events: Vector<Event>,
    pub timeline: Timeline,
    /// Addresses of services.
    pub addresses: OrdMap<Workload, Ipv4Addr>,
    /// Addresses that removed services had, the oldest first. Other services get them only when no other is free: a client may
    /// still connect to one, with a password perhaps.
    pub former_addresses: Vector<(Workload, Ipv4Addr)>,
    pub volumes: OrdMap<VolumeId, Volume>,
    pub deletions: OrdMap<VolumeId, Deletion>,
    /// The oldest first.
    pub(crate) former_data: Vector<FormerData>,
    /// Active transfers of volumes, and the latest ended ones.
    pub transfers: OrdMap<TransferId, Transfer>,
    pub leftovers: OrdSet<Leftover>,
    pub mirrors: OrdMap<MirrorId, Mirror>,
    pub backup_store: Option<BackupStore>,
    /// The last time at which a store was removed. Its backups may need the secrets from before.
    pub store_removed_at: Option<Timestamp>,
    pub backup_watches: OrdMap<VolumeId, BackupWatch>,
    /// The last rehearsal of each project.
    pub rehearsals: OrdMap<ProjectName, Rehearsal>,
    /// The result of each project's last rehearsal for a verification.
    pub verified_starts: OrdMap<ProjectName, RehearsalEnd>,
    pub(crate) epochs: Epochs,
    pub recovery: VolumeRecovery,
    /// True for a test restore, which must not affect its original or what that uses.
    pub is_rehearsal: bool,
    pub provider: Option<Provider>,
    /// Receivers of notifications.
    pub receivers: OrdMap<ReceiverName, Receiver>,
    /// `None`: no output is shipped.
    pub shipping: Option<Shipping>,
    /// Origins of Compose projects. One is kept while it has choices, or its project or a volume of that project exists.
    pub origins: OrdMap<ProjectName, ProjectOrigin>,
    /// The users of each project's data. It is kept as long as an origin. See [`Cluster::storage_of`].
    pub(crate) storage: OrdMap<ProjectName, Arc<ProjectStorage>>,
    /// The paths of nodes that projects have mounted for writing, the oldest first. Their files outlive even a purge.
    pub written_paths: Vector<(ProjectName, String)>,
    /// The images that were pulled for services which aren't deployed, the oldest first.
    pub(crate) pulls: Vector<(ProjectName, BTreeMap<WorkloadName, ImageRef>)>,
    /// The purges of each name, the oldest first.
    pub(crate) purges: OrdMap<ProjectName, Vec<Purge>>,
    pub purged_projects: OrdMap<ProjectName, PurgedProject>,
    /// The projects that were taken over from Docker.
    pub adoptions: OrdMap<ProjectName, Adoption>,
    /// Images that were pushed to the cluster.
    pub images: OrdMap<ImageId, PushedImage>,
    /// The nodes that have a copy of each deployed image of a registry. The images have no tags.
    pub registry_copies: OrdMap<ImageRef, OrdSet<NodeId>>,
    /// The times that each node has reported. See [`Self::round_trip`].
    pub round_trips: OrdMap<NodeId, Arc<RoundTrips>>,
    /// True once a node got a zone, or a rebalance was requested. Labels from before an upgrade move no voter.
    pub balances_voters: bool,
    /// Certificates of the hosts that routes name.
    pub certificates: Arc<Certificates>,
    /// The host names whose address records the cluster keeps.
    pub domains: OrdMap<String, Domain>,
    pub settings: ClusterSettings,
    /// The last one; `None` if there was none.
    pub rebalance: Option<Rebalance>,
    pub runnables: OrdMap<SpecHash, Runnable>,
    /// Secrets, sealed. Those without a version are deleted: see [`Cluster::secret`].
    pub(crate) secrets: OrdMap<SecretId, Arc<Secret>>,
    pub retained_secrets: OrdMap<Pin, RetainedSecret>,
    pub(crate) next_node: NodeId,
    pub(crate) next_deploy: DeployId,
    pub(crate) next_event: u64,
    pub(crate) next_token: TokenId,
    pub(crate) next_audit: u64,
    /// Set in a copy that lacks some events: where those of the whole begin.
    pub(crate) oldest_event: Option<u64>,
    /// Derived: allocs of each workload.
    pub(crate) by_workload: OrdMap<Workload, Instances>,
    /// Derived: allocs of each node.
    pub(crate) by_node: OrdMap<NodeId, OnNode>,
    /// Derived: allocs that have ended.
    pub(crate) ended: Allocs,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Runnable {
    /// A service's replica.
    Service(Arc<ServiceSpec>),
    Task(Arc<TaskSpec>),
}

impl Runnable {
    /// Returns the spec of the container.
    pub fn container(&self) -> &ContainerSpec {
        match self {
            Self::Service(spec) => &spec.container,
            Self::Task(spec) => &spec.container,
        }
    }

    /// Returns the nodes on which it may and should run.
    pub fn place(&self) -> &[Place] {
        match self {
            Self::Service(spec) => &spec.place,
            Self::Task(spec) => &spec.place,
        }
    }
}

impl Default for Cluster {
    fn default() -> Self {
        Self {
            level: LEVEL,
            id: String::new(),
            time: Timestamp::default(),
            ca_certificate: String::new(),
            ca_key: None,
            retiring_cas: vec![],
            keys: SharedKeys::default(),
            networks: Networks::default(),
            nodes: OrdMap::new(),
            projects: OrdMap::new(),
            allocs: OrdMap::new(),
            spawns: OrdMap::new(),
            deploys: OrdMap::new(),
            tokens: OrdMap::new(),
            audit: Vector::new(),
            once: Vector::new(),
            registries: OrdMap::new(),
            events: Vector::new(),
            timeline: Timeline::default(),
            addresses: OrdMap::new(),
            former_addresses: Vector::new(),
            volumes: OrdMap::new(),
            transfers: OrdMap::new(),
            leftovers: OrdSet::new(),
            mirrors: OrdMap::new(),
            backup_store: None,
            store_removed_at: None,
            backup_watches: OrdMap::new(),
            rehearsals: OrdMap::new(),
            verified_starts: OrdMap::new(),
            epochs: Epochs::default(),
            recovery: VolumeRecovery::default(),
            is_rehearsal: false,
            provider: None,
            receivers: OrdMap::new(),
            shipping: None,
            origins: OrdMap::new(),
            storage: OrdMap::new(),
            written_paths: Vector::new(),
            deletions: OrdMap::new(),
            former_data: Vector::new(),
            pulls: Vector::new(),
            purges: OrdMap::new(),
            purged_projects: OrdMap::new(),
            adoptions: OrdMap::new(),
            images: OrdMap::new(),
            registry_copies: OrdMap::new(),
            round_trips: OrdMap::new(),
            balances_voters: false,
            certificates: Arc::default(),
            domains: OrdMap::new(),
            settings: ClusterSettings::default(),
            rebalance: None,
            runnables: OrdMap::new(),
            secrets: OrdMap::new(),
            retained_secrets: OrdMap::new(),
            next_node: NodeId(1),
            next_deploy: DeployId(1),
            next_event: 1,
            next_token: TokenId(1),
            next_audit: 1,
            oldest_event: None,
            by_workload: OrdMap::new(),
            by_node: OrdMap::new(),
            ended: Allocs::new(),
        }
    }
}

impl Cluster {
    /// Returns true if `mill init` has created the cluster.
    pub fn is_bootstrapped(&self) -> bool {
        !self.id.is_empty()
    }

    /// The deploy of a project that is under way.
    pub fn active_deploy(&self, project: &ProjectName) -> Option<&Arc<Deploy>> {
        self.deploys.values().find(|deploy| deploy.is_active() && deploy.project == *project)
    }

    /// Returns the active deploys by project. For many projects, one call is enough.
    pub fn active_deploys(&self) -> BTreeMap<&ProjectName, &Arc<Deploy>> {
        let active = self.deploys.values().filter(|deploy| deploy.is_active());
        active.map(|deploy| (&deploy.project, deploy)).collect()
    }

    /// Deploys of a project that wait for their turn, in that order.
    pub fn waiting_deploys<'a>(&'a self, project: &'a ProjectName) -> impl Iterator<Item = &'a Arc<Deploy>> {
        self.deploys.values().filter(move |deploy| deploy.is_waiting() && deploy.project == *project)
    }

    /// Returns a project's deploys that haven't ended: the active one, then those that wait.
    pub fn open_deploys<'a>(&'a self, project: &'a ProjectName) -> impl Iterator<Item = &'a Arc<Deploy>> {
        self.deploys.values().filter(move |deploy| deploy.outcome.is_none() && deploy.project == *project)
    }

    /// Events after the one numbered `after`; `None` if some of them are forgotten.
    pub fn events_after(&self, after: u64) -> Option<impl Iterator<Item = &Event>> {
        let known = after.saturating_add(1) >= self.oldest_event();
        known.then(|| self.events.iter().skip_while(move |event| event.id <= after))
    }

    /// The first event that isn't forgotten.
    pub fn oldest_event(&self) -> u64 {
        let first = || self.events.front().map_or(self.next_event, |event| event.id);
        self.oldest_event.unwrap_or_else(first)
    }

    /// The number that the next event will have.
    pub const fn next_event(&self) -> u64 {
        self.next_event
    }

    /// The number that the next record of the audit log will have.
    pub const fn next_audit(&self) -> u64 {
        self.next_audit
    }

    /// Writes after the one numbered `after`, as far as they aren't forgotten.
    pub fn audit_after(&self, after: u64) -> impl Iterator<Item = &AuditRecord> {
        self.audit.iter().skip_while(move |record| record.id <= after)
    }
}
