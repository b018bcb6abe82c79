//! Forecasts the effect of a node's reboot on its workloads.
//!
//! The forecast holds before and during the drain, so a client also polls it to learn when the node may go down.

use std::collections::BTreeMap;

use mill_fsm::{Alloc, Cluster, Runnable};
use mill_model::reboot::{RebootEffect, RebootImpact};
use mill_model::{NodeId, VolumeId, Workload};

use super::affinity;
use super::departures::has_data;
use super::desired_target;
use super::mirrors::switch_target;
use super::placement::{DownNodes, PlacementRequest, Placer};
use super::sidecars::Sidecars;

/// Returns an entry for each workload with a live alloc on the node.
pub fn forecast(cluster: &Cluster, down: &DownNodes, node: NodeId) -> Vec<RebootImpact> {
    let mut workloads: BTreeMap<&Workload, Vec<&Alloc>> = BTreeMap::new();
    for alloc in cluster.allocs_on(node).filter(|alloc| alloc.is_live()) {
        workloads.entry(&alloc.workload).or_default().push(alloc);
    }
    let away: DownNodes = down.iter().copied().chain([node]).collect();
    // No alloc is created, so no id is drawn.
    let mut random = || 0;
    let mut placer = Placer::new(cluster, &away, &mut random);
    let elsewhere = |workload: &Workload| {
        cluster.allocs_of(workload).filter(|alloc| alloc.is_wanted() && !away.contains(&alloc.node)).count()
    };
    let mut outcomes = BTreeMap::new();
    let mut impacts = vec![];
    // A replica that runs beside another service is placed after that.
    let turn = |workload: &Workload| {
        let find = |name: &_| affinity::services_of(cluster, &workload.project).find(|it| it.name == *name);
        find(&workload.name).map_or(0, |spec| affinity::all_companions(find, spec).len())
    };
    let mut in_turn: Vec<_> = workloads.iter().collect();
    in_turn.sort_unstable_by_key(|(workload, _)| (turn(workload), **workload));
    for (workload, allocs) in in_turn {
        // A sidecar goes wherever its owner goes.
        let owner = allocs.iter().find_map(|alloc| cluster.allocs.get(alloc.network_of.as_ref()?));
        let owner = owner.map(|owner| owner.workload.clone());
        // So does a replica that runs beside a service's data.
        let leading =
            owner.or_else(|| allocs.iter().find_map(|alloc| affinity::companion_with_data(cluster, alloc)));
        let (leading, its_allocs) =
            leading.and_then(|it| workloads.get_key_value(&it)).unwrap_or((workload, allocs));
        let (effect, staying) = *outcomes
            .entry(*leading)
            .or_insert_with(|| outcome((cluster, down), &mut placer, its_allocs, elsewhere(leading)));
        let staying = if leading != workload && staying == its_allocs.len() { allocs.len() } else { staying };
        let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        impacts.push(RebootImpact {
            workload: (*workload).clone(),
            effect,
            leaving: count(allocs.len().saturating_sub(staying)),
            elsewhere: count(elsewhere(workload)),
        });
    }
    impacts
}

/// Returns the effect on one workload's allocs, and the number of them that stay on the node.
fn outcome(
    (cluster, down): (&Cluster, &DownNodes),
    placer: &mut Placer<'_>,
    allocs: &[&Alloc],
    elsewhere: usize,
) -> (RebootEffect, usize) {
    if allocs.iter().any(|alloc| alloc.is_task) {
        return (RebootEffect::Task, 0);
    }
    let wanted: Vec<&Alloc> = allocs.iter().copied().filter(|alloc| alloc.is_wanted()).collect();
    let Some(first) = wanted.first() else { return (RebootEffect::Moves, 0) };
    let (workload, version) = (&first.workload, first.version);
    let Some(runnable @ Runnable::Service(spec)) = cluster.runnables.get(&version.hash) else {
        return (RebootEffect::Moves, 0);
    };
    if has_data(cluster, first) {
        let mut volumes = cluster.mounts_of(first).map(|it| VolumeId::new(&workload.project, &it.name));
        let is_switched = volumes.next().is_some_and(|id| switch_target(cluster, down, &id).is_some());
        return if is_switched {
            (RebootEffect::Restarts, 0)
        } else {
            (RebootEffect::KeepsVolume, wanted.len())
        };
    }
    if spec.per_node {
        return (RebootEffect::PerNode, 0);
    }
    // Replacements that are placed already need no more room.
    let replicas = desired_target(cluster, down, workload).map_or(0, |target| target.replicas as usize);
    let missing = replicas.saturating_sub(elsewhere).min(wanted.len());
    let placed = placer.reserve(PlacementRequest { workload, version, runnable }, missing).len();
    if placed < missing {
        (RebootEffect::NoOtherNode, missing - placed)
    } else if spec.stops_first() || Sidecars::of(cluster, workload).must_stop_first() {
        (RebootEffect::Restarts, 0)
    } else {
        (RebootEffect::Moves, 0)
    }
}
