//! Chooses the nodes of standby copies, and has them fetch the images that a failover needs.
//!
//! # Why
//! A copy is removed or placed elsewhere only while its volume's node is up. Otherwise it may be the only data that is left.
//! A node that is up may have lost its disk, so it must also have found the data lately before the copy is placed elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mill_fsm::standby::{Standby, StandbyStep};
use mill_fsm::volume_kind::Operation;
use mill_fsm::{Cluster, DataCommand};
use mill_model::{NodeId, NodeName, ProjectName, ServiceSpec, VolumeId};

use super::copy_sites::Purpose;
use super::departures::drains_volumes;
use super::disks::is_away;
use super::fetches::want;
use super::transfers::{VolumeGroup, choose_node, choose_node_for, group_of, ids_of, pass_over};
use super::{Decision, DownNodes, LeaderInput, affinity};

/// Time for which a stale copy waits for its node to return. Another node needs a full copy, which a reboot isn't worth.
const REPLACE_AFTER: Duration = Duration::from_secs(10 * 60);

/// Volumes whose config asks for a standby copy, with those that need the same node.
#[derive(Debug)]
pub struct StandbyRequest<'a> {
    pub project: &'a ProjectName,
    pub volumes: VolumeGroup,
    pub every: Duration,
    /// The node that has the volumes.
    pub home: NodeId,
    /// The node that the config names, unless that is `home`.
    named: Option<&'a NodeName>,
}

pub fn requests(cluster: &Cluster) -> Vec<StandbyRequest<'_>> {
    let mut requests: BTreeMap<VolumeId, StandbyRequest<'_>> = BTreeMap::new();
    for (project, known) in &cluster.projects {
        for policy in known.services.values().flat_map(|service| &service.spec.standbys) {
            let id = VolumeId::new(project, &policy.volume);
            let Some(volume) = cluster.volumes.get(&id).filter(|it| !it.is_deleted) else { continue };
            if !cluster.supports(&id, Operation::AddStandby) {
                continue;
            }

            let volumes = group_of(cluster, &id);
            if ids_of((project, &volumes)).any(|id| cluster.mirror_of(&id).is_some()) {
                continue;
            }
            let first = ids_of((project, &volumes)).next().unwrap_or(id);
            let new =
                StandbyRequest { project, volumes, every: policy.every, home: volume.node, named: None };
            let request = requests.entry(first).or_insert(new);
            request.every = request.every.min(policy.every);
            request.named = request.named.or(policy.node.as_ref().filter(|name| **name != volume.node_name));
        }
    }
    requests.into_values().collect()
}

/// Checks that a node could run the users of these volumes now.
pub fn can_take_over(
    cluster: &Cluster,
    down: &DownNodes,
    group: (&ProjectName, &VolumeGroup),
    node: NodeId,
) -> Result<(), String> {
    check_directories(cluster, group)?;
    choose_node(cluster, down, group, |other| pass_over(other != node)).map(drop)
}

fn check_directories(cluster: &Cluster, group: (&ProjectName, &VolumeGroup)) -> Result<(), String> {
    let tied = ids_of(group).take(1).flat_map(|id| cluster.tied_volumes(&id));
    let mut volumes = tied.filter_map(|name| cluster.volumes.get(&VolumeId::new(group.0, &name)));
    match volumes.find_map(|volume| Some((volume.directory.as_ref()?, &volume.node_name))) {
        Some((directory, node)) => Err(format!("its services also need the directory {directory} of {node}")),
        None => Ok(()),
    }
}

