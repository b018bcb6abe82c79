//! Shows the cluster on one page, and the description of the API.

use mill_actors::monitor::expiry;
use mill_api::status::{self, Alarm, Status};
use mill_fsm::Cluster;
use mill_model::ProjectName;

use super::{top, volumes};
use crate::caller::Caller;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router.serve(status::GET, status).serve(status::OPENAPI, openapi);
}

async fn status(Call { server, caller, cluster, .. }: Call) -> Answer<Status> {
    let cluster = server.with_losses(cluster);
    let (view, volumes, disks, servers, shipping, checks) = tokio::join!(
        server.whole_view(&cluster, &caller),
        volumes::warnings(&server, &cluster, &caller),
        top::disk_warnings(&server, &cluster, &caller),
        file_servers_elsewhere(&server, &cluster, &caller),
        super::shipping::warnings(&server, &cluster, &caller),
        check_warnings(&server, &cluster, &caller)
    );
    let mut status =
        mill_views::status::status(&view, server.node_name(), &server.about.version, server.now());
    status.warnings.extend(servers.into_iter().chain(disks).chain(volumes).chain(shipping).chain(checks));
    status.warnings.extend(expiry::warnings(&cluster, server.now()).iter().map(ToString::to_string));
    Ok(status)
}

/// The results of each node's checks of its network, its resources, its backup directory and its Docker Engine.
async fn check_warnings(server: &Server, cluster: &Cluster, caller: &Caller) -> Vec<String> {
    let others = server
        .ask_others(cluster, caller, |api, _| async move { api.call(status::PROBLEMS, &(), &()).await })
        .await;
    let is_visible = |project: Option<&ProjectName>| project.is_none_or(|project| caller.role.sees(project));
    let kinds = [
        Alarm::ContainerPaths,
        Alarm::NetworkOverlap,
        Alarm::StoreDirectory,
        Alarm::DockerTwin,
        Alarm::Exhaustion,
        Alarm::Reboot,
    ]
    .map(Alarm::kind);
    let others = others
        .into_iter()
        .flat_map(|page| page.problems)
        .filter(|problem| kinds.contains(&problem.kind.as_str()) && is_visible(problem.project.as_ref()));
    server
        .records
        .check_warnings()
        .iter()
        .filter(|warning| is_visible(warning.project.as_ref()))
        .map(ToString::to_string)
        .chain(others.map(|problem| problem.what))
        .collect()
}

/// The other nodes' warnings of file servers. Each asks those of its own containers, since a firewall may let only some through.
async fn file_servers_elsewhere(server: &Server, cluster: &Cluster, caller: &Caller) -> Vec<String> {
    if cluster.runnables.values().all(|runnable| runnable.container().exports().next().is_none()) {
        return vec![];
    }
    let pages = server.ask_others(cluster, caller, |api, _| async move { api.status().await }).await;
    pages
        .into_iter()
        .flat_map(|page| page.warnings)
        .filter(|it| it.starts_with(Alarm::FileServer.as_str()))
        .collect()
}

async fn openapi(_: Call) -> Answer<serde_json::Value> {
    Ok(mill_api::openapi::document())
}
