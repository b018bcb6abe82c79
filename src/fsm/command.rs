//! Defines the commands that change the state.

use std::collections::BTreeMap;
use std::sync::Arc;

use mill_model::adoption::AdoptionChanges;
use mill_model::compose::ProjectOrigin;
use mill_model::grant::Grant;
use mill_model::maintenance::Maintenance;
use mill_model::names::VolumeName;
use mill_model::node::NodeFacts;
use mill_model::volume::ReplicaPath;
use mill_model::{
    AllocId, AllocStatus, DeployId, ImageId, ImageRef, Issuer, LabelName, Labels, Networks, NodeId, Pin,
    ProjectName, RegistryHost, Role, SecretId, SettingsChange, TaskSpec, Term, Timestamp, TokenId, TokenName,
    TransferId, VolumeId, Workload, WorkloadName,
};

use crate::access::Author;
use crate::alloc::{StopReason, Version};
use crate::backup::{
    BackupFailure, BackupStore, SavedBackup, StateSaved, StorePruned, StoreSchedule, StoreVerified,
};
use crate::certificate::{AcmeAccount, ExternalKey, FinishedOrder, OwnCertificate};
use crate::cloud::CloudCommand;
use crate::deploy::{Outcome, StepReason, StepState};
use crate::domain::DomainChange;
use crate::idempotency::IdempotencyKey;
use crate::image::NewImage;
use crate::image_update::ImageCheck;
use crate::keys::{KeyRotation, ResealedValues};
use crate::mirror::MirrorCommand;
use crate::node::Admission;
use crate::notify::NotifyCommand;
use crate::presence::PresenceReport;
use crate::project_change::{NewDeploy, ProjectChange};
use crate::rebalance::RebalanceEnd;
use crate::rehearsal::RehearsalStep;
use crate::rejected::Rejected;
use crate::shipping::Shipping;
use crate::standby::StandbyStep;
use crate::timeline::Observation;
use crate::transfer::{Leftover, Transfer, TransferStep};
use crate::trial::TrialChange;
use crate::zone::RoundTrips;

/// One record of the replicated log.
#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    /// The leader's wall clock when it proposed.
    pub now: Timestamp,
    pub command: Command,
}

