//! Defines the reasons for refusing a command, which then changes nothing.

use mill_model::names::ReceiverName;
use mill_model::{
    AllocId, DeployId, NodeId, NodeName, Pin, ProjectName, RegistryHost, SecretId, Timestamp, TokenId,
    TokenName, VolumeId, Workload, WorkloadName, limits,
};
use thiserror::Error;

use crate::deploy::StepState;
use crate::invariants::InvariantViolation;
use crate::quota::QuotaError;
use crate::secret::SecretUser;
use crate::volume_kind::{Operation, Refusal};

/// A command that every node refuses alike.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Rejected {
    /// The cluster exists already.
    #[error("the cluster is already initialised")]
    AlreadyBootstrapped,
    /// There is no cluster yet.
    #[error("the cluster is not initialised")]
    NotBootstrapped,
    /// A node of this id was never registered.
    #[error("there is no node {0}")]
    NoSuchNode(NodeId),
    /// Another node has this name.
    #[error("node {0} has this name already")]
    NameTaken(NodeId),
    /// Another node is reached there.
    #[error("{address} is already used by node `{node}`")]
    AddressTaken { address: std::net::IpAddr, node: NodeName },
    /// As many machines as can speak with each other.
    #[error("the cluster has {} nodes, and no more can join", limits::NODES_MAX)]
    TooManyNodes,
    /// Every address of the mesh is a node's.
    #[error("the mesh {mesh} has no address left")]
    MeshFull { mesh: ipnet::Ipv4Net },
    /// No node would be left to take part in consensus.
    #[error("`{0}` is the last primary node")]
    LastManager(NodeName),
    /// More labels than are useful for choosing nodes.
    #[error("a node has at most {} labels", limits::LABELS_PER_NODE_MAX)]
    TooManyLabels,
    /// Never deployed, or forgotten.
    #[error("there is no project `{0}`")]
    NoSuchProject(ProjectName),
    /// The project has no such service or task.
    #[error("there is no service or task `{0}`")]
    NoSuchWorkload(WorkloadName),
    /// Never begun, or forgotten.
    #[error("there is no deploy {0}")]
    NoSuchDeploy(DeployId),
    /// It has an outcome.
    #[error("deploy {0} has ended")]
    DeployEnded(DeployId),
    /// It waits or its steps aren't all ended.
    #[error("deploy {0} still has work to do")]
    DeployUnfinished(DeployId),
    #[error("deploy {0} of this project is queued or running")]
    DeployUnderWay(DeployId),
    /// The request was planned for an earlier revision.
    #[error("another deploy of `{0}` has begun meanwhile")]
    ProjectChanged(ProjectName),
    /// More deploys of one project wait than make sense.
    #[error("too many deploys of this project are waiting")]
    TooManyDeploys,
    /// A step's state leads only forwards.
    #[error("a step can't go from {from} to {to}")]
    StepBackwards { from: StepState, to: StepState },
    #[error("deploy #{0} isn't at that step")]
    NoTrial(DeployId),
    /// The random part of an id was drawn twice.
    #[error("an alloc `{0}` exists already")]
    AllocExists(AllocId),
    /// Too many tasks of the project wait or run.
    #[error(
        "the limit of {} queued or running tasks in `{project}` is reached",
        limits::TASKS_PER_PROJECT_MAX
    )]
    TooManyTasks { project: ProjectName },
    /// Too many tasks wait or run.
    #[error("the cluster's limit of {} queued or running tasks is reached", limits::TASKS_MAX)]
    TasksFull,
    #[error(transparent)]
    Quota(#[from] QuotaError),
    /// A task would have a service's name.
    #[error("`{0}` is a service")]
    NotATask(Workload),
    #[error("`{0}` is a replica of a service")]
    Replica(AllocId),
    /// Never spawned, called off, or forgotten.
    #[error("there is no task `{0}`")]
    NoSuchTask(AllocId),
    /// No service or deploy asks for this version any more.
    #[error("no service or deploy needs the version of `{0}`")]
    VersionUnknown(AllocId),
    /// The node has no room for it.
    #[error("node {node} has no capacity for `{alloc}`")]
    NoCapacity {
        node: NodeId,
        /// The first alloc that doesn't fit.
        alloc: AllocId,
    },
    /// Services, allocs or deploys of it are left.
    #[error("project `{0}` is still in use")]
    ProjectInUse(ProjectName),
    /// A service of this name runs; a task can take it once that is gone.
    #[error("`{0}` is a running service: remove it in a deploy of its own before a task takes its name")]
    KindChanged(WorkloadName),
    /// A deploy's target names another project.
    #[error("the deploy's config belongs to another project")]
    WrongProject,
    /// Never set, or deleted.
    #[error("there is no secret `{0}`")]
    NoSuchSecret(SecretId),
    #[error("the secret `{0}` no longer exists")]
    SecretGone(Pin),
    #[error("the secret `{0}` has changed meanwhile")]
    SecretChanged(SecretId),
    #[error("the secret `{0}` belongs to another project")]
    SecretOfAnother(SecretId),
    /// Something would be without it.
    #[error("the secret `{secret}` is in use")]
    SecretUsed {
        secret: SecretId,
        /// By what, as [`crate::Cluster::secret_users`] has them.
        users: Vec<SecretUser>,
    },
    /// No value, or one beyond what is kept.
    #[error("an encrypted secret can have at most {} bytes, this has {length}", limits::SEALED_BYTES_MAX)]
    SecretSize { length: usize },
    /// There are as many secrets as are kept.
    #[error("the limit of {} secrets is reached", limits::SECRETS_MAX)]
    TooManySecrets,
    /// All versions together take as much room as they may.
    #[error("the total size of all secrets is limited to {} MiB", limits::SECRETS_BYTES_MAX >> 20)]
    SecretsFull,
    /// Never created, or deleted.
    #[error("there is no volume `{0}`")]
    NoSuchVolume(VolumeId),
    /// It has one writer at a time.
    #[error("`{by}` uses the volume `{volume}`")]
    VolumeUsed {
        volume: VolumeId,
        /// The service or task.
        by: Workload,
    },
    /// Its data is on another node, or about to be removed.
    #[error("the volume `{volume}` is on node `{node}`")]
    VolumeElsewhere { volume: VolumeId, node: NodeName },
    /// No node could run a container with both.
    #[error("the volumes `{first}` and `{other}` are on different nodes")]
    VolumesApart {
        /// One of them.
        first: VolumeId,
        other: VolumeId,
    },
    /// Several replicas would write to it.
    #[error("`{service}` has the volume `{volume}`, which only one replica can use")]
    VolumeReplicas { service: WorkloadName, volume: VolumeId },
    /// More volumes than are kept.
    #[error("the limit of {} volumes is reached", limits::VOLUMES_MAX)]
    TooManyVolumes,
    #[error(transparent)]
    Data(#[from] DataRefusal),
    #[error("the limit of {} notification receivers is reached", limits::RECEIVERS_MAX)]
    TooManyReceivers,
    #[error("a cluster keeps the records of at most {} domains", mill_model::domain::DOMAINS_MAX)]
    TooManyDomains,
    #[error("there is no receiver `{0}`")]
    NoSuchReceiver(ReceiverName),
    /// Visitors of the other project would be led to this one.
    #[error("`{route}` is a route of `{by}`")]
    RouteTaken {
        /// Its host and path.
        route: String,
        /// The service that has it.
        by: Workload,
    },
    /// The deployer may not deploy the project that has the host.
    #[error("the host `{host}` belongs to `{by}`")]
    HostTaken {
        host: String,
        /// A service that has a route there.
        by: Workload,
    },
    /// Another project publishes a port of the nodes.
    #[error("port {port} is published by `{by}`")]
    PortTaken { port: mill_model::route::NodePort, by: Workload },
    #[error("a cluster publishes at most {most} ports")]
    TooManyPorts { most: usize },
    #[error("Mill uses port {port} for {purpose}")]
    PortReserved { port: mill_model::route::NodePort, purpose: &'static str },
    #[error("custom certificates are limited to {} hosts", mill_model::limits::OWN_CERTIFICATE_NAMES_MAX)]
    TooManyCertificates,
    #[error("no certificate was added for `{0}`")]
    NoSuchCertificate(String),
    /// Every address of services is taken.
    #[error("the services' network {network} has no address left")]
    ServicesFull { network: ipnet::Ipv4Net },
    #[error(transparent)]
    Network(#[from] NetworkRefusal),
    /// An account or a certificate comes from an ACME server that the cluster doesn't use any more.
    #[error("the cluster's certificate issuer has changed")]
    IssuerReplaced,
    /// Another token has this name.
    #[error("a token named `{0}` already exists")]
    TokenNameTaken(TokenName),
    /// The random part of a token was drawn twice.
    #[error("this token exists already")]
    TokenExists,
    /// More tokens than make sense.
    #[error("the limit of {} tokens is reached", limits::TOKENS_MAX)]
    TooManyTokens,
    /// Never made, or revoked.
    #[error("there is no token {0}")]
    NoSuchToken(TokenId),
    /// A join token has admitted as many machines as it was made for.
    #[error("join token `{0}` is used up")]
    JoinTokenUsedUp(TokenName),
    /// Without this token, no new tokens could be created over the network.
    #[error("`{0}` is the last admin token")]
    LastAdmin(TokenName),
    /// The CA before this one is still trusted: two at a time are enough.
    #[error("the previous CA is trusted until {0}")]
    CaRetiring(Timestamp),
    /// New keys were made for other nodes or other keys than there are now.
    #[error("the cluster's nodes or keys have changed meanwhile")]
    KeysChanged,
    /// A value was encrypted with a cluster key that was replaced.
    #[error("the cluster key was replaced meanwhile")]
    KeyReplaced,
    #[error("the cluster has {} images, and no more can be pushed", limits::PUSHED_IMAGES_MAX)]
    TooManyImages,
    #[error("the cluster has no such version of the image `{0}`")]
    NoSuchImage(Workload),
    #[error("this version of the image `{image}` is used by {by}")]
    ImageUsed { image: Workload, by: Workload },
    /// More registries than make sense.
    #[error("the limit of {} registries with credentials is reached", limits::REGISTRIES_MAX)]
    TooManyRegistries,
    /// No credentials were given for it.
    #[error("there are no credentials for registry `{0}`")]
    NoSuchRegistry(RegistryHost),
    /// The key was given for something else.
    #[error("this idempotency key was used for another request")]
    KeyReused,
    /// It would have broken an invariant: a bug, told by an alarm.
    #[error("the command would break an invariant")]
    Invariant(#[source] InvariantViolation),
}

/// A refused change of transfers or backups.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum DataRefusal {
    #[error("the volume `{0}` is being moved, restored or imported")]
    InTransfer(VolumeId),
    #[error("the limit of {} concurrent volume transfers is reached", limits::TRANSFERS_MAX)]
    TooManyTransfers,
    /// It was decided from a state that is past.
    #[error("the volume or its transfer has changed meanwhile")]
    Overtaken,
    #[error("the volume `{0}` is a copy from another environment, and isn't cleaned yet")]
    Uncleaned(VolumeId),
    #[error("the project `{0}` exists")]
    CopyExists(ProjectName),
    #[error("`{0}` is the sealed copy of a rehearsal")]
    SealedCopy(ProjectName),
    #[error("the cluster has no store for backups")]
    NoStore,
    #[error("the cluster has no provider for cloud volumes")]
    NoProvider,
    #[error("`{0}` is a cloud volume that no node has mounted")]
    CloudNotMounted(VolumeId),
    #[error("the volume `{0}` still uses the cluster's provider")]
    ProviderUsed(VolumeId),
    #[error("the volume `{volume}` is {}, and its type can't be changed", if *is_cloud { "a cloud volume" } else { "on its node's own disk" })]
    OtherKind { volume: VolumeId, is_cloud: bool },
    #[error("`{0}` can't be the name of a bind mount's directory and of another volume")]
    NameTaken(VolumeId),
    #[error("`{volume}` can't {operation}")]
    Unsupported {
        volume: VolumeId,
        operation: Operation,
        #[source]
        refusal: Refusal,
    },
    #[error("`{0}` is a directory that the project doesn't mount now")]
    FormerDirectory(VolumeId),
    #[error("this cluster is a rehearsal, so it doesn't write to the backup store or use cloud volumes")]
    Rehearsal,
    #[error("`{0}` has lost its data or its node, and its standby copy may have the newest data")]
    OnlyStandby(VolumeId),
    #[error("`{0}` has lost its data or its node, and its mirror may have the newest data")]
    OnlyMirror(VolumeId),
    #[error("that node has the mirror of `{0}`, so it can't take another copy")]
    MirrorInTheWay(VolumeId),
    #[error("the data of `{0}` is missing from its node")]
    Missing(VolumeId),
}

/// Reason for a permanent stop of applying entries on this node, until it is upgraded or repaired.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Halt {
    /// The entry needs a newer binary.
    #[error("the Raft log was written by a later version than this build of Mill {}", env!("CARGO_PKG_VERSION"))]
    Level { needs: u32 },
    /// The entry's bytes are no entry of this level.
    #[error("a log entry can't be read: {0}")]
    Malformed(&'static str),
    /// The entry's bytes are no protobuf.
    #[error("a log entry can't be decoded")]
    Undecodable(#[source] prost::DecodeError),
}

/// Reason why the container network can't have a range.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NetworkRefusal {
    #[error("the nodes use all of the usual address ranges for containers")]
    NoFreeRange,
    #[error("{range} overlaps with {used}, a network of {by}")]
    Overlap { range: ipnet::Ipv4Net, used: ipnet::Ipv4Net, by: String },
    #[error("containers of {0} have addresses in the present range")]
    InUse(Workload),
}
