//! Lists all that is wrong: what the state shows, and what each node knows of itself.

use mill_api::status::{self, Problems};
use mill_fsm::Cluster;
use mill_model::problem::Problem;
use mill_views::problems::{of_cluster, seen_by};

use super::{top, volumes};
use crate::backend::Backend;
use crate::http::caller::Caller;
use crate::http::router::{Answer, Call, Router};
use crate::http::server::Server;

pub(in crate::http) fn serve<B: Backend>(router: &mut Router<B>) {
    router.serve(status::PROBLEMS, list);
}

async fn list<B: Backend>(Call { server, caller, cluster, .. }: Call<B>) -> Answer<Problems> {
    let cluster = server.with_losses(cluster);
    Ok(match caller.is_passed_on {
        true => Problems { problems: own(&server, &cluster).await, ..Problems::default() },
        false => all(&server, &cluster, &caller).await,
    })
}

/// The problems of the whole cluster that the caller may see.
pub(in crate::http) async fn all<B: Backend>(
    server: &Server<B>,
    cluster: &Cluster,
    caller: &Caller,
) -> Problems {
    let others = server.ask_others(cluster, caller, |api, node| async move {
        Ok((node, api.call(status::PROBLEMS, &(), &()).await?.problems))
    });
    let (others, own) = tokio::join!(others, own(server, cluster));
    let (here, names) = (server.node_name(), cluster.nodes.values().map(|node| node.facts.name.clone()));
    let silent_nodes =
        names.filter(|name| *name != here && others.iter().all(|(node, _)| node != name)).collect();
    let mut problems = of_cluster(&server.view(cluster), server.now());
    problems.extend(own.into_iter().chain(others.into_iter().flat_map(|(_, problems)| problems)));
    problems.retain(|problem| problem.project.as_ref().is_none_or(|project| caller.role.sees(project)));
    problems.sort_by_key(|problem| !problem.is_urgent);
    Problems { problems, silent_nodes }
}

/// The problems that only this node knows of.
pub(super) async fn own<B: Backend>(server: &Server<B>, cluster: &Cluster) -> Vec<Problem> {
    let here = server.node_name();
    let (volumes, disks) =
        tokio::join!(volumes::own_warnings(server, cluster), top::own_disk_warnings(server));
    let node = mill_views::warnings::of_node(&server.view(cluster), &here);
    node.into_iter()
        .chain(super::shipping::own_warning(server))
        .chain(disks)
        .chain(volumes)
        .map(|warning| seen_by(&here, warning))
        .collect()
}
