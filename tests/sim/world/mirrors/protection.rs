//! Checks that a protected project stays protected: between a rest and the next fault, no mirror leaves its sync and no verdict
//! gets worse.

use std::collections::BTreeSet;

use mill_control::leader::DownNodes;
use mill_control::leader::availability::{Layout, Loss, Obstacle, requirements};
use mill_control::leader::mirrors::choose_successor;
use mill_control::leader::transfers::group_of;
use mill_fsm::Cluster;
use mill_fsm::transfer::TransferState;
use mill_fsm::volume::Volume;
use mill_model::{NodeId, ProjectSpec, VolumeId, Workload};

use crate::environment::storage::Content;
use crate::world::{SimResult, World, broken};

/// The promises that hold since the last rest.
#[derive(Debug, Default)]
pub(super) struct Protection {
    /// The services with mirrored volumes that survive the failure of any node.
    services: BTreeSet<Workload>,
    /// The services without a mirror. After a failure, no node may have the capacity for a new one.
    unmirrored: BTreeSet<Workload>,
    /// The volumes whose mirror is in sync.
    volumes: BTreeSet<VolumeId>,
    exceptions: BTreeSet<Exception>,
}

/// A reason for which the verdict may get worse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Exception {
    Fault,
    GrowthWithoutRoom,
    /// A node of the mirror is drained, rebooted or replaced by a move. Its copy must stay until there is another.
    Maintenance,
    /// Any node reboots. The mirrors stay in sync, but another failure may take the quorum.
    MissingVoter,
    /// The new primary reconnects after a planned switch.
    Switch,
    /// The restored data is copied to the secondary only after it has replaced the old. Nothing writes to it until then.
    Restore,
}

impl Protection {
    pub(super) fn allow(&mut self, exception: Exception) {
        self.exceptions.insert(exception);
    }

    pub(super) fn has_exception(&self) -> bool {
        !self.exceptions.is_empty()
    }

    /// Lists the services that must survive a power cut at this moment.
    pub(super) fn survivors(&self) -> impl Iterator<Item = Workload> {
        self.services.iter().filter(|_| !self.has_exception()).cloned()
    }

    pub(super) fn volumes(&self) -> Vec<VolumeId> {
        self.volumes.iter().cloned().collect()
    }

    /// Drops the promises for the services that a config exempts, and for their volumes.
    pub(super) fn follow_config(&mut self, target: &ProjectSpec) {
        for spec in target.services.iter().filter(|spec| !spec.requires_high_availability()) {
            self.services.remove(&Workload { project: target.name.clone(), name: spec.name.clone() });
            for mount in spec.container.persistent_volumes() {
                self.volumes.remove(&VolumeId::new(&target.name, &mount.name));
            }
        }
    }
}

impl World {
    /// Checks a new state against the promises.
    pub(crate) fn judge_protection(&self, cluster: &Cluster) -> SimResult {
        let Some(Protection { services, volumes, exceptions, .. }) =
            self.operator.as_ref().map(|it| &it.protection)
        else {
            return Ok(());
        };
        if exceptions.iter().all(|it| matches!(it, Exception::Maintenance | Exception::MissingVoter))
            && let Some(id) = volumes.iter().find(|id| !self.has_second_copy(cluster, id))
        {
            return broken(format!("P20: {id} has only one copy, although nothing has failed"));
        }
        if exceptions.iter().any(|it| *it != Exception::MissingVoter) {
            return Ok(());
        }

        if let Some(id) = volumes.iter().find(|id| !is_in_sync(cluster, id)) {
            return broken(format!("P20: the mirror of {id} has left its sync, although nothing has failed"));
        }
        let is_broken = |loss: &Loss| loss.node.is_some() && services.contains(&loss.workload);
        match self.losses(cluster).into_iter().find(is_broken) {
            Some(loss) => {
                broken(format!("P20: the verdict has got worse, although nothing has failed: {loss:?}"))
            }
            None => Ok(()),
        }
    }