/// A change of the state.
#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    /// Makes a cluster of one node.
    Bootstrap {
        /// The level that it begins at: all that its first node knows.
        level: u32,
        /// The cluster's id, drawn by its first node.
        cluster_id: String,
        node: NodeFacts,
        /// SHA-256 of the first admin token.
        admin_token_hash: [u8; 32],
        /// The cluster's CA certificate, PEM.
        ca_certificate: String,
        /// Address ranges of nodes and services.
        networks: Networks,
    },
    /// Gives a machine an id and an address. The same a second time changes nothing.
    AdmitNode(Admission),
    /// A node says what it is: the first time it is a member from then on.
    RegisterNode(NodeFacts),
    /// Changes what is said of a node.
    LabelNode {
        node: NodeId,
        /// Labels that it has from now on.
        set: Labels,
        /// Labels that it has no more.
        unset: Vec<LabelName>,
    },
    /// Empties a node, or lets it have work again.
    DrainNode {
        node: NodeId,
        /// True if the node gets no new work.
        drains: bool,
    },
    /// Drains a node, but leaves its volumes and the replicas that use them. [`Self::DrainNode`] ends or widens the drain.
    DrainStateless(NodeId),
    /// Drains several nodes at once, so that nothing moves from one of them to another.
    DrainNodes(Vec<NodeId>),
    /// Replaces the times that a node has measured to the others.
    ReportRoundTrips(NodeId, RoundTrips),
    /// Makes a node a member no more. What it ran counts as ended.
    RemoveNode(NodeId),
    /// Every member knows this level: its rules hold from here on.
    RaiseLevel(u32),
    /// Wants a project to become something else.
    BeginDeploy(NewDeploy),
    /// As [`Self::BeginDeploy`], together with the deploy's secrets and origin.
    ApplyProject(Box<ProjectChange>),
    /// Moves a service's canaries on, or ends the watch of a deploy.
    AdvanceTrial(DeployId, TrialChange),
    /// Rolls a deploy back, or takes a waiting one out of the line.
    CancelDeploy {
        deploy: DeployId,
        /// [`Outcome::Cancelled`] or [`Outcome::Replaced`].
        outcome: Outcome,
    },
    /// Moves a step on.
    AdvanceStep {
        deploy: DeployId,
        name: WorkloadName,
        state: StepState,
        /// Reason, if the step didn't go as wanted.
        reason: Option<StepReason>,
    },
    /// Ends a deploy, all of whose steps have ended.
    EndDeploy(DeployId),
    /// Places allocs: all of them or none.
    PlaceAllocs(Vec<NewAlloc>),
    /// Stops allocs; unknown and already stopping ones are passed over.
    StopAllocs {
        allocs: Vec<AllocId>,
        reason: StopReason,
    },
    /// Reports the status of allocs from the node that owns them.
    ReportAllocs {
        node: NodeId,
        statuses: Vec<AllocStatus>,
    },
    /// Lets replicas start that wait for their dependencies.
    StartAllocs(Vec<AllocId>),
    /// Forgets ended allocs; others are passed over.
    ForgetAllocs(Vec<AllocId>),
    /// Forgets a project of which nothing runs, with its history.
    ForgetProject(ProjectName),
    /// Gives a secret a new version, its first too. Changes nothing that runs.
    SetSecret {
        secret: SecretId,
        /// Its value, sealed to the cluster's key.
        sealed: Vec<u8>,
        by: String,
    },
    /// As [`Self::SetSecret`], but only if no other write has come between.
    UpdateSecret {
        secret: SecretId,
        sealed: Vec<u8>,
        by: String,
        /// The version that must be the newest. 0 if the secret must not exist.
        if_version: u32,
    },
    /// Forgets a secret that nothing uses.
    DeleteSecret {
        secret: SecretId,
        by: String,
    },
    /// Makes a token.
    CreateToken(NewToken),
    /// Makes a token good for nothing, at once.
    RevokeToken {
        token: TokenId,
        /// True if even the last admin token may be revoked.
        even_last_admin: bool,
    },
    /// Says how the cluster is known to a registry.
    SetRegistry {
        host: RegistryHost,
        user: String,
        /// The password, sealed to the cluster's key.
        sealed: Vec<u8>,
        by: String,
    },
    DeleteRegistry {
        host: RegistryHost,
    },
    /// Gives the cluster another CA.
    RotateCa {
        /// Its certificate, PEM.
        certificate: String,
        /// The same, signed by the CA before it, PEM.
        cross: String,
        /// Until when that is trusted.
        until: Timestamp,
        /// Its key, sealed to the cluster's; `None`, at a level below 3: only the node that made it has it.
        sealed_key: Option<Vec<u8>>,
    },
    /// Replaces keys that nodes share.
    RotateKeys(KeyRotation),
    /// Replaces values that are encrypted with the cluster key before.
    ResealValues(ResealedValues),
    /// Wants a task to be run once. The same a second time changes nothing.
    SpawnTask {
        /// Id of the future alloc.
        id: AllocId,
        project: ProjectName,
        /// Spec of the task, with pinned image and secrets.
        spec: Arc<TaskSpec>,
        by: String,
    },
    /// Ends a task, wherever it is in its life. One that has ended stays as it is.
    KillTask(AllocId),
    /// Has the data of a volume removed that nothing uses.
    DeleteVolume(VolumeId),
    /// Forgets a deleted volume: its node has removed the data.
    ForgetVolume(VolumeId),
    /// Gives up the data of a volume that no alloc uses, though a config names it. Its next user creates it anew.
    ResetVolume(VolumeId),
    /// Records that a node has the data of a volume whose node was removed.
    AdoptVolume {
        id: VolumeId,
        node: NodeId,
    },
    /// Transfers or backs up the data of volumes.
    Data(DataCommand),
    Notify(NotifyCommand),
    /// Sets the collector of logs, or removes it.
    SetShipping(Option<Shipping>),
    /// Records the Compose project from which a project is deployed.
    SetOrigin(ProjectName, ProjectOrigin),
    /// Replaces the records of projects that move from Docker together.
    SetAdoptions(AdoptionChanges),
    /// Records the pinned images of services that aren't deployed.
    RecordPulls(ProjectName, BTreeMap<WorkloadName, ImageRef>),
    /// Records the check of a tag.
    RecordImageCheck(ProjectName, ImageRef, Box<ImageCheck>),
    /// Deploys the images that the last checks of these tags have found, after these backups.
    DeployNewerImage(ProjectName, Vec<ImageRef>, BTreeMap<VolumeName, String>),
    /// Deletes the volumes, secrets, images and certificates of a project of which nothing runs, and forgets it.
    PurgeProject {
        project: ProjectName,
        by: String,
        keeps_secrets: bool,
    },
    /// Stops a preview that has expired, or purges it once it has stopped. Changes nothing if a deploy has renewed it.
    ExpireProject(ProjectName),
    /// Begins or advances the rehearsal of a project.
    Rehearse(ProjectName, RehearsalStep),
    /// Turns a project's maintenance page on or off.
    SetMaintenance(ProjectName, Option<Arc<Maintenance>>),
    /// Records an image that a node has received, and forgets old versions of it.
    AddImage(NewImage),
    /// Records that a node has a copy of an image, or has lost it.
    HoldImage {
        id: ImageId,
        node: NodeId,
        is_held: bool,
    },
    /// As [`Self::HoldImage`], for an image of a registry.
    HoldRegistryImage {
        image: ImageRef,
        node: NodeId,
        is_held: bool,
    },
    /// Forgets an image that nothing uses. Its nodes remove the bytes.
    DeleteImage(ImageId),
    /// Has certificates issued by another ACME server. The key is that of its external account.
    SetIssuer {
        issuer: Issuer,
        external_key: Option<ExternalKey>,
        dns_key: Option<ExternalKey>,
    },
    /// Has a certificate of the operator's shown for its hosts.
    AddCertificate(OwnCertificate),
    /// Forgets the operator's certificate for a host. Its other hosts keep it.
    RemoveCertificate {
        host: String,
    },
    /// Records the time at which an issuer wants a host's certificate replaced.
    ScheduleRenewal {
        host: String,
        /// The end of the certificate that is meant.
        until: Timestamp,
        at: Timestamp,
    },
    /// Gives the cluster an account with its issuer.
    SetAcmeAccount {
        /// The issuer's directory.
        directory: String,
        account: AcmeAccount,
    },
    /// Records the result of an order for a host's certificate.
    FinishOrder(FinishedOrder),
    /// Forgets the first certificate of a host that was to be revoked.
    EndRevocation {
        host: String,
    },
    ChangeDomain(String, DomainChange),
    /// Adds a change that the leader has seen to the timeline.
    Observe(Observation),
    ChangeSettings(SettingsChange),
    /// Has replicas moved to nodes that suit them better.
    BeginRebalance {
        /// True if no user asked for it, but a node has returned.
        after_return: bool,
    },
    /// Has a replica replaced by one on another node.
    MoveReplica(AllocId),
    EndRebalance(RebalanceEnd),
    /// Changes nothing. Its author did something outside of the state that is to be written down.
    AuditOnly,
    /// A command with an author. It is written into the audit log if it succeeds.
    Audited {
        author: Author,
        /// Key that identifies a repeated request; `None` if the command is carried out on each request.
        once: Option<IdempotencyKey>,
        /// The command itself. It must not be another `Audited`.
        command: Box<Command>,
    },
}

