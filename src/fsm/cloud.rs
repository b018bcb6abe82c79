//! Cloud volumes: block volumes of the cluster's provider, which go from node to node without a copy.
//!
//! Such a volume has one node at a time, as every volume has. The leader has the provider attach it there, and the node
//! mounts it. Its users start only after that.
//!
//! # Why
//! - **The provider is the fence.** A node that is down may still run. It loses a volume only when the provider has confirmed
//!   that its server has lost the device, or when a person says so.
//! - **A failover stops no container.** If the node is back before the provider has acted, its containers go on.
//! - **Each step names the beginning of the phase that it belongs to.** A late answer of a provider, or the report of a node
//!   that was cut off, changes nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use mill_model::cloud::{ProviderName, Server};
use mill_model::{Bytes, NodeId, ProjectSpec, Timestamp, VolumeId};
use sha2::{Digest as _, Sha256};

use crate::alloc::Alloc;
use crate::cluster::Cluster;
use crate::command::{Command, DataCommand};
use crate::level::CHECKED_CLOUD_RESTORES;
use crate::rejected::DataRefusal;
use crate::volume::{Volume, mounted};

/// Characters of a volume's id in its name at the provider, which has 64 at most.
const NAME_CHARS: usize = 42;

/// The cluster's account at a cloud.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Provider {
    pub name: ProviderName,
    /// Address of its API. `None`: the provider's own.
    pub endpoint: Option<String>,
    /// Its token, encrypted with the cluster key.
    pub sealed: Arc<[u8]>,
    /// True if that is the previous cluster key.
    pub has_old_key: bool,
    /// The nodes that are its servers.
    pub servers: BTreeMap<NodeId, Server>,
}

impl Provider {
    /// The label with which its token is encrypted.
    pub const LABEL: &str = "provider token";
}

/// The part of a volume's state that only cloud volumes have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CloudDisk {
    pub phase: DiskPhase,
    /// Beginning of the phase. It grows with each, so it is also the fencing token that nodes keep on the disk.
    pub since: Timestamp,
    /// The server of the volume's node.
    pub server: Server,
    /// The server of the node before.
    pub former: Option<u64>,
    /// The servers before that, the latest first. The provider may execute an attach to one of them long after Mill has given it up.
    pub earlier: Vec<u64>,
    /// `None` until the provider has created it.
    pub block: Option<BlockVolume>,
    /// The size that its file system was made or enlarged for. `None` until it was mounted once.
    pub usable: Option<Bytes>,
    /// The latest failure in this phase.
    pub trouble: Option<String>,
}

/// A volume at the provider.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockVolume {
    pub id: String,
    /// Path of its device on the server that has it.
    pub device: String,
    pub size: Bytes,
}

/// Phases of a cloud volume. The last three have its next node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskPhase {
    /// It is created and attached, and its node waits for the device.
    Attaching,
    Mounted,
    /// Its users are told to stop. Then its node unmounts it.
    Leaving(NodeId),
    /// Its node has unmounted it.
    Detaching(NodeId),
    /// It is detached from a node that is away.
    Fencing(NodeId),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiskStep {
    /// The provider has created or enlarged it.
    Found(BlockVolume),
    /// Its node has mounted it, with a file system for this size.
    Mounted(Bytes),
    /// Its device has vanished from its node.
    Lost,
    Leave(NodeId),
    Unmounted,
    Fence(NodeId),
    /// Gives it to this node. Its users count as ended, because they can't write to it any more.
    HandOver(NodeId),
    /// Calls a move off.
    Stay,
    Trouble(String),
}

/// Cloud volumes, each with the beginning of its present phase.
pub type DiskPhases = BTreeMap<VolumeId, Timestamp>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CloudCommand {
    /// `None`: the cluster has no provider from now on.
    SetProvider(Option<Provider>),
    SetServers(BTreeMap<NodeId, Server>),
    /// Takes a step with all of these volumes, or with none.
    AdvanceDisks(DiskPhases, DiskStep),
}

impl From<CloudCommand> for Command {
    fn from(command: CloudCommand) -> Self {
        DataCommand::Cloud(command).into()
    }
}

impl CloudDisk {
    /// Returns true if Mill may have had it attached to this server.
    pub fn was_given_to(&self, server: u64) -> bool {
        self.server.id == server || self.former == Some(server) || self.earlier.contains(&server)
    }

    /// The node to which it is on its way.
    pub const fn next_node(&self) -> Option<NodeId> {
        match self.phase {
            DiskPhase::Attaching | DiskPhase::Mounted => None,
            DiskPhase::Leaving(to) | DiskPhase::Detaching(to) | DiskPhase::Fencing(to) => Some(to),
        }
    }
}

