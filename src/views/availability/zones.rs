//! Says whether each project survives the loss of a zone.

use std::collections::BTreeSet;

use mill_api::status::Alarm;
use mill_control::leader::DownNodes;
use mill_control::leader::availability::{Layout, Obstacle, ZoneLoss, requirements};
use mill_fsm::{Cluster, Step};
use mill_model::availability::{FailureOutcome, Verdict, ZoneCause, ZoneVerdict};
use mill_model::{ProjectName, ProjectSpec};

use super::{explain, may_end_with_deploy, outcome};
use crate::warnings::Warning;
use crate::{View, client_paths};

pub(super) const LABEL_NODES: &str =
    "three zones are needed: give each node its own with `mill node label NODE zone=NAME`";

/// Adds the verdict on zones, if the cluster has several or the project requires them.
pub(super) fn judge(view: &View<'_>, layout: &Layout<'_>, down: &DownNodes, verdicts: &mut [Verdict]) {
    let cluster = view.cluster;
    let has_zones = cluster.zones().len() > 1;
    if !has_zones && !layout.services().any(|(_, spec)| spec.requires_zones()) {
        return;
    }

    let losses = layout.zone_losses(&view.voters);
    for verdict in verdicts {
        let services =
            || layout.services().filter(|(project, _)| **project == verdict.project).map(|(_, it)| it);
        let required = services().any(|spec| spec.requires_zones());
        let of_clients =
            services().filter(|_| has_zones).flat_map(|it| client_paths::zone_causes(cluster, down, it));
        let causes = causes_of(cluster, &losses, &verdict.project).chain(of_clients);
        let zones = (has_zones || required).then(|| combine(cluster, required, causes));
        verdict.zones = zones;
    }
}

/// Lists the requirements of `multi-zone` that a deploy would break: its own, and others' for lack of room.
pub fn broken_in_zones(
    view: &View<'_>,
    target: &ProjectSpec,
    steps: &[Step],
) -> Vec<(ProjectName, ZoneVerdict)> {
    let losses = requirements::broken_in_zones(view.cluster, &view.down, &view.voters, target, steps);
    by_project(view.cluster, &losses)
}

/// One warning for each project that doesn't meet its requirement, and that `is_due` accepts.
pub(super) fn warnings(
    view: &View<'_>,
    layout: &Layout<'_>,
    is_due: impl Fn(&ProjectName) -> bool,
) -> Vec<Warning> {
    let mut losses = requirements::unmet_in_zones(layout, &view.voters);
    losses.retain(|ZoneLoss { workload, obstacle, .. }| {
        is_due(&workload.project)
            && *obstacle != Obstacle::NotRunning
            && !may_end_with_deploy(view.cluster, workload, obstacle)
    });
    let warning = |(project, verdict): (ProjectName, ZoneVerdict)| {
        let detail = format!(": {}: {}", verdict.summary(&project), verdict.causes.first()?.reason);
        Some(Warning::new(Alarm::Availability, &project, detail).in_project(&project))
    };
    by_project(view.cluster, &losses).into_iter().filter_map(warning).collect()
}

fn by_project(cluster: &Cluster, losses: &[ZoneLoss]) -> Vec<(ProjectName, ZoneVerdict)> {
    let mut projects: BTreeSet<&ProjectName> = BTreeSet::new();
    projects.extend(losses.iter().map(|loss| &loss.workload.project));
    projects
        .into_iter()
        .map(|it| (it.clone(), combine(cluster, true, causes_of(cluster, losses, it))))
        .collect()
}

fn causes_of(
    cluster: &Cluster,
    losses: &[ZoneLoss],
    project: &ProjectName,
) -> impl Iterator<Item = ZoneCause> {
    losses.iter().filter(move |loss| loss.workload.project == *project).map(|loss| describe(cluster, loss))
}

fn combine(cluster: &Cluster, required: bool, all: impl Iterator<Item = ZoneCause>) -> ZoneVerdict {
    let mut causes: Vec<ZoneCause> = vec![];
    for new in all {
        match causes.iter_mut().find(|known| known.reason == new.reason) {
            Some(known) if new.zones.iter().all(|zone| known.zones.contains(zone)) => {}
            Some(known) => known.zones.extend(new.zones),
            None => causes.insert(causes.partition_point(|known| known.outcome >= new.outcome), new),
        }
    }

    let unlabelled = cluster.nodes.values().filter(|node| node.zone().is_none());
    let unlabelled: Vec<&str> = unlabelled.map(|node| node.facts.name.as_str()).collect();
    if let Some(mildest) = causes.last().filter(|_| !unlabelled.is_empty() && cluster.zones().len() > 1) {
        causes.push(ZoneCause {
            zones: vec![],
            outcome: mildest.outcome,
            reason: format!("a node without a zone counts as part of each: {}", unlabelled.join(", ")),
            remedy: "set its zone with `mill node label NODE zone=NAME`".to_owned(),
        });
    }
    let outcome = causes.first().map_or(FailureOutcome::Survives, |worst| worst.outcome);
    ZoneVerdict { required, outcome, causes }
}

fn describe(cluster: &Cluster, ZoneLoss { workload, zone, obstacle }: &ZoneLoss) -> ZoneCause {
    let (reason, remedy) = match obstacle {
        Obstacle::NoQuorum => explain_quorum(cluster),
        _ => explain(cluster, workload, obstacle, "in that zone"),
    };
    let remedy = match obstacle {
        Obstacle::Volume { .. } | Obstacle::AnonymousVolume(_) => {
            "`availability: multi-zone` mirrors it in another zone".to_owned()
        }
        _ => remedy,
    };
    ZoneCause { zones: zone.iter().cloned().collect(), outcome: outcome(obstacle), reason, remedy }
}

fn explain_quorum(cluster: &Cluster) -> (String, String) {
    let managers = cluster.nodes.values().filter(|node| node.facts.roles.is_manager());
    let mut zones: BTreeSet<_> = BTreeSet::new();
    zones.extend(managers.filter_map(|node| node.zone()));
    let (reason, remedy) = if zones.len() < 3 {
        (
            "the other voters have no quorum: of two zones with primaries, one zone has the majority",
            "add a primary in a third zone; a small one is enough",
        )
    } else {
        (
            "the voters in the other zones have no quorum without it",
            "bring back the nodes that are down; `mill rebalance` spreads the voters, and five of them need two zones with two primaries each",
        )
    };
    (reason.to_owned(), remedy.to_owned())
}
