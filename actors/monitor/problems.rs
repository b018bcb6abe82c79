//! Finds all that is wrong: what the state shows, and what each node knows of itself.

use mill_api::status::{self, Problems};
use mill_fsm::Cluster;
use mill_model::problem::Problem;
use mill_views::View;
use mill_views::problems::{of_warning, seen_by};

use super::observer::Observer;
use super::shipping_tallies::shipping_warning;
use super::{expiry, usage, volumes};

pub async fn of_cluster(observer: &Observer, cluster: &Cluster) -> Problems {
    let others = observer.ask_other_nodes(cluster, |api, node| async move {
        Ok((node, api.call(status::PROBLEMS, &(), &()).await?.problems))
    });
    let (others, own) = tokio::join!(others, of_node(observer, cluster));
    let here = observer.node_name();
    let names = cluster.nodes.values().map(|node| node.facts.name.clone());
    let silent_nodes =
        names.filter(|name| *name != here && others.iter().all(|(node, _)| node != name)).collect();
    let mut problems = of_state(&observer.view(cluster));
    problems.extend(own.into_iter().chain(others.into_iter().flat_map(|(_, problems)| problems)));
    problems.sort_by_key(|problem| !problem.is_urgent);
    Problems { problems, silent_nodes }
}

/// Returns the problems that every node knows of.
pub fn of_state(view: &View<'_>) -> Vec<Problem> {
    let mut all = mill_views::problems::of_cluster(view, view.now);
    all.extend(expiry::warnings(view.cluster, view.now).into_iter().map(of_warning));
    all
}

/// Returns the problems that only this node knows of.
pub async fn of_node(observer: &Observer, cluster: &Cluster) -> Vec<Problem> {
    let here = observer.node_name();
    let (volumes, disks) =
        tokio::join!(volumes::own_warnings(observer, cluster), usage::own_disk_warnings(observer));
    let node = mill_views::warnings::of_node(&observer.view(cluster), &here);
    node.into_iter()
        .chain(shipping_warning(&observer.records.shipped.of(here.clone())))
        .chain(observer.records.check_warnings())
        .chain(disks)
        .chain(volumes)
        .map(|warning| seen_by(&here, warning))
        .collect()
}