impl StandbyRequest<'_> {
    pub fn ids(&self) -> impl Iterator<Item = VolumeId> {
        ids_of((self.project, &self.volumes))
    }

    /// Returns a node for a new copy, or the reason why there is none.
    pub fn choose(&self, cluster: &Cluster, down: &DownNodes) -> Result<NodeId, String> {
        let group = (self.project, &self.volumes);
        if let Some(name) = self.named {
            let node =
                cluster.node_named(name).ok_or_else(|| format!("the cluster has no node {name}"))?.facts.id;
            return can_take_over(cluster, down, group, node).map(|()| node);
        }
        check_directories(cluster, group)?;
        // The project's data stays together after a failover.
        let mut others =
            cluster.volumes.iter().filter(|(id, it)| id.project == *self.project && it.node == self.home);
        let beside =
            others.find_map(|(id, it)| it.standby.as_ref().filter(|_| !self.volumes.contains_key(&id.name)));
        match beside.map(|standby| standby.node) {
            Some(node) if can_take_over(cluster, down, group, node).is_ok() => Ok(node),
            _ => choose_node_for(cluster, down, group, Purpose::Standby, |node| pass_over(node == self.home)),
        }
    }

    fn users<'a>(&self, cluster: &'a Cluster) -> impl Iterator<Item = &'a ServiceSpec> {
        let services = affinity::services_of(cluster, self.project);
        services.filter(|it| {
            it.container.persistent_volumes().any(|mount| self.volumes.contains_key(&mount.name))
        })
    }

    fn suits(&self, facts: &LeaderInput<'_>, standby: &Standby) -> bool {
        let is_gone =
            facts.down.contains(&standby.node) && facts.now > standby.stale_at().after(REPLACE_AFTER);
        let cluster = facts.cluster;
        // If both nodes are drained, the copy protects the volume until that has moved.
        let must_leave = drains_volumes(cluster, standby.node) && !drains_volumes(cluster, self.home);
        let has_rival = |user| affinity::has_rival_data(cluster, self.project, user, standby.node);
        match self.named {
            Some(name) => facts.cluster.node_named(name).is_some_and(|node| node.facts.id == standby.node),
            None => !is_gone && !must_leave && !self.users(cluster).any(has_rival),
        }
    }
}

pub(super) fn advance(facts: &LeaderInput<'_>, idle: &DownNodes, decision: &mut Decision) {
    let cluster = facts.cluster;
    let may_change = |id: &VolumeId| {
        cluster.volumes.get(id).is_some_and(|it| !is_away(cluster, idle, it.node) && !it.is_missing())
            && cluster.transfer_of(id).is_none()
            && cluster.active_deploy(&id.project).is_none()
    };
    let mut requested = BTreeSet::new();
    for request in requests(cluster) {
        requested.extend(request.ids());
        // The next decision knows the nodes of new replicas.
        let is_due = !decision.takes_resources() && request.ids().all(|id| may_change(&id));
        if let Some(step) = is_due.then(|| assignment(facts, idle, &request)).flatten() {
            decision.commands.push(DataCommand::Standby(request.ids().collect(), step).into());
        }
    }
    for (id, standby) in cluster.volumes.iter().filter_map(|(id, it)| Some((id, it.standby.as_ref()?))) {
        let mut is_used = false;
        for (user, _) in cluster.volume_users(id).filter(|(user, _)| !user.is_task) {
            is_used = true;
            if let Some(runnable) = cluster.runnables.get(&user.version.hash) {
                want(&mut decision.fetches, standby.node, runnable.container(), user.deploy);
            }
        }
        // A volume that no config mounts, as after `mill down`, keeps its copy.
        if !requested.contains(id) && may_change(id) && (is_used || cluster.volume_holder(id).is_some()) {
            decision.commands.push(DataCommand::Standby(vec![id.clone()], StandbyStep::Remove).into());
        }
    }
}

/// `None` if the copies are as they should be, or no node can have them.
fn assignment(
    facts: &LeaderInput<'_>,
    idle: &DownNodes,
    request: &StandbyRequest<'_>,
) -> Option<StandbyStep> {
    let cluster = facts.cluster;
    let copies: Vec<Option<&Standby>> = request.ids().map(|id| cluster.standby(&id)).collect();
    let oldest = copies.iter().flatten().min_by_key(|standby| standby.stamp);
    let node = match oldest {
        Some(standby) if request.suits(facts, standby) => standby.node,
        _ => request.choose(cluster, idle).ok().or(oldest.map(|standby| standby.node))?,
    };
    let wanted = oldest.map(|standby| (standby.stamp, node, request.every));
    let is_assigned =
        |copy: &Option<&Standby>| copy.is_some_and(|it| Some((it.stamp, it.node, it.every)) == wanted);
    let is_lost = |copy: &&Standby| {
        let stays = oldest.is_some_and(|oldest| (copy.stamp, copy.node) == (oldest.stamp, node));
        !stays && !copy.is_replaceable(facts.now)
    };
    if copies.iter().flatten().any(is_lost) {
        return None;
    }
    (!copies.iter().all(is_assigned)).then_some(StandbyStep::Assign { node, every: request.every })
}
