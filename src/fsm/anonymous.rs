//! Gives replicas their anonymous volumes.
//!
//! The anonymous volumes of one replica form a *slot*. A new replica gets the free slot of its node that was used last, or
//! a new one. The leader chooses the node. Otherwise they are volumes like any other, and only a user deletes them.
//!
//! # Why
//! A slot doesn't belong to a replica's number. After a failover two slots have served the same number, and the one that
//! was used last has the current data. The order in which one deploy stops replicas says nothing about their data, so of
//! those slots the oldest comes first.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use mill_model::limits::{NAME_LENGTH_MAX, VOLUMES_MAX};
use mill_model::names::VolumeName;
use mill_model::spec::{VolumeKind, VolumeMount, VolumeUser};
use mill_model::volume::ReplicaPath;
use mill_model::{ContainerSpec, NodeId, ProjectName, Timestamp, VolumeId, Workload, WorkloadName};

use crate::level::SLOT_ORDER;
use crate::volume::Volume;
use crate::volume_kind::Operation;
use crate::{Alloc, Cluster, DataRefusal, Node, Rejected, StepState};

/// The use of an anonymous volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeOwner {
    pub service: WorkloadName,
    pub slot: u32,
    /// Absolute path in the container. Empty for an outdated copy, which no replica gets again.
    pub path: String,
    /// The last time at which a replica got it, or at which its stop began.
    pub used_at: Timestamp,
}

impl VolumeOwner {
    pub fn has_place_of(&self, other: &Self) -> bool {
        self.service == other.service && self.slot == other.slot && self.path == other.path
    }
}

/// The anonymous volumes of one replica.
#[derive(Debug, Default)]
pub struct Slot<'a> {
    number: u32,
    used_at: Timestamp,
    /// By their paths in the container.
    pub volumes: BTreeMap<&'a str, (&'a VolumeId, &'a Volume)>,
    /// An alloc that may still write to them.
    pub user: Option<&'a Alloc>,
}

impl Slot<'_> {
    /// Returns true if a replica has the slot and isn't stopping.
    pub fn is_taken(&self) -> bool {
        self.user.is_some_and(Alloc::is_wanted)
    }

    fn is_free_on(&self, node: NodeId) -> bool {
        self.user.is_none() && self.volumes.values().all(|(_, volume)| volume.node == node)
    }
}

