//! Creates persistent volumes with their first replica, and deletes them only on request.

use std::collections::BTreeSet;

use mill_model::limits::MIRROR_SIZE_MIN;
use mill_model::{Bytes, ContainerSpec, NodeId, NodeName, ProjectSpec, VolumeId, limits};

use crate::backup::BackupStatus;
use crate::cloud::DiskPhase;
use crate::cluster::Cluster;
use crate::command::{ApplyResult, CommandOutput, NewAlloc};
use crate::level::{PRESENCE, SHARED_VOLUMES, VOLUMES};
use crate::presence::Presence;
use crate::rejected::{DataRefusal, Rejected};
use crate::transfer::TransferState;
use crate::volume::{Volume, mounted};
use crate::volume_kind::Operation;

impl Cluster {
    /// Refuses a project whose volumes would have two writers, or that has more of them than are kept.
    pub(super) fn check_volumes(&self, target: &ProjectSpec) -> Result<(), Rejected> {
        if self.level < VOLUMES {
            return Ok(());
        }
        self.check_disks(target)?;
        for service in &target.services {
            self.check_together(target, [&service.container])?;
            let owner = service.container.network_owner().and_then(|name| target.service(name));
            if owner.unwrap_or(service).replicas > 1
                && let Some((volume, _)) =
                    mounted(&target.name, &service.container).find(|(_, it)| !it.shared)
            {
                return Err(Rejected::VolumeReplicas { service: service.name.clone(), volume });
            }
        }
        for group in target.volume_groups().iter().filter(|group| group.len() > 1) {
            self.check_together(target, group.iter().map(|user| user.container))?;
        }
        let volumes = target.containers().flat_map(|container| mounted(&target.name, container));
        let new: BTreeSet<VolumeId> =
            volumes.map(|(id, _)| id).filter(|id| !self.volumes.contains_key(id)).collect();
        match self.volumes.len() + new.len() > limits::VOLUMES_MAX {
            true => Err(Rejected::TooManyVolumes),
            false => Ok(()),
        }
    }