impl Volume {
    /// Returns true unless it is a cloud volume that its node hasn't mounted, or is about to lose.
    pub fn is_in_place(&self) -> bool {
        self.disk.as_ref().is_none_or(|disk| disk.phase == DiskPhase::Mounted)
    }

    /// The node to which a cloud volume is on its way.
    pub fn next_node(&self) -> Option<NodeId> {
        self.disk.as_ref()?.next_node()
    }
}

impl Cluster {
    pub fn disks(&self) -> impl Iterator<Item = (&VolumeId, &Volume, &CloudDisk)> {
        self.volumes.iter().filter_map(|(id, volume)| Some((id, volume, volume.disk.as_ref()?)))
    }

    pub fn disk(&self, id: &VolumeId) -> Option<(&Volume, &CloudDisk)> {
        self.volumes.get(id).and_then(|volume| Some((volume, volume.disk.as_ref()?)))
    }

    pub fn server(&self, node: NodeId) -> Option<&Server> {
        self.provider.as_ref()?.servers.get(&node)
    }

    /// The command for a step of these cloud volumes in their present phases.
    pub fn disk_step(&self, volumes: impl IntoIterator<Item = VolumeId>, step: DiskStep) -> Command {
        let phases = volumes.into_iter().filter_map(|id| Some((id.clone(), self.disk(&id)?.1.since)));
        CloudCommand::AdvanceDisks(phases.collect(), step).into()
    }

    /// The largest size that a user of the volume asks for. A deploy that was rolled back asks for none.
    pub fn needed_size(&self, id: &VolumeId) -> Bytes {
        self.volume_users(id).filter_map(|(_, mount)| mount.size()).max().unwrap_or_default()
    }

    /// Returns true if an alloc's node has mounted its cloud volumes, each large enough.
    pub fn has_disks(&self, alloc: &Alloc) -> bool {
        let Some(runnable) = self.runnables.get(&alloc.version.hash) else { return true };
        runnable.container().cloud_volumes().all(|mount| {
            let disk = self.disk(&VolumeId::new(&alloc.workload.project, &mount.name));
            disk.is_some_and(|(volume, disk)| volume.is_in_place() && disk.usable >= mount.size())
        })
    }

    /// A volume's name at the provider. It differs from those of other clusters, and of earlier volumes with its id.
    pub fn disk_name(&self, id: &VolumeId, volume: &Volume) -> String {
        let digest = Sha256::digest(format!("{}/{id}/{}", self.id, volume.created_at.0));
        let unique: String = digest.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
        format!("mill-{:.NAME_CHARS$}-{unique}", format!("{}-{}", id.project, id.name))
    }

    /// Checks that a cloud volume can take new data, which goes onto its own disk. Other volumes pass.
    ///
    /// # Errors
    /// No node has mounted the volume, or the config names it and it wasn't created yet.
    pub fn check_cloud_mounted(&self, id: &VolumeId) -> Result<(), DataRefusal> {
        let is_ready = match self.volumes.get(id) {
            Some(volume) => volume.is_in_place(),
            None => !self.is_declared_as_cloud(id),
        };
        if is_ready { Ok(()) } else { Err(DataRefusal::CloudNotMounted(id.clone())) }
    }

    /// Returns true if the config of a running or waiting deploy, or else the present one, has a cloud volume with this name.
    fn is_declared_as_cloud(&self, id: &VolumeId) -> bool {
        let declares = |spec: &ProjectSpec| {
            spec.containers().flat_map(|it| it.cloud_volumes()).any(|mount| mount.name == id.name)
        };
        if self.active_deploy(&id.project).is_some() {
            return self.open_deploys(&id.project).any(|deploy| declares(&deploy.target));
        }
        self.projects.get(&id.project).is_some_and(|project| declares(&project.spec()))
    }

    /// Checks that a project's volumes are of the kind that it names, and that new cloud volumes can be created.
    ///
    /// # Errors
    /// The first volume for which that isn't so.
    pub fn check_disks(&self, target: &ProjectSpec) -> Result<(), DataRefusal> {
        for (id, mount) in target.containers().flat_map(|container| mounted(&target.name, container)) {
            match self.volumes.get(&id).filter(|volume| !volume.is_deleted) {
                Some(volume) if volume.is_cloud() != mount.cloud => {
                    return Err(DataRefusal::OtherKind { volume: id, is_cloud: !mount.cloud });
                }
                None if mount.cloud && self.provider.is_none() => return Err(DataRefusal::NoProvider),
                // The transfer creates the volume on a node's disk, where the service could never mount it.
                None if mount.cloud
                    && self.level >= CHECKED_CLOUD_RESTORES
                    && self.transfer_of(&id).is_some() =>
                {
                    return Err(DataRefusal::InTransfer(id));
                }
                _ => {}
            }
        }
        Ok(())
    }
}
