//! Checks the rules that depend on a node's other replicas: `beside`, `apart-from` and `max-per-node`.
//!
//! # Why
//! - **`apart-from` binds both services.** Adding a second database must not restart the first, so only one of them needs the rule.
//! - **Data claims its node, and so does its second copy.** A database has no replica during its update, or before its failover.
//!   A rival that took the node then would keep it from starting.
//! - **Only a replica keeps a service from its own data.** Two claims on one node would otherwise stop both services.
//! - **A replica leaves its rival the last nodes that it needs**, if it fits elsewhere. Nothing would move it away later.
//! - **A start-first update may exceed `max-per-node`** with the replicas that it replaces. It couldn't begin otherwise.

use std::collections::BTreeMap;

use mill_model::spec::{Place, apart_from, companions};
use mill_model::{ProjectName, WorkloadName};

use crate::filter::never;
use crate::node_mismatch::NodeMismatch;
use crate::request::{NodeView, Request};

/// The place of a replica in its project.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Member<'a> {
    pub project: &'a ProjectName,
    /// `None` for a task. It obeys its own rules, but no rule counts it.
    pub service: Option<&'a WorkloadName>,
    pub stops_first: bool,
}

/// A service that must stay apart from the one that is placed.
#[derive(Debug, Clone, Copy)]
pub struct Rival<'a> {
    pub request: Request<'a>,
    /// The nodes that it needs, for its replicas and for a failover.
    pub nodes: usize,
}

/// The services on one node, by project. Projects without such rules have no entry, and cost nothing.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Residents(BTreeMap<ProjectName, Vec<Resident>>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Resident {
    service: WorkloadName,
    presence: Presence,
    /// Its rules that name other services.
    rules: Vec<Place>,
}

/// The kind of claim that a service has on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    Replica,
    /// A replica that is stopping or lost.
    LeavingReplica,
    Data,
    /// A volume that is being moved to the node.
    ArrivingData,
    /// The anonymous volumes of one of several replicas. They keep rivals away, but attract no follower.
    ReplicaData,
    /// A mirror or a standby copy of a volume.
    Copy,
}

impl Presence {
    const fn is_replica(self) -> bool {
        matches!(self, Self::Replica | Self::LeavingReplica)
    }
}

impl Residents {
    /// Begins to count the services of a project, or begins again.
    pub fn track(&mut self, project: &ProjectName) {
        self.0.insert(project.clone(), vec![]);
    }

    /// Has no effect unless the project is tracked.
    pub fn add(
        &mut self,
        project: &ProjectName,
        service: &WorkloadName,
        presence: Presence,
        place: &[Place],
    ) {
        if let Some(all) = self.0.get_mut(project) {
            let rules = place.iter().filter(|rule| rule.other_service().is_some()).cloned().collect();
            all.push(Resident { service: service.clone(), presence, rules });
        }
    }

    pub fn remove_replica(&mut self, project: &ProjectName, service: &WorkloadName) {
        if let Some(all) = self.0.get_mut(project)
            && let Some(at) = all.iter().position(|it| it.service == *service && it.presence.is_replica())
        {
            all.remove(at);
        }
    }

    /// Forgets second copies, for the choice of a node for data. Rivals may have their copies on one node, since one failure activates
    /// only one of them, and a copy makes way for a volume.
    pub fn ignore_copies(&mut self) {
        self.0.values_mut().for_each(|all| all.retain(|it| it.presence != Presence::Copy));
    }

    pub(crate) fn add_replica(&mut self, request: &Request<'_>) {
        if let Some(Member { project, service: Some(service), .. }) = request.member {
            self.add(project, service, Presence::Replica, request.place);
        }
    }

    fn of(&self, member: Member<'_>) -> &[Resident] {
        self.0.get(member.project).map_or(&[], Vec::as_slice)
    }
}

/// Returns the first rule that one more replica would break on a node, which has `staying` replicas of the same version.
pub(crate) fn conflict(node: &NodeView<'_>, request: &Request<'_>, staying: u32) -> Option<NodeMismatch> {
    let member = request.member?;
    let residents = node.residents.of(member);
    let has_data = request.volume.is_some_and(|site| site.node == node.id);

    let is_rival = |other: &&Resident| {
        Some(&other.service) != member.service
            && (other.presence.is_replica() || !has_data)
            && (apart_from(request.place).any(|name| *name == other.service)
                || apart_from(&other.rules).any(|name| Some(name) == member.service))
    };
    if let Some(rival) = residents.iter().find(is_rival) {
        return Some(NodeMismatch::Rival { name: rival.service.clone(), presence: rival.presence });
    }

    let is_here = |name: &WorkloadName| {
        residents
            .iter()
            .any(|it| it.service == *name && matches!(it.presence, Presence::Replica | Presence::Data))
    };
    if let Some(name) = companions(request.place).find(|name| !is_here(name)) {
        return Some(NodeMismatch::NoCompanion { name: name.clone() });
    }

    let service = member.service?;
    let max = max_per_node(service, request.place)?;
    let all_versions =
        residents.iter().filter(|it| it.service == *service && it.presence.is_replica()).count();
    let is_full = staying >= max || member.stops_first && all_versions >= max as usize;
    is_full.then_some(NodeMismatch::MaxPerNode { max })
}

/// Returns the positions of the nodes that rivals need. `is_taken` is true for those on which the service stays.
pub(crate) fn kept_for(
    rivals: &[Rival<'_>],
    nodes: &[NodeView<'_>],
    is_taken: impl Fn(usize) -> bool,
) -> Vec<usize> {
    let mut kept = vec![];
    for Rival { request, nodes: needed } in rivals {
        let Some(member) = request.member else { continue };
        let (held, others): (Vec<usize>, Vec<usize>) =
            (0..nodes.len()).filter(|at| never(&nodes[*at], request).is_none()).partition(|at| {
                nodes[*at].residents.of(member).iter().any(|it| Some(&it.service) == member.service)
            });
        let free: Vec<usize> = others.into_iter().filter(|at| !is_taken(*at)).collect();
        if held.len() + free.len() <= *needed {
            kept.extend(free);
        }
    }
    kept
}

pub(crate) fn has_data_of_companion(node: &NodeView<'_>, request: &Request<'_>) -> bool {
    let mut residents = request.member.into_iter().flat_map(|member| node.residents.of(member));
    residents
        .any(|it| it.presence == Presence::Data && companions(request.place).any(|name| *name == it.service))
}

/// Returns true if a replica on a node needs this service beside it.
pub(crate) fn has_follower(node: &NodeView<'_>, request: &Request<'_>) -> bool {
    let Some(member) = request.member else { return false };
    let follows = |it: &Resident| companions(&it.rules).any(|name| Some(name) == member.service);
    node.residents.of(member).iter().any(|it| it.presence == Presence::Replica && follows(it))
}

/// A service that stays apart from itself has one replica on a node.
pub fn max_per_node(service: &WorkloadName, place: &[Place]) -> Option<u32> {
    let limits = place.iter().filter_map(|rule| match rule {
        Place::MaxPerNode { replicas } => Some(*replicas),
        Place::ApartFrom { service: other } if other == service => Some(1),
        _ => None,
    });
    limits.min()
}
