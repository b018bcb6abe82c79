//! Persistent volumes: which node has the data of each.
//!
//! # Why
//! - **A volume stays on its node** until a transfer takes it to another, or it is a cloud volume. The first replica that mounts it decides on the
//!   node. Later replicas are placed there, or wait.
//! - **Nothing removes one but a person**, or the expiry of a preview. A volume outlives its service, its project and even its
//!   node: an empty one in its place would look like lost data.
//! - **Deleting is a mark first.** The node removes the data only of volumes with this mark, never of unknown ones, and
//!   then the record goes. So an old or incomplete state never costs data.
//! - **A name doesn't identify data.** A machine may have files of that name from another cluster, or from a volume that
//!   was given up while it was away. The stamp tells them apart.

use mill_model::WorkloadName;
use mill_model::spec::VolumeMount;
use mill_model::volume::Fingerprint;
use mill_model::{
    Bytes, ContainerSpec, NodeId, NodeName, ProjectName, ProjectSpec, Timestamp, VolumeId, Workload,
};

use crate::alloc::Alloc;
use crate::anonymous::VolumeOwner;
use crate::backup::BackupStatus;
use crate::cloud::CloudDisk;
use crate::cluster::Cluster;
use crate::level::PROJECT_SHARING;
use crate::presence::Presence;
use crate::project::Project;
use crate::standby::Standby;

/// A persistent volume. [`crate::volume_kind`] derives its kind from the optional fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volume {
    /// The node that has its data.
    pub node: NodeId,
    /// The name of that node, which may have been removed since.
    pub node_name: NodeName,
    /// The largest size that was asked for. `None` if it was created without one.
    pub size: Option<Bytes>,
    /// Time at which the volume's first replica was placed.
    pub created_at: Timestamp,
    /// True if the node should remove the volume's data.
    pub is_deleted: bool,
    /// False if it was created before nodes kept stamps.
    pub is_stamped: bool,
    /// The stamp of the copy that a transfer has made its data.
    pub copied_at: Option<Timestamp>,
    pub backups: BackupStatus,
    /// `None` if it is on its node's own disk.
    pub disk: Option<CloudDisk>,
    /// `None` for a named volume.
    pub owner: Option<VolumeOwner>,
    /// The path on its node, if it stands for the source of a bind mount. Mill never moves or deletes those files.
    pub directory: Option<String>,
    pub standby: Option<Standby>,
    pub presence: Presence,
    /// The directory or image in which its node has last found files. `None` if it hasn't found any yet.
    pub fingerprint: Option<Fingerprint>,
    /// The task that must run before the data is served, because it is a copy from another environment.
    pub clean_task: Option<WorkloadName>,
    /// The project of whose data it is a copy, until that is cleaned or deployed.
    pub copied_from: Option<ProjectName>,
    /// The creation of the earlier volume whose data a revert or a restore has brought back.
    pub data_created_at: Option<Timestamp>,
    /// True while its containers wait for a mirror: after its creation, and after a transfer has replaced its mirrored data.
    pub awaits_mirror: bool,
    /// The end of its latest writer that the state has forgotten.
    pub written_until: Option<Timestamp>,
}

impl Volume {
    /// The value that its node keeps beside the data.
    pub fn stamp(&self) -> Option<Timestamp> {
        self.copied_at.or(self.is_stamped.then_some(self.created_at))
    }

    /// Returns true for a new volume that still waits for its mirror. It has no data, so it can be created again elsewhere.
    pub const fn is_blank(&self) -> bool {
        self.awaits_mirror && self.copied_at.is_none()
    }
}

