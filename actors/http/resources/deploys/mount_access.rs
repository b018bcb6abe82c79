//! Decides by which permission a workload gets each bind mount.
//!
//! # Why
//! - **`allow-mounts` opens a path to every deployer**, so it can't separate projects. A project-scoped token gets no path
//!   that holds other projects' data, whatever the setting says.
//! - **A workload keeps its mounts**, like its privileges, while it stays on its nodes and asks for no more write access.

use std::path::Path;

use mill_api::deploys::MountGrant;
use mill_api::{ApiError, Code};
use mill_fsm::level::MOUNT_ACCESS;
use mill_fsm::{Cluster, Node, Outcome, Project};
use mill_model::spec::{
    MountAccess, NodeMount, PRIVATE_PATHS, Place, Propagation, paths_overlap, pinned_node,
};
use mill_model::{NodeName, ProjectName, ProjectSpec, Role, WorkloadName};

use super::privileges::may_run;

/// The permissions of one deploy.
pub(super) struct MountPolicy<'a> {
    pub(super) cluster: &'a Cluster,
    /// The node that received the request.
    pub(super) here: &'a NodeName,
    pub(super) role: &'a Role,
    pub(super) grants: &'a [MountGrant],
    /// See [`deployed_specs`].
    pub(super) deployed: Vec<ProjectSpec>,
}

impl MountPolicy<'_> {
    /// Mounts that propagate into a read-only mount are writable. So only an admin can add that to a read-only grant.
    pub(super) fn propagation(
        &self,
        mount: &NodeMount,
        access: &MountAccess,
        place: &[Place],
    ) -> Propagation {
        let is_held = held_mounts(&self.deployed, mount, place)
            .any(|(_, old)| !old.read_only || old.propagation != Propagation::Private);
        let needs_admin = matches!(access, MountAccess::Granted { .. }) && !is_held;
        if needs_admin && *self.role != Role::Admin { Propagation::Private } else { mount.propagation }
    }

    /// Returns the permission for a mount of a workload with this placement. `None` if there is none.
    pub(super) fn access(
        &self,
        name: &WorkloadName,
        mount: &NodeMount,
        place: &[Place],
    ) -> Option<MountAccess> {
        let grant = self.grants.iter().find(|grant| {
            grant.service == *name
                && Path::new(&grant.source) == Path::new(&mount.source)
                && (!grant.local || pinned_node(place) == Some(self.here))
        });
        let granted = grant.map(|grant| MountAccess::Granted { resolved: grant.resolved.clone() });
        let held =
            held_mounts(&self.deployed, mount, place).find(|(owner, _)| *owner == name).map(|(_, old)| old);
        let allows = |node: &Node| may_run(node, place) && mount.is_within(&node.facts.offer.mounts);
        // A local grant is implicit. It changes no spec that works without it, which would replace the replicas.
        let is_explicit = grant.is_some_and(|grant| !grant.local);
        if is_explicit || held.is_some_and(NodeMount::is_granted) || !self.cluster.nodes.values().any(allows)
        {
            return granted.or_else(|| held.map(|old| old.access.clone()));
        }
        Some(match held {
            Some(old) => old.access.clone(),
            None if is_restricted(self.cluster, self.role) => MountAccess::Restricted,
            None => MountAccess::Allowed,
        })
    }
}

/// The specs whose mounts a project has: that of its running deploy, its current or last one, and the directories of its
/// removed services. Deleting a directory's volume ends that grant.
pub(super) fn deployed_specs(cluster: &Cluster, project: &ProjectName) -> Vec<ProjectSpec> {
    let running = cluster.active_deploy(project).map(|deploy| deploy.target.as_ref().clone());
    let mut recorded = cluster.storage_of(project).users;
    for container in recorded.containers_mut() {
        container.options.mounts.retain(|mount| mount.volume.is_some());
    }
    running.into_iter().chain(cluster.last_spec(project)).chain([recorded]).collect()
}

/// Refuses the new mounts that only an admin may add.
pub(super) fn check(cluster: &Cluster, role: &Role, target: &ProjectSpec) -> Result<(), ApiError> {
    let deployed = deployed_specs(cluster, &target.name);
    for (name, container, place) in target.workloads() {
        for mount in &container.options.mounts {
            if held_mounts(&deployed, mount, place).any(|(_, old)| old.access == mount.access) {
                continue;
            }
            let reason = if mount.is_granted()
                || mount.access == MountAccess::Allowed && is_restricted(cluster, role)
            {
                "the project doesn't have this mount now"
            } else if role.only().is_some() && is_private(mount) {
                "it exposes files of Mill or containerd, and so the data of all projects"
            } else if is_foreign(cluster, role, mount, place) {
                "it overlaps a mount of another project"
            } else {
                continue;
            };
            let message = format!("only an admin may let {}/{name} mount {}", target.name, mount.source);
            return Err(ApiError::new(Code::Forbidden, message)
                .because(reason)
                .hint(grant_hint([(name, mount)])));
        }
    }
    Ok(())
}

pub(super) fn grant_hint<'a>(mounts: impl IntoIterator<Item = (&'a WorkloadName, &'a NodeMount)>) -> String {
    let flag = |(name, mount): (&WorkloadName, &NodeMount)| {
        format!(" --allow-mount {name}={}", shlex::try_quote(&mount.source).unwrap_or_default())
    };
    let flags: String = mounts.into_iter().map(flag).collect();
    format!("an admin can grant this with `mill up{flags}`; later deploys keep it")
}

fn is_restricted(cluster: &Cluster, role: &Role) -> bool {
    role.only().is_some() && cluster.level >= MOUNT_ACCESS
}

fn is_private(mount: &NodeMount) -> bool {
    PRIVATE_PATHS.iter().any(|path| paths_overlap(path, &mount.source))
}

/// The deployed mounts that give at least the same access on the same nodes.
fn held_mounts<'a>(
    deployed: &'a [ProjectSpec],
    mount: &'a NodeMount,
    place: &'a [Place],
) -> impl Iterator<Item = (&'a WorkloadName, &'a NodeMount)> {
    let workloads = deployed.iter().flat_map(ProjectSpec::workloads);
    let here = workloads.filter(move |(.., old)| {
        *old == place || pinned_node(place).is_some() && pinned_node(old) == pinned_node(place)
    });
    here.flat_map(|(name, container, _)| container.options.mounts.iter().map(move |old| (name, old))).filter(
        |(_, old)| Path::new(&old.source) == Path::new(&mount.source) && (mount.read_only || !old.read_only),
    )
}

/// Returns true if the path has data of a project that the role can't deploy. An earlier version may have left it there.
fn is_foreign(cluster: &Cluster, role: &Role, mount: &NodeMount, place: &[Place]) -> bool {
    let overlaps = |spec: &ProjectSpec| {
        let near = spec
            .workloads()
            .filter(|(.., other)| pinned_node(other).zip(pinned_node(place)).is_none_or(|(a, b)| a == b));
        // A monitoring agent that reads all of `/` doesn't own it.
        near.flat_map(|(_, container, _)| &container.options.mounts)
            .any(|other| !is_private(other) && paths_overlap(&other.source, &mount.source))
    };
    let has_data = |project: &Project| {
        deployed_specs(cluster, &project.name).iter().any(overlaps)
            || project.history.iter().any(|past| past.outcome == Outcome::Succeeded && overlaps(&past.target))
    };
    cluster.projects.values().filter(|project| !role.deploys(&project.name)).any(has_data)
}
