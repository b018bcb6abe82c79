//! Judges whether mirrors let services leave a node that has failed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use mill_fsm::Cluster;
use mill_fsm::mirror::{keeps_anonymous_volume, required_users};
use mill_fsm::volume::Volume;
use mill_model::names::VolumeName;
use mill_model::{NodeId, ProjectName, ProjectSpec, Resources, ServiceSpec, VolumeId, Workload};
use mill_scheduler::{Presence, Unplaceable, VolumeSite};

use super::{Layout, Obstacle};
use crate::leader::copy_sites::Purpose;
use crate::leader::{affinity, mirror_room};

/// Lists the volumes that have a mirror, or need one.
pub(super) fn present(cluster: &Cluster) -> BTreeSet<VolumeId> {
    let mut ids = BTreeSet::new();
    ids.extend(cluster.mirrors.values().flat_map(|mirror| mirror.volume_ids()));
    for project in cluster.projects.keys() {
        ids.extend(cluster.volumes_to_mirror(project).iter().map(|name| VolumeId::new(project, name)));
    }
    ids
}

impl<'a> Layout<'a> {
    pub(super) fn is_mirrored(&self, project: &ProjectName, name: &VolumeName) -> bool {
        self.mirrored.contains(&VolumeId::new(project, name))
    }

    pub(super) fn has_mirrored_volume(&self, project: &ProjectName, spec: &ServiceSpec) -> bool {
        spec.container.persistent_volumes().any(|mount| self.is_mirrored(project, &mount.name))
    }

    /// Returns the room that a secondary keeps for a service and its sidecars.
    pub(super) fn room_on(&self, node: NodeId, project: &ProjectName, owner: &'a ServiceSpec) -> Resources {
        let workload = |spec: &ServiceSpec| Workload { project: project.clone(), name: spec.name.clone() };
        let all =
            self.with_sidecars(project, owner).map(|spec| self.room.on_secondary(&workload(spec), node));
        all.fold(Resources::default(), Resources::plus)
    }

    /// Takes the room that the secondaries of a planned project will keep. Its replicas must have their nodes.
    pub(super) fn plan_secondaries(&mut self, target: &'a ProjectSpec) {
        let needs_mirror =
            |spec: &ServiceSpec| self.has_mirrored_volume(&target.name, spec) || keeps_anonymous_volume(spec);
        let mut groups: BTreeMap<_, Vec<&ServiceSpec>> = BTreeMap::new();
        for user in required_users(target, needs_mirror) {
            let owner = user.container.network_owner().and_then(|name| target.service(name)).unwrap_or(user);
            let placed =
                self.projects.get(&target.name).into_iter().flatten().find(|it| it.spec.name == owner.name);
            let Some(primary) = placed.and_then(|placed| placed.nodes.as_ref()?.first()) else { continue };
            let secondary = self.present_site(&target.name, owner).map(|site| site.node);
            groups.entry((Reverse(secondary), *primary)).or_default().push(user);
        }

        for ((Reverse(present), primary), users) in groups {
            let secondary = self.take_secondary(target, &users, primary, present);
            for user in users {
                if let Ok(node) = secondary {
                    if present.is_some_and(|present| present != node) {
                        self.displaced_user.get_or_insert(&user.name);
                    }
                    affinity::add(&mut self.nodes, node, (&target.name, user), Presence::Copy);
                }
                self.planned_users.insert(&user.name, secondary.clone());
            }
        }
    }

    /// Chooses as the leader does: the present secondary stays unless another zone is required.
    fn take_secondary(
        &mut self,
        target: &ProjectSpec,
        users: &[&ServiceSpec],
        primary: NodeId,
        present: Option<NodeId>,
    ) -> Result<NodeId, Unplaceable> {
        let cluster = self.cluster;
        let requires_zones = users.iter().any(|user| user.requires_zones());
        let stays = |node| {
            Some(node) == present && (!requires_zones || cluster.are_in_different_zones(primary, node))
        };
        let rank = |node| Purpose::Mirror { requires_zones }.rank(cluster, primary, node);
        let fits =
            |node| node != primary && cluster.can_mirror(node) && cluster.have_equal_sectors(primary, node);
        let mut candidates: Vec<_> = self.nodes.iter_mut().filter(|node| fits(node.id)).collect();
        candidates.sort_unstable_by_key(|node| {
            (!stays(node.id), rank(node.id), Reverse(node.free.memory), node.id)
        });

        let mut refusal = Unplaceable { misfits: BTreeMap::new() };
        for node in candidates {
            let mut after = node.clone();
            after.residents.ignore_copies();
            // A drained secondary keeps its mirror until another node has it.
            after.unready.take_if(|_| Some(node.id) == present);
            match users.iter().try_for_each(|user| mirror_room::reserve(&mut after, target, user)) {
                Ok(()) => {
                    node.free = after.free;
                    return Ok(node.id);
                }
                Err(refused) => refusal.misfits.extend(refused.misfits),
            }
        }
        Err(refusal)
    }