/// The persistent volumes of a project's container.
pub(crate) fn mounted<'a>(
    project: &'a ProjectName,
    container: &'a ContainerSpec,
) -> impl Iterator<Item = (VolumeId, &'a VolumeMount)> + 'a {
    container.persistent_volumes().map(|mount| (VolumeId::new(project, &mount.name), mount))
}

impl Cluster {
    /// The volumes of a project's container that exist already.
    pub fn volumes_of<'a>(
        &'a self,
        project: &'a ProjectName,
        container: &'a ContainerSpec,
    ) -> impl Iterator<Item = (VolumeId, &'a Volume)> {
        mounted(project, container).filter_map(|(id, _)| self.volumes.get(&id).map(|volume| (id, volume)))
    }

    /// The allocs that have mounted a volume and may still write to it.
    pub fn volume_users<'a>(&'a self, id: &VolumeId) -> impl Iterator<Item = (&'a Alloc, &'a VolumeMount)> {
        let live =
            self.allocs.values().filter(|alloc| alloc.is_live() && alloc.workload.project == id.project);
        live.filter_map(|alloc| {
            // Of a volume at several paths, a writable mount counts.
            let mounts = self.mounts_of(alloc).filter(|mount| mount.name == id.name);
            Some((alloc.as_ref(), mounts.min_by_key(|mount| mount.read_only)?))
        })
    }

    /// As [`Self::volume_users`], also for a directory. Each comes with a flag that is true if it may write.
    pub fn data_users<'a>(&'a self, id: &VolumeId) -> impl Iterator<Item = (&'a Alloc, bool)> {
        self.volume_users(id).map(|(alloc, mount)| (alloc, !mount.read_only)).chain(self.directory_users(id))
    }

    /// The persistent volumes of an alloc, both named and anonymous.
    pub fn mounts_of<'a>(&'a self, alloc: &'a Alloc) -> impl Iterator<Item = &'a VolumeMount> {
        let runnable = self.runnables.get(&alloc.version.hash).into_iter();
        runnable.flat_map(|it| it.container().persistent_volumes()).chain(&alloc.anonymous_volumes)
    }

    /// An alloc that has to end before a workload can have this mount. Two go together only if they share the volume, or one is a guest.
    pub fn volume_rival(&self, workload: &Workload, wanted: &VolumeMount) -> Option<&Alloc> {
        let id = VolumeId::new(&workload.project, &wanted.name);
        let goes_together = |user: &Alloc, mount: &VolumeMount| {
            mount.shared && wanted.shared
                || mount.guest
                || wanted.guest
                || self.deploy_shares(&id, [&workload.name, &user.workload.name])
        };
        self.volume_users(&id).find(|(user, mount)| !goes_together(user, mount)).map(|(user, _)| user)
    }

    /// Returns true if these workloads share a volume before or after the running deploy. Their containers of both versions
    /// then do, or each would wait for the other.
    fn deploy_shares(&self, id: &VolumeId, names: [&WorkloadName; 2]) -> bool {
        let Some(deploy) = self.active_deploy(&id.project).filter(|_| self.level >= PROJECT_SHARING) else {
            return false;
        };
        let shares = |container: &ContainerSpec| {
            container.persistent_volumes().any(|it| it.name == id.name && it.shared)
        };
        let shares_before = |name| deploy.before.get(name).is_some_and(|it| shares(&it.spec.container));
        let shares_after =
            |name| deploy.target.workloads().any(|(own, container, _)| own == name && shares(container));
        names.into_iter().all(shares_before) || names.into_iter().all(shares_after)
    }

    /// A service or task that mounts a volume by its present config, or by that of a deploy which hasn't ended.
    pub fn volume_holder(&self, id: &VolumeId) -> Option<Workload> {
        let present = self.projects.get(&id.project).map(Project::spec);
        let deploys =
            self.deploys.values().filter(|deploy| deploy.outcome.is_none() && deploy.project == id.project);
        let holder = |spec: &ProjectSpec| {
            let mounts =
                |container: &ContainerSpec| container.persistent_volumes().any(|it| it.name == id.name);
            spec.volume_users().find(|user| mounts(user.container)).map(|user| user.name.clone())
        };
        let name = present.iter().chain(deploys.map(|deploy| deploy.target.as_ref())).find_map(holder);
        let name =
            name.or_else(|| self.waiting_owner(id)).or_else(|| Some(self.directory_owner(id)?.0.clone()))?;
        Some(Workload { project: id.project.clone(), name })
    }
}