impl Command {
    /// The node that it makes a member no more.
    pub fn removes(&self) -> Option<NodeId> {
        match self {
            Self::RemoveNode(node) => Some(*node),
            Self::Audited { command, .. } => command.removes(),
            _ => None,
        }
    }
}

/// A change of transfers or backups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataCommand {
    BeginTransfer(Transfer),
    AdvanceTransfer(TransferId, TransferStep),
    /// Forgets a copy that its node has removed.
    ForgetLeftover(Leftover),
    /// `None`: the cluster has no store from now on.
    SetStore(Option<Box<BackupStore>>),
    RequestBackup(VolumeId),
    ReportBackup {
        /// `None`: the cluster's state.
        volume: Option<VolumeId>,
        result: Result<SavedBackup, BackupFailure>,
    },
    Cloud(CloudCommand),
    /// Stops a volume's backup that is running or due.
    CancelBackup(VolumeId),
    StateSaved(StateSaved),
    StorePruned(StorePruned),
    SetSchedule(StoreSchedule),
    StoreVerified(StoreVerified),
    /// Ends the wait for a volume whose restore can't begin, for this reason.
    FailRecovery(VolumeId, String),
    Standby(Vec<VolumeId>, StandbyStep),
    Mirror(MirrorCommand),
    ReportPresence(PresenceReport),
    /// Ends the time in which the deletion of a volume at this time can be undone.
    ForgetDeletion(VolumeId, Timestamp),
    /// Brings back the secrets of a purged project.
    RestoreSecrets(ProjectName),
    /// Brings back the origin and the adoption of a purged project.
    RestoreProject(ProjectName),
    /// Accepts that a volume's backups have become smaller or rarer.
    DismissBackupProblems(VolumeId),
    /// Erases versions that were kept for backups.
    EraseSecrets(Vec<Pin>),
    /// Brings deleted secrets back with the values of these versions.
    ReviveSecrets(Vec<Pin>),
    /// Makes an imported volume the anonymous volume of a replica.
    AssignVolume(VolumeId, ReplicaPath),
    /// Gives up disposable volumes whose node is lost. Their services create them again.
    Discard(Vec<VolumeId>),
    /// Records that a leader has begun its term, with the state's time before that.
    BeginEpoch {
        term: Term,
        previous_end: Timestamp,
    },
}