    /// Checks that a write to a protected volume has reached both copies, also right after a restore.
    pub(crate) fn judge_write(&self, id: &VolumeId) -> SimResult {
        let Some(Protection { volumes, exceptions, .. }) = self.operator.as_ref().map(|it| &it.protection)
        else {
            return Ok(());
        };
        let is_promised = volumes.contains(id) && exceptions.iter().all(|it| *it == Exception::Restore);
        let peer = self.peer_image(self.here.id, id);
        if is_promised
            && !peer.is_some_and(|(_, image)| image.replica.is_connected() && image.replica.has_all)
        {
            return broken(format!("P20: a write to {id} has one copy, although nothing has failed"));
        }
        Ok(())
    }

    /// Notes what holds at rest.
    pub(super) fn renew_protection(&mut self, cluster: &Cluster) -> SimResult {
        let losses = self.losses(cluster);
        // A stopped service has no verdict, and no capacity on its primary. After a failure, other replicas may have taken that.
        let earlier = &self.operator()?.protection;
        let had_fault = earlier.exceptions.contains(&Exception::Fault);
        let may_be_stopped = if had_fault { BTreeSet::new() } else { earlier.services.clone() };
        let mut protection = Protection::default();
        for (name, project) in &cluster.projects {
            let required = project.services.values().filter(|it| it.spec.requires_high_availability());
            for service in required {
                let workload = Workload { project: name.clone(), name: service.spec.name.clone() };
                let mut ids = cluster.volumes_of(name, &service.spec.container).map(|(id, _)| id).peekable();
                let is_known = service.target().replicas > 0 || may_be_stopped.contains(&workload);
                if is_known && ids.peek().is_some() && losses.iter().all(|loss| loss.workload != workload) {
                    protection.services.insert(workload);
                }
                protection.volumes.extend(ids.filter(|id| is_in_sync(cluster, id)));
            }
        }

        // A power cut may have lost the request that ends a drain. The mirror then leaves as soon as another node has room.
        let mut drained = cluster.nodes.iter().filter(|(_, node)| node.drains);
        if drained.any(|(id, _)| cluster.mirrors.values().any(|mirror| mirror.pair.has(*id))) {
            protection.allow(Exception::Maintenance);
        }
        // The next leader may still commit such a request.
        if !self.machines().any(|machine| machine.daemon.as_ref().is_some_and(|it| it.leader.is_some())) {
            protection.allow(Exception::Fault);
        }

        let unmirrored = || losses.iter().filter(|loss| matches!(loss.obstacle, Obstacle::Mirror(_)));
        protection.unmirrored = unmirrored().map(|loss| loss.workload.clone()).collect();
        let previous = std::mem::replace(&mut self.operator()?.protection, protection);
        let is_excused =
            |loss: &Loss| previous.unmirrored.contains(&loss.workload) && lacks_capacity(cluster, loss);
        match unmirrored().find(|loss| !is_excused(loss)).filter(|_| !previous.has_exception()) {
            Some(loss) => broken(format!("P20: an accepted deploy gets no mirror: {loss:?}")),
            None => Ok(()),
        }
    }

    /// Returns a mirror that has work to do. One whose secondary's disk is full makes no progress.
    pub(super) fn unfinished_mirror_work(&self, cluster: &Cluster) -> Option<String> {
        let lacks_room = |node| self.machine(node).is_some_and(|machine| machine.is_volume_disk_full);
        for mirror in cluster.mirrors.values() {
            let is_stuck = mirror.pair.secondary.is_none_or(lacks_room);
            let is_growing = mirror.volume_ids().any(|id| cluster.coming_size(mirror, &id).is_some());
            if !is_stuck && (!mirror.is_settled() || is_growing && !lacks_room(mirror.pair.primary)) {
                return Some(format!("{mirror:?} isn't in sync"));
            }
            let is_connected = |id: VolumeId| {
                let peer = self.peer_image(mirror.pair.primary, &id);
                peer.is_some_and(|(_, image)| image.replica.is_connected() && image.replica.has_all)
            };
            if mirror.is_in_sync() && !mirror.volume_ids().all(is_connected) {
                return Some(format!("the devices of {mirror:?} aren't in sync"));
            }
        }
        None
    }