    /// Returns the reason for which a volume that needs a mirror stays on its node. `name` is `None` for one that doesn't exist yet.
    pub(super) fn mirror_obstacle(
        &self,
        project: &ProjectName,
        name: Option<&VolumeName>,
        node: NodeId,
    ) -> Option<Obstacle> {
        let cluster = self.cluster;
        let peers = || cluster.nodes.keys().filter(|other| **other != node && cluster.can_mirror(**other));
        if !cluster.can_mirror(node) || peers().next().is_none() {
            return Some(Obstacle::NoDrbd);
        }
        if !peers().any(|other| cluster.have_equal_sectors(node, *other)) {
            return Some(Obstacle::SectorSize);
        }
        if self.planned == Some(project) {
            return None;
        }

        let id = VolumeId::new(project, name?);
        // A volume that no container has used yet is created again.
        if cluster.volumes.get(&id).is_some_and(Volume::is_blank) {
            return None;
        }
        let is_protected = cluster.mirror_of(&id).is_some_and(|mirror| {
            mirror.has(&id)
                && mirror.is_in_sync()
                && !cluster.mirror_needs_change(mirror)
                && mirror
                    .pair
                    .secondary
                    .is_some_and(|it| !self.down.contains(&it) && !self.without_runtime.contains(&it))
                && cluster.unmirrored_neighbour(mirror).is_none()
        });
        (!is_protected).then_some(Obstacle::Mirror(id.name))
    }

    /// Returns the reason for which the anonymous volume of a service's only replica stays on its node.
    pub(super) fn anonymous_obstacle(
        &self,
        project: &ProjectName,
        spec: &ServiceSpec,
        path: &str,
        node: NodeId,
    ) -> Option<Obstacle> {
        let workload = Workload { project: project.clone(), name: spec.name.clone() };
        let slots = self.cluster.slots(&workload, &spec.container);
        let name = slots.first().and_then(|slot| slot.volumes.get(path)).map(|(id, _)| &id.name);
        let is_required = spec.requires_high_availability() && spec.replicas <= 1;
        if is_required || name.is_some_and(|name| self.is_mirrored(project, name)) {
            return self.mirror_obstacle(project, name, node);
        }
        Some(Obstacle::AnonymousVolume(path.to_owned()))
    }

    pub(super) fn planned_secondary(
        &self,
        project: &ProjectName,
        spec: &ServiceSpec,
    ) -> Option<&Result<NodeId, Unplaceable>> {
        self.planned_users.get(&spec.name).filter(|_| self.planned == Some(project))
    }

    /// Returns true if the mirror of a service or its sidecars is on one of some nodes.
    pub(super) fn loses_secondary(
        &self,
        project: &ProjectName,
        owner: &'a ServiceSpec,
        failed: &BTreeSet<NodeId>,
    ) -> bool {
        self.with_sidecars(project, owner).any(|spec| {
            let planned = self.planned_secondary(project, spec).and_then(|it| it.as_ref().ok().copied());
            let secondary = planned.or_else(|| self.secondary_site(project, spec).map(|site| site.node));
            secondary.is_some_and(|node| failed.contains(&node))
        })
    }

    /// Returns the node to which a service goes with its mirror.
    pub(super) fn secondary_site(&self, project: &ProjectName, spec: &ServiceSpec) -> Option<VolumeSite<'a>> {
        // The leader chooses another node if a deploy needs that.
        self.present_site(project, spec).filter(|_| self.planned != Some(project))
    }

    fn present_site(&self, project: &ProjectName, spec: &ServiceSpec) -> Option<VolumeSite<'a>> {
        let cluster = self.cluster;
        let anonymous = cluster.anonymous_volumes(project).filter(|(.., owner)| owner.service == spec.name);
        let mut ids = cluster
            .volumes_of(project, &spec.container)
            .map(|(id, _)| id)
            .chain(anonymous.map(|(id, ..)| id.clone()));
        let (volume, mirror) = ids.find_map(|id| {
            let mirror = cluster.mirror_of(&id)?;
            Some((mirror.volumes.get_key_value(&id.name)?.0, mirror))
        })?;
        let secondary = &cluster.nodes.get(&mirror.pair.secondary?)?.facts;
        Some(VolumeSite {
            volume,
            node: secondary.id,
            node_name: &secondary.name,
            is_removed: false,
            user: None,
            is_in_transfer: false,
        })
    }
}
