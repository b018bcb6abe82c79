//! Checks `beside`, `apart-from` and `max-per-node`, without the scheduler's own filter.

use mill_control::leader::{DownNodes, explain};
use mill_fsm::command::NewAlloc;
use mill_fsm::{Alloc, Cluster, Command, Runnable, Version};
use mill_model::spec::{Place, apart_from, companions};
use mill_model::{NodeId, Phase, Workload, WorkloadName};

use super::{SimResult, World, broken};

impl World {
    /// No new replica breaks a rule of its own, or of a replica that is on its node.
    pub(super) fn judge_affinity(&mut self, cluster: &Cluster, commands: &[Command]) -> SimResult {
        let mut earlier: Vec<&NewAlloc> = vec![];
        let placed = commands
            .iter()
            .filter_map(|it| if let Command::PlaceAllocs(all) = it { Some(all) } else { None });
        for new in placed.flatten() {
            let Some(Runnable::Service(spec)) = cluster.runnables.get(&new.version.hash) else { continue };
            let live = cluster.allocs_on(new.node).filter(|it| it.is_live() && !it.is_task);
            let mut here: Vec<_> = live.map(|it| (&it.workload, it.version)).collect();
            here.extend(earlier.iter().filter(|it| it.node == new.node).map(|it| (&it.workload, it.version)));
            here.retain(|(other, _)| other.project == new.workload.project);

            let is_rival = |(other, version): &&(&Workload, Version)| {
                **other != new.workload
                    && (apart_from(&spec.place).any(|name| *name == other.name)
                        || apart_from(rules(cluster, *version)).any(|name| *name == spec.name)
                            && !is_dropped(cluster, other, &spec.name))
            };
            if let Some((rival, _)) = here.iter().find(is_rival) {
                return broken(format!("{} is placed on {}, which runs its rival {rival}", new.id, new.node));
            }

            let is_here = |name: &WorkloadName| {
                here.iter().any(|(other, _)| other.name == *name)
                    || has_volume_on(cluster, &new.workload, name, new.node)
            };
            if let Some(name) = companions(&spec.place).find(|name| !is_here(name)) {
                return broken(format!("{} is placed on {}, which lacks {name}", new.id, new.node));
            }

            let leaves = |it: &Alloc| !it.is_wanted() || it.status.phase == Phase::Lost;
            let gone = cluster
                .allocs_on(new.node)
                .filter(|it| it.is_live() && it.version == new.version && leaves(it));
            let same = here.iter().filter(|it| **it == (&new.workload, new.version)).count();
            let same = same.saturating_sub(gone.filter(|it| it.workload == new.workload).count());
            if spec
                .place
                .iter()
                .any(|it| matches!(it, Place::MaxPerNode { replicas } if same >= *replicas as usize))
            {
                return broken(format!("{} is placed on {}, which has {same} of its kind", new.id, new.node));
            }

            self.tally.placed_by_rule += u64::from(spec.place.iter().any(Place::concerns_neighbours));
            earlier.push(new);
        }
        Ok(())
    }
}

/// Names a replica that hasn't followed the service that it must run beside, although it could.
pub(super) fn left_behind(cluster: &Cluster, down: &DownNodes) -> Option<String> {
    let runs = |alloc: &Alloc| alloc.is_wanted() && !alloc.is_task && alloc.status.phase != Phase::Lost;
    let mut replicas = cluster.allocs.values().filter(|alloc| runs(alloc) && !down.contains(&alloc.node));
    let parted = replicas.find(|alloc| {
        companions(rules(cluster, alloc.version)).any(|name| {
            let companion = Workload { project: alloc.workload.project.clone(), name: name.clone() };
            let nodes: Vec<NodeId> =
                cluster.allocs_of(&companion).filter(|it| runs(it)).map(|it| it.node).collect();
            !nodes.is_empty()
                && !nodes.contains(&alloc.node)
                && !has_volume_on(cluster, &alloc.workload, name, alloc.node)
                && explain(cluster, down, &alloc.workload).is_none()
        })
    })?;
    Some(format!("{} is left behind on {}", parted.id, parted.node))
}

/// Returns true if a deploy is taking a service's rule against a rival away.
fn is_dropped(cluster: &Cluster, service: &Workload, rival: &WorkloadName) -> bool {
    cluster.active_deploy(&service.project).is_some_and(|deploy| {
        deploy.target.service(&service.name).is_none_or(|it| apart_from(&it.place).all(|name| name != rival))
    })
}

fn rules(cluster: &Cluster, version: Version) -> &[Place] {
    cluster.runnables.get(&version.hash).map_or(&[], Runnable::place)
}

/// Returns true if a service of a workload's project has a volume on a node, in its present or its coming version.
fn has_volume_on(cluster: &Cluster, workload: &Workload, name: &WorkloadName, node: NodeId) -> bool {
    let project = &workload.project;
    let present = cluster.projects.get(project).and_then(|it| it.services.get(name)).map(|it| &*it.spec);
    let coming = cluster.active_deploy(project).and_then(|deploy| deploy.target.service(name));
    let mut named =
        present.into_iter().chain(coming).flat_map(|it| cluster.volumes_of(project, &it.container));
    named.any(|(_, volume)| volume.node == node)
        || cluster
            .anonymous_volumes(project)
            .any(|(_, volume, owner)| owner.service == *name && volume.node == node)
}
