//! Puts the forecast for a reboot into words.

use mill_api::nodes::RebootForecast;
use mill_api::volumes::Volume;
use mill_model::reboot::{RebootEffect, RebootImpact};
use mill_model::{NodeName, Workload};

use crate::machines::join_names;
use crate::machines::wait::Obstacle;

/// Returns the services that will have no replica for a while.
pub(super) fn interrupted_services(forecast: &RebootForecast) -> impl Iterator<Item = &Workload> {
    let is_interrupted = |impact: &&RebootImpact| {
        impact.elsewhere == 0 && !matches!(impact.effect, RebootEffect::Moves | RebootEffect::Task)
    };
    forecast.workloads.iter().filter(is_interrupted).map(|impact| &impact.workload)
}

pub(super) fn describe(
    node: &NodeName,
    forecast: &RebootForecast,
    volumes: &[Volume],
    is_only_manager: bool,
) -> String {
    let mut lines: Vec<String> = forecast.workloads.iter().filter_map(describe_impact).collect();
    let has_copy = |volume: &&Volume| {
        let secondary = volume.mirror.as_ref().and_then(|mirror| mirror.node.as_ref());
        secondary.is_some_and(|secondary| secondary == node || volume.node == *node)
    };
    let single = |volume: &Volume| format!("{} has one copy until the node is back and in sync", volume.id());
    lines.extend(volumes.iter().filter(has_copy).map(single));
    if is_only_manager {
        lines.push("the cluster can't accept changes, because this is its only primary".to_owned());
    }
    match lines.as_slice() {
        [] => format!("{node}: nothing pauses"),
        lines => format!("{node}:\n  {}", lines.join("\n  ")),
    }
}

fn describe_impact(RebootImpact { workload, effect, elsewhere, .. }: &RebootImpact) -> Option<String> {
    let reason = match effect {
        RebootEffect::Moves => return None,
        RebootEffect::Restarts | RebootEffect::PerNode if *elsewhere > 0 => return None,
        RebootEffect::Task => {
            return Some(format!("{workload} is a running task, which the reboot waits for"));
        }
        RebootEffect::Restarts => "it stops before it starts on another node",
        RebootEffect::KeepsVolume => "its volume stays on the node",
        RebootEffect::NoOtherNode | RebootEffect::PerNode => "no other node can run it",
    };
    Some(format!(
        "{workload} {}: {reason}",
        if *elsewhere == 0 { "pauses" } else { "runs with fewer replicas" }
    ))
}

/// Names the workloads that have yet to leave the node.
pub(super) fn remaining_work(node: &NodeName, forecast: &RebootForecast) -> Obstacle {
    let name = |impact: &RebootImpact| match impact.effect {
        RebootEffect::Task => format!("the task {} (`mill kill` ends it)", impact.workload),
        _ => impact.workload.to_string(),
    };
    let names = join_names(forecast.workloads.iter().filter(|impact| impact.leaving > 0).map(name), ", ");
    if !names.is_empty() {
        return Some(format!("{node} still runs {names}"));
    }
    let domains = forecast.domains.join(", ");
    (!domains.is_empty()).then(|| format!("resolvers may still send the clients of {domains} to {node}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notice_tells_a_pause_from_fewer_replicas() {
        let impact = |(name, effect, leaving, elsewhere): (&str, _, _, _)| RebootImpact {
            workload: Workload { project: "shop".parse().unwrap(), name: name.parse().unwrap() },
            effect,
            leaving,
            elsewhere,
        };
        let workloads = [
            ("agent", RebootEffect::PerNode, 0, 2),
            ("db", RebootEffect::KeepsVolume, 0, 0),
            ("gpu", RebootEffect::NoOtherNode, 0, 1),
            ("report", RebootEffect::Task, 1, 0),
            ("web", RebootEffect::Moves, 1, 0),
        ];
        let forecast = RebootForecast {
            drains_volumes: false,
            workloads: workloads.map(impact).into(),
            domains: vec![],
        };
        let node = "one".parse().unwrap();
        assert_eq!(
            describe(&node, &forecast, &[], false),
            "one:\n  shop/db pauses: its volume stays on the node\n  shop/gpu runs with fewer replicas: no other node can \
             run it\n  shop/report is a running task, which the reboot waits for"
        );
        assert_eq!(join_names(interrupted_services(&forecast), " "), "shop/db");
        assert_eq!(
            remaining_work(&node, &forecast).unwrap(),
            "one still runs the task shop/report (`mill kill` ends it), shop/web"
        );
    }
}