impl Cluster {
    /// The slots of a service that have a volume for this container: first the taken ones, then the most recently used.
    pub fn slots<'a>(&'a self, service: &Workload, container: &ContainerSpec) -> Vec<Slot<'a>> {
        if !container.has_anonymous_volumes() {
            return vec![];
        }
        let live =
            self.allocs.values().filter(|alloc| alloc.is_live() && alloc.workload.project == service.project);
        let users: BTreeMap<&VolumeName, &Alloc> =
            live.flat_map(|alloc| self.mounts_of(alloc).map(|mount| (&mount.name, alloc.as_ref()))).collect();
        let mut slots: BTreeMap<u32, Slot<'a>> = BTreeMap::new();
        for (id, volume, owner) in self.anonymous_volumes(&service.project) {
            let is_wanted = container.options.anonymous_volumes.iter().any(|it| it.path == owner.path);
            if owner.service == service.name && is_wanted && !self.is_withheld(service, volume) {
                let slot = slots.entry(owner.slot).or_default();
                slot.number = owner.slot;
                slot.used_at = slot.used_at.max(owner.used_at);
                slot.user = slot.user.or(users.get(&id.name).copied());
                slot.volumes.insert(&owner.path, (id, volume));
            }
        }
        let mut slots: Vec<Slot<'a>> = slots.into_values().collect();
        slots.sort_by_key(|slot| Reverse((slot.is_taken(), slot.used_at)));
        slots
    }

    /// Returns the node that a service's only replica can't leave without losing the files of its anonymous volumes.
    pub fn anonymous_home(&self, project: &ProjectName, user: &VolumeUser<'_>) -> Option<&Node> {
        if user.replicas > 1 || !user.container.has_anonymous_volumes() {
            return None;
        }
        let service = Workload { project: project.clone(), name: user.name.clone() };
        let of_slot = self
            .slots(&service, user.container)
            .first()
            .and_then(|slot| Some(slot.volumes.values().next()?.1.node));
        // A new volume starts with the files of the present container.
        let of_layer = || {
            self.allocs_of(&service)
                .find(|it| !it.is_task && (it.is_wanted() || it.is_layer_retained))
                .map(|it| it.node)
        };
        self.nodes.get(&of_slot.or_else(of_layer)?)
    }

    /// The anonymous volumes of a project, without those that are being deleted.
    pub fn anonymous_volumes<'a>(
        &'a self,
        project: &ProjectName,
    ) -> impl Iterator<Item = (&'a VolumeId, &'a Volume, &'a VolumeOwner)> {
        let own =
            self.volumes.iter().filter(move |(id, volume)| id.project == *project && !volume.is_deleted);
        own.filter_map(|(id, volume)| Some((id, volume, volume.owner.as_ref()?)))
    }

    /// The service that may mount an anonymous volume when it starts its missing replicas.
    pub(crate) fn waiting_owner(&self, id: &VolumeId) -> Option<WorkloadName> {
        let owner = self.volumes.get(id)?.owner.as_ref()?;
        let spec = &self.projects.get(&id.project)?.services.get(&owner.service)?.spec;
        let service = Workload { project: id.project.clone(), name: owner.service.clone() };
        let is_wanted = spec.container.options.anonymous_volumes.iter().any(|it| it.path == owner.path);
        (is_wanted && self.lacks_replicas(&service)).then_some(service.name)
    }

    /// The volumes of each slot, with the named volumes that its service has on the same disk. They move together.
    pub(crate) fn slot_groups(&self, project: &ProjectName) -> Vec<BTreeSet<VolumeName>> {
        let mut groups: BTreeMap<_, BTreeSet<VolumeName>> = BTreeMap::new();
        for (id, volume, owner) in self.anonymous_volumes(project) {
            let service = self.projects.get(project).and_then(|it| it.services.get(&owner.service));
            let named = service.into_iter().flat_map(|it| self.volumes_of(project, &it.spec.container));
            let beside = named.filter(|(_, other)| other.node == volume.node && other.backing().is_on_node());
            let group = groups.entry((&owner.service, owner.slot)).or_default();
            group.insert(id.name.clone());
            group.extend(beside.map(|(id, _)| id.name));
        }
        groups.into_values().collect()
    }

    /// Finds or creates the anonymous volumes of a new replica.
    pub(crate) fn attach_anonymous_volumes(
        &mut self,
        alloc: &Alloc,
        container: &ContainerSpec,
    ) -> Result<Vec<VolumeMount>, Rejected> {
        if !container.has_anonymous_volumes() {
            return Ok(vec![]);
        }
        let before = self.clone();
        let slot = before.slot_for(alloc, container);
        let seed = alloc.seeded_from.as_ref().and_then(|id| before.allocs.get(id));
        let mut mounts = vec![];
        for wanted in &container.options.anonymous_volumes {
            let is_seeded = seed.is_some_and(|old| !old.has_anonymous_volume(&wanted.path));
            let (id, volume) = match slot.volumes.get(wanted.path.as_str()).copied() {
                Some((id, _)) if self.blocking_transfer(id).is_some() => {
                    return Err(DataRefusal::InTransfer(id.clone()).into());
                }
                Some((id, volume)) if !is_seeded => (id.clone(), volume.clone()),
                outdated => {
                    // An update that was rolled back made this copy, and the old replica has run since.
                    if let Some((id, _)) = outdated {
                        self.mark_as_outdated(id);
                    }
                    let mirrored_size = self.size_for_mirror(&alloc.workload, &wanted.path);
                    // A seeded volume is to get files that only this node has.
                    let awaits_mirror =
                        mirrored_size.is_some() && !is_seeded && self.can_await_mirror(alloc.node);
                    let volume = self.created(alloc.node, wanted.size.or(mirrored_size))?;
                    (
                        self.unused_volume_id(&alloc.workload, &wanted.path)?,
                        Volume { awaits_mirror, ..volume },
                    )
                }
            };
            let mount =
                VolumeMount::new(id.name.clone(), &wanted.path, VolumeKind::Persistent { size: volume.size });
            mounts.push(VolumeMount { copy: Some(wanted.copy), ..mount });
            let owner = VolumeOwner {
                service: alloc.workload.name.clone(),
                slot: slot.number,
                path: wanted.path.clone(),
                used_at: self.time,
            };
            self.volumes.insert(id, Volume { owner: Some(owner), ..volume });
        }
        Ok(mounts)
    }

    /// Gives a volume to a future replica. The project must have no containers, which could have other data there.
    pub(crate) fn assign_volume(&mut self, id: &VolumeId, place: ReplicaPath) -> Result<(), Rejected> {
        let ReplicaPath { service, slot, path } = place;
        let is_taken = self.anonymous_volumes(&id.project).any(|(other, _, owner)| {
            other != id && owner.service == service && owner.slot == slot && owner.path == path
        });
        if is_taken
            || self.allocs.values().any(|alloc| alloc.is_live() && alloc.workload.project == id.project)
        {
            return Err(DataRefusal::Overtaken.into());
        }

        let is_supported = self.supports(id, Operation::AssignToReplica);
        let volume = self.volumes.get_mut(id).filter(|it| is_supported && !it.is_deleted);
        let volume = volume.ok_or_else(|| Rejected::NoSuchVolume(id.clone()))?;
        volume.owner = Some(VolumeOwner { service, slot, path, used_at: self.time });
        Ok(())
    }

    /// Records that a stopping replica's volumes have the newest data.
    pub(crate) fn note_last_use(&mut self, alloc: &Alloc) {
        let deploy = self.active_deploy(&alloc.workload.project).filter(|deploy| {
            let step = deploy.steps.get(&alloc.workload.name);
            self.level >= SLOT_ORDER
                && step.is_some_and(|step| matches!(step.state, StepState::Rolling | StepState::RollingBack))
        });
        let used_at = deploy.and_then(|deploy| deploy.started_at).unwrap_or(self.time);
        for mount in &alloc.anonymous_volumes {
            let volume = self.volumes.get_mut(&VolumeId::new(&alloc.workload.project, &mount.name));
            if let Some(owner) = volume.and_then(|volume| volume.owner.as_mut()) {
                owner.used_at = used_at;
            }
        }
    }

    /// Keeps a volume, but gives it to no replica again.
    pub(crate) fn mark_as_outdated(&mut self, id: &VolumeId) {
        if let Some(owner) = self.volumes.get_mut(id).and_then(|volume| volume.owner.as_mut()) {
            owner.path.clear();
        }
    }

    fn slot_for(&self, alloc: &Alloc, container: &ContainerSpec) -> Slot<'_> {
        let free =
            self.slots(&alloc.workload, container).into_iter().find(|slot| slot.is_free_on(alloc.node));
        free.unwrap_or_else(|| Slot { number: self.new_slot_number(alloc), ..Slot::default() })
    }

    /// Each service counts from 0. So after `down -v` its first replica has the same slot again, and a revert finds that.
    fn new_slot_number(&self, alloc: &Alloc) -> u32 {
        let Workload { project, name } = &alloc.workload;
        let is_counted =
            |owner: &VolumeOwner| self.level < SLOT_ORDER || owner.service == *name && !owner.path.is_empty();
        let slots: Vec<_> = self.anonymous_volumes(project).filter(|(.., owner)| is_counted(owner)).collect();
        let after = |highest: Option<u32>| highest.map_or(0, |number| number.saturating_add(1));

        // A renewal may start its replicas in any order.
        let withheld = slots.iter().filter(|(_, volume, _)| self.is_withheld(&alloc.workload, volume));
        let by_index = withheld
            .map(|(.., owner)| owner.slot)
            .max()
            .map(|old| after(Some(old)).saturating_add(alloc.index));
        let unused = by_index.filter(|number| slots.iter().all(|(.., owner)| owner.slot != *number));
        unused.unwrap_or_else(|| after(slots.iter().map(|(.., owner)| owner.slot).max()))
    }

    /// Returns a name such as `anon-db-data-1`, from the service and the last part of the path.
    fn unused_volume_id(&self, service: &Workload, path: &str) -> Result<VolumeId, Rejected> {
        if self.volumes.len() >= VOLUMES_MAX {
            return Err(Rejected::TooManyVolumes);
        }
        let directory = path.rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
        let directory = directory.replace(|c: char| !c.is_ascii_alphanumeric(), "");
        let id = |number: usize| {
            let suffix = format!("-{number}");
            let mut stem = format!("anon-{}-{directory}", service.name);
            stem.truncate(NAME_LENGTH_MAX - suffix.len());
            let name = format!("{}{suffix}", stem.trim_end_matches('-')).parse().ok()?;
            Some(VolumeId::new(&service.project, &name))
        };
        let is_unused = |id: &VolumeId| !self.volumes.contains_key(id) && self.transfer_of(id).is_none();
        (1..=VOLUMES_MAX).filter_map(id).find(is_unused).ok_or(Rejected::TooManyVolumes)
    }
}

impl Alloc {
    pub(crate) fn has_anonymous_volume(&self, path: &str) -> bool {
        self.anonymous_volumes.iter().any(|mount| mount.path == path)
    }
}