    /// Returns the data on the secondary of a mirror whose primary's disk may have failed.
    pub(crate) fn content_on_secondary(&self, cluster: &Cluster, id: &VolumeId) -> Option<Content> {
        let pair = cluster.mirror_of(id)?.pair;
        let secondary = pair.secondary.filter(|_| pair.phase.involves_secondary())?;
        self.machine(secondary)?.volumes.get(id)?.content(cluster.volumes.get(id)?.stamp())
    }

    /// A mirror has taken over. If a person has forced that, the volume has the data of that copy from now on.
    pub(crate) fn follow_promotion(
        &mut self,
        cluster: &Cluster,
        id: &VolumeId,
        volume: &Volume,
    ) -> SimResult {
        let transfer = cluster.transfers.values().rfind(|transfer| transfer.has(id));
        let is_forced = transfer.is_some_and(|it| {
            it.is_failover()
                && it.to == volume.node
                && matches!(it.state, TransferState::Done { at, .. } if self.is_recent(at))
        });
        if !is_forced {
            self.tally.promotions += 1;
            return Ok(());
        }

        self.tally.forced_promotions += 1;
        let here = self.here.id;
        self.visit(volume.node);
        let content = self.here.volumes.get(id).and_then(|files| files.content(volume.stamp()));
        if let Some(image) = self.here.marked.get_mut(id) {
            image.replica.has_all = true;
            image.replica.has_all_on_disk = true;
            image.replica.has_gap = false;
        }
        self.visit(here);
        match content {
            None | Some(Content::Torn) => broken(format!("P20: {id} has failed over to {content:?}")),
            Some(content) => {
                self.volumes.expected.insert((id.clone(), volume.stamp()), content);
                Ok(())
            }
        }
    }

    pub(super) fn voters(&self) -> BTreeSet<NodeId> {
        let leader = self.machines().filter_map(|it| it.daemon.as_ref()).max_by_key(|it| it.raft.applied());
        leader.into_iter().flat_map(|daemon| daemon.raft.voters()).collect()
    }

    fn losses(&self, cluster: &Cluster) -> Vec<Loss> {
        requirements::unmet(&Layout::new(cluster, &DownNodes::new()), &self.voters())
    }

    /// Returns true if a time is later than the last state that was judged.
    fn is_recent(&self, at: mill_model::Timestamp) -> bool {
        self.truth.as_ref().is_none_or(|(_, before)| at > before.time)
    }

    /// A copy that is being compared counts, because the secondary has no space for another.
    fn has_second_copy(&self, cluster: &Cluster, id: &VolumeId) -> bool {
        let Some(volume) = cluster.volumes.get(id) else { return false };
        let mut others = self.machines().filter(|machine| machine.id != volume.node);
        others.any(|machine| {
            let has_connected = machine.marked.get(id).is_some_and(|image| image.has_been_complete);
            has_connected
                && machine.volumes.get(id).is_some_and(|files| files.content(volume.stamp()).is_some())
        })
    }
}

/// Returns true if no node can take a mirror that is missing.
fn lacks_capacity(cluster: &Cluster, loss: &Loss) -> bool {
    let Obstacle::Mirror(name) = &loss.obstacle else { return false };
    let id = VolumeId::new(&loss.workload.project, name);
    let primary = cluster.volumes.get(&id).map(|volume| volume.node);
    let group = group_of(cluster, &id);
    choose_successor(cluster, &DownNodes::new(), (&id.project, &group), |node| Some(node) != primary).is_err()
}

fn is_in_sync(cluster: &Cluster, id: &VolumeId) -> bool {
    cluster.mirror_of(id).is_some_and(|mirror| mirror.has(id) && mirror.is_in_sync())
}