impl From<DataCommand> for Command {
    fn from(command: DataCommand) -> Self {
        Self::Data(command)
    }
}

impl From<MirrorCommand> for Command {
    fn from(command: MirrorCommand) -> Self {
        Self::Data(DataCommand::Mirror(command))
    }
}

/// A token to be made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewToken {
    pub name: TokenName,
    pub role: Role,
    pub grant: Arc<Grant>,
    /// SHA-256 of its secret.
    pub hash: [u8; 32],
    /// Time at which the token expires; `None` if it doesn't.
    pub expires_at: Option<Timestamp>,
    /// Number of machines that a join token admits; `None` for any number.
    pub uses: Option<u32>,
    pub by: String,
}

/// An alloc to be placed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewAlloc {
    pub id: AllocId,
    /// Service or task of which the alloc is an instance.
    pub workload: Workload,
    /// Number of the replica.
    pub index: u32,
    pub version: Version,
    pub node: NodeId,
    /// Deploy that placed the alloc; [`crate::spawn::NO_DEPLOY`] if a user started the task.
    pub deploy: DeployId,
}

/// Result of one entry, as reported to its proposer.
pub type ApplyResult = Result<CommandOutput, Rejected>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandOutput {
    /// Nothing that has a name.
    Plain,
    Deploy(DeployId),
    /// A version of a secret.
    SecretVersion(u32),
    Token(TokenId),
    /// A task, or the end of one.
    Task(AllocId),
    Node(NodeId),
}