    /// Refuses containers that need one node, if their volumes are on two.
    fn check_together<'a>(
        &'a self,
        target: &'a ProjectSpec,
        containers: impl IntoIterator<Item = &'a ContainerSpec>,
    ) -> Result<(), Rejected> {
        let mut known = containers.into_iter().flat_map(|container| self.volumes_of(&target.name, container));
        let Some((first, home)) = known.next() else { return Ok(()) };
        match known.find(|(_, volume)| volume.node != home.node) {
            Some((other, _)) => Err(Rejected::VolumesApart { first, other }),
            None => Ok(()),
        }
    }

    /// Gives an alloc its volumes: new ones are created on its node.
    pub(super) fn mount_volumes(
        &mut self,
        new: &NewAlloc,
        container: &ContainerSpec,
    ) -> Result<(), Rejected> {
        if self.level < VOLUMES {
            return Ok(());
        }
        self.mount_directories(new, container)?;
        for (id, mount) in mounted(&new.workload.project, container) {
            if self.blocking_transfer(&id).is_some()
                || self.volumes.get(&id).and_then(Volume::next_node).is_some()
            {
                return Err(DataRefusal::InTransfer(id).into());
            }
            if let Some(rival) = self.volume_rival(&new.workload, mount) {
                return Err(Rejected::VolumeUsed { volume: id, by: rival.workload.clone() });
            }
            let volume = match self.volumes.get(&id) {
                Some(known) if known.is_deleted || known.node != new.node => {
                    return Err(Rejected::VolumeElsewhere { volume: id, node: known.node_name.clone() });
                }
                Some(known) if known.is_cloud() != mount.cloud => {
                    return Err(DataRefusal::OtherKind { volume: id, is_cloud: !mount.cloud }.into());
                }
                // It has its new size when its node says so.
                Some(known) if mount.cloud => known.clone(),
                Some(known) => Volume { size: known.size.and(known.size.max(mount.size())), ..known.clone() },
                None => {
                    let disk = mount.cloud.then(|| self.new_disk(new.node)).transpose()?;
                    let is_mirrored = self.is_to_be_mirrored(&new.workload, mount);
                    let size = mount.size().or(is_mirrored.then_some(MIRROR_SIZE_MIN));
                    let awaits_mirror = is_mirrored && !mount.cloud && self.can_await_mirror(new.node);
                    Volume { disk, awaits_mirror, ..self.created(new.node, size)? }
                }
            };
            self.volumes.insert(id, volume);
        }
        Ok(())
    }

    /// Refuses a directory that is being replaced. Renews the record of a directory that was reset or deleted since the last deploy.
    fn mount_directories(&mut self, new: &NewAlloc, container: &ContainerSpec) -> Result<(), Rejected> {
        if container.options.mounts.is_empty() {
            return Ok(());
        }
        let project = &new.workload.project;
        self.track_directories(project);
        let directories = self.directories_on(project, container, Some(&self.name_of(new.node)?));
        match directories.into_iter().find(|(id, ..)| self.blocking_transfer(id).is_some()) {
            Some((id, ..)) => Err(DataRefusal::InTransfer(id.clone()).into()),
            None => Ok(()),
        }
    }

    pub(crate) fn created(&self, node: NodeId, size: Option<Bytes>) -> Result<Volume, Rejected> {
        let (node_name, is_stamped) = (self.name_of(node)?, self.level >= SHARED_VOLUMES);
        Ok(Volume {
            node,
            node_name,
            size,
            created_at: self.time,
            is_deleted: false,
            is_stamped,
            copied_at: None,
            clean_task: None,
            copied_from: None,
            data_created_at: None,
            awaits_mirror: false,
            written_until: None,
            owner: None,
            directory: None,
            standby: None,
            backups: BackupStatus::default(),
            disk: None,
            presence: self.recordable(Presence::New),
            fingerprint: None,
        })
    }

    pub(super) fn name_of(&self, node: NodeId) -> Result<NodeName, Rejected> {
        Ok(self.nodes.get(&node).ok_or(Rejected::NoSuchNode(node))?.facts.name.clone())
    }

    fn known_volume(&self, id: &VolumeId) -> Result<Volume, Rejected> {
        self.volumes.get(id).cloned().ok_or_else(|| Rejected::NoSuchVolume(id.clone()))
    }

    /// Gives up the data of a volume that no config names.
    pub(super) fn delete_volume(&mut self, id: &VolumeId) -> ApplyResult {
        self.known_volume(id)?;
        self.check_operation(id, Operation::Delete)?;
        match self.volume_holder(id) {
            Some(by) => Err(Rejected::VolumeUsed { volume: id.clone(), by }),
            None => self.reset_volume(id),
        }
    }

    /// Marks a volume for its node to remove. If its data went with the node, the record goes at once.
    pub(crate) fn reset_volume(&mut self, id: &VolumeId) -> ApplyResult {
        let known = self.known_volume(id)?;
        self.check_no_transfer(id)?;
        if known.is_missing() {
            self.replace_users(id)?;
        } else if let Some((user, _)) = self.data_users(id).next().filter(|_| !self.is_former_directory(id)) {
            return Err(Rejected::VolumeUsed { volume: id.clone(), by: user.workload.clone() });
        }
        self.record_deletion(id, &known);
        self.forget_completions(id);
        self.drop_standby(id);
        self.unmirror(id);
        let disk = known.disk.clone().map(|disk| self.in_phase(disk, DiskPhase::Leaving(known.node)));
        match self.nodes.contains_key(&known.node) || disk.is_some() {
            true => {
                self.volumes.insert(id.clone(), Volume { is_deleted: true, disk, standby: None, ..known })
            }
            false => self.volumes.remove(id),
        };
        self.end_recovery_of(id);
        self.forget_use_of(id);
        self.forget_unused_origin(&id.project);
        Ok(CommandOutput::Plain)
    }

    /// Gives the volume of a removed node to the node that has found its data.
    pub(super) fn adopt_volume(&mut self, id: &VolumeId, node: NodeId) -> ApplyResult {
        let known = self.known_volume(id)?;
        if self.nodes.contains_key(&known.node) {
            return Err(Rejected::VolumeElsewhere { volume: id.clone(), node: known.node_name });
        }
        let node_name = self.name_of(node)?;
        // Its data is probably newer than what was to stand in for it.
        let failed = TransferState::Failed {
            reason: format!("{node_name} has joined with the volume's data"),
            at: self.time,
        };
        self.end_transfers(|transfer| (transfer.makes_copies() && transfer.has(id)).then(|| failed.clone()));
        self.end_recovery_of(id);
        self.unmirror(id);
        if let Some(source) = &known.directory {
            self.follow_directory(&id.project, source, &known.node_name, &node_name);
        }
        self.volumes.insert(id.clone(), Volume { node, node_name, ..known });
        if self.standby(id).is_some_and(|standby| standby.node == node) {
            self.drop_standby(id);
        }
        Ok(CommandOutput::Plain)
    }

    /// Forgets a deleted volume whose node has removed the data.
    pub(super) fn forget_volume(&mut self, id: &VolumeId) -> ApplyResult {
        if self.volumes.get(id).is_some_and(|volume| volume.is_deleted) {
            self.volumes.remove(id);
            self.forget_unused_origin(&id.project);
            // The users of a directory that was reset run already.
            if self.level >= PRESENCE {
                self.track_directories(&id.project);
            }
        }
        Ok(CommandOutput::Plain)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use mill_model::spec::{VolumeKind, VolumeMount};
    use mill_model::volume::Inspection;
    use mill_model::{AllocStatus, Bytes, DeployId, Phase, ProjectSpec, ServiceSpec, Workload};

    use super::*;
    use crate::tests::{apply, bootstrapped};
    use crate::{Command, DeployKind, Version, service_hash};

    fn service(name: &str, volumes: &[&str]) -> ServiceSpec {
        let mut service = ServiceSpec::new(name.parse().unwrap(), "r.test/db:v1".parse().unwrap());
        let kind = VolumeKind::Persistent { size: Some(Bytes(1 << 30)) };
        let volume = |name: &&str| VolumeMount::new(name.parse().unwrap(), format!("/{name}"), kind.clone());
        service.container.volumes = volumes.iter().map(volume).collect();
        service
    }

    fn sharing(name: &str, volumes: &[&str]) -> ServiceSpec {
        let mut service = service(name, volumes);
        service.container.volumes.iter_mut().for_each(|volume| volume.shared = true);
        service
    }

    fn deploy(cluster: &mut Cluster, services: Vec<ServiceSpec>) -> ApplyResult {
        let target = Arc::new(ProjectSpec { name: "shop".parse().unwrap(), services, tasks: vec![] });
        let kind = DeployKind::Deploy;
        apply(
            cluster,
            3,
            Command::BeginDeploy(crate::NewDeploy {
                replace: true,
                ..crate::NewDeploy::new(kind, target, "")
            }),
        )
    }

    fn place(cluster: &mut Cluster, service: &ServiceSpec, id: &str, node: u64) -> ApplyResult {
        let version = Version { hash: service_hash(service), restarts: 0 };
        let workload = Workload { project: "shop".parse().unwrap(), name: service.name.clone() };
        let (id, node, deploy) = (id.parse().unwrap(), NodeId(node), DeployId(1));
        apply(
            cluster,
            4,
            Command::PlaceAllocs(vec![NewAlloc { id, workload, index: 0, version, node, deploy }]),
        )
    }

    fn end(cluster: &mut Cluster, id: &str) {
        let alloc = &cluster.allocs[&id.parse::<mill_model::AllocId>().unwrap()];
        let status = AllocStatus { revision: 9, phase: Phase::Stopped, ..alloc.status.clone() };
        let (node, statuses) = (alloc.node, vec![status]);
        apply(cluster, 5, Command::ReportAllocs { node, statuses }).unwrap();
    }

    #[test]
    fn volume_has_one_writer_and_stays_on_its_node() {
        let (mut cluster, db) = (bootstrapped(), service("db", &["data"]));
        let id: VolumeId = "shop/data".parse().unwrap();
        deploy(&mut cluster, vec![db.clone()]).unwrap();
        place(&mut cluster, &db, "db-2222", 2).unwrap();
        assert_eq!(cluster.volumes[&id].node, NodeId(2));
        assert!(matches!(place(&mut cluster, &db, "db-3333", 2), Err(Rejected::VolumeUsed { .. })));
        end(&mut cluster, "db-2222");
        assert!(matches!(place(&mut cluster, &db, "db-3333", 1), Err(Rejected::VolumeElsewhere { .. })));
        place(&mut cluster, &db, "db-3333", 2).unwrap();
    }

    #[test]
    fn used_volume_is_not_deleted_and_deleted_one_goes_when_its_data_is_gone() {
        let (mut cluster, db) = (bootstrapped(), service("db", &["data"]));
        let id: VolumeId = "shop/data".parse().unwrap();
        deploy(&mut cluster, vec![db.clone()]).unwrap();
        place(&mut cluster, &db, "db-2222", 2).unwrap();
        let delete = |cluster: &mut Cluster| apply(cluster, 6, Command::DeleteVolume(id.clone()));
        assert!(matches!(delete(&mut cluster), Err(Rejected::VolumeUsed { .. })));
        apply(&mut cluster, 6, Command::ForgetVolume(id.clone())).unwrap();
        assert!(cluster.volumes.contains_key(&id), "it wasn't deleted");
        end(&mut cluster, "db-2222");
        let under_way = delete(&mut cluster);
        assert!(
            matches!(under_way, Err(Rejected::VolumeUsed { .. })),
            "its deploy hasn't ended: {under_way:?}"
        );
        cluster.deploys.clear();
        delete(&mut cluster).unwrap();
        assert!(cluster.volumes[&id].is_deleted);
        assert!(matches!(place(&mut cluster, &db, "db-3333", 2), Err(Rejected::VolumeElsewhere { .. })));
        apply(&mut cluster, 7, Command::ForgetVolume(id.clone())).unwrap();
        assert!(matches!(delete(&mut cluster), Err(Rejected::NoSuchVolume(_))));
        place(&mut cluster, &db, "db-3333", 1).unwrap();
    }

    #[test]
    fn volume_of_an_earlier_level_may_be_absent_only_until_a_container_has_run() {
        let mut cluster = Cluster { level: PRESENCE - 1, ..bootstrapped() };
        let db = service("db", &["data"]);
        let id: VolumeId = "shop/data".parse().unwrap();
        deploy(&mut cluster, vec![db.clone()]).unwrap();
        place(&mut cluster, &db, "db-2222", 2).unwrap();
        assert!(!cluster.lacks_data(&id, Inspection::Absent));

        let pending = AllocStatus::pending("db-2222".parse().unwrap(), cluster.time);
        let statuses = vec![AllocStatus { revision: 1, phase: Phase::Running, ..pending }];
        apply(&mut cluster, 5, Command::ReportAllocs { node: NodeId(2), statuses }).unwrap();
        assert!(cluster.lacks_data(&id, Inspection::Absent));

        end(&mut cluster, "db-2222");
        apply(&mut cluster, 6, Command::ForgetAllocs(vec!["db-2222".parse().unwrap()])).unwrap();
        place(&mut cluster, &db, "db-3333", 2).unwrap();
        assert!(cluster.lacks_data(&id, Inspection::Absent));
    }

    #[test]
    fn project_whose_volumes_cannot_be_mounted_is_refused() {
        let mut cluster = bootstrapped();
        let many = ServiceSpec { replicas: 2, ..service("db", &["data"]) };
        assert!(matches!(deploy(&mut cluster, vec![many]), Err(Rejected::VolumeReplicas { .. })));
        let (one, other) = (service("one", &["a"]), service("other", &["b"]));
        deploy(&mut cluster, vec![one.clone(), other.clone()]).unwrap();
        place(&mut cluster, &one, "one-2222", 1).unwrap();
        place(&mut cluster, &other, "other-2222", 2).unwrap();
        let both = deploy(&mut cluster, vec![service("one", &["a", "b"])]);
        assert!(matches!(both, Err(Rejected::VolumesApart { .. })), "{both:?}");
    }

    #[test]
    fn volume_has_several_users_only_if_all_share_it_on_one_node() {
        let (mut cluster, alone) = (bootstrapped(), service("db", &["data"]));
        let web = ServiceSpec { replicas: 2, ..sharing("web", &["data"]) };
        deploy(&mut cluster, vec![web.clone()]).unwrap();
        place(&mut cluster, &web, "web-2222", 2).unwrap();
        assert!(matches!(place(&mut cluster, &web, "web-3333", 1), Err(Rejected::VolumeElsewhere { .. })));
        place(&mut cluster, &web, "web-3333", 2).unwrap();
        let rival = |cluster: &Cluster, service: &ServiceSpec| {
            let workload = Workload { project: "shop".parse().unwrap(), name: service.name.clone() };
            cluster.volume_rival(&workload, &service.container.volumes[0]).is_some()
        };
        assert_eq!([rival(&cluster, &web), rival(&cluster, &alone)], [false, true]);

        let mut cluster = bootstrapped();
        deploy(&mut cluster, vec![alone.clone()]).unwrap();
        place(&mut cluster, &alone, "db-2222", 2).unwrap();
        assert!(rival(&cluster, &web));
    }

    #[test]
    fn shared_volume_cannot_tie_services_whose_volumes_are_apart() {
        let mut cluster = bootstrapped();
        let (one, other) = (service("one", &["a"]), service("other", &["b"]));
        deploy(&mut cluster, vec![one.clone(), other.clone()]).unwrap();
        place(&mut cluster, &one, "one-2222", 1).unwrap();
        place(&mut cluster, &other, "other-2222", 2).unwrap();
        let tied = deploy(&mut cluster, vec![sharing("one", &["a", "new"]), sharing("other", &["b", "new"])]);
        assert!(matches!(tied, Err(Rejected::VolumesApart { .. })), "{tied:?}");
    }

    #[test]
    fn volume_of_a_removed_node_is_adopted_with_its_stamp_or_reset_to_a_new_one() {
        let (mut cluster, db) = (bootstrapped(), service("db", &["data"]));
        let id: VolumeId = "shop/data".parse().unwrap();
        deploy(&mut cluster, vec![db.clone()]).unwrap();
        place(&mut cluster, &db, "db-2222", 2).unwrap();
        let stamp = cluster.volumes[&id].stamp();
        let (reset, adopt) =
            (Command::ResetVolume(id.clone()), Command::AdoptVolume { id: id.clone(), node: NodeId(1) });
        assert!(matches!(apply(&mut cluster, 5, reset.clone()), Err(Rejected::VolumeUsed { .. })));
        assert!(matches!(apply(&mut cluster, 5, adopt.clone()), Err(Rejected::VolumeElsewhere { .. })));
        apply(&mut cluster, 6, Command::RemoveNode(NodeId(2))).unwrap();
        for (command, is_same) in [(adopt, true), (reset, false)] {
            let mut cluster = cluster.clone();
            apply(&mut cluster, 7, command).unwrap();
            place(&mut cluster, &db, "db-3333", 1).unwrap();
            assert_eq!(cluster.volumes[&id].stamp() == stamp, is_same);
        }
    }
}
