//! Shows the cluster on one page, and the description of the API.

use mill_api::status::{self, Status};

use super::{top, volumes};
use crate::http::backend::Backend;
use crate::http::router::{Answer, Call, Router};

pub(in crate::http) fn serve<B: Backend>(router: &mut Router<B>) {
    router.serve(status::GET, status).serve(status::OPENAPI, openapi);
}

async fn status<B: Backend>(Call { server, caller, cluster, .. }: Call<B>) -> Answer<Status> {
    let cluster = server.with_losses(cluster);
    let (view, volumes, disks) = tokio::join!(
        server.whole_view(&cluster, &caller),
        volumes::warnings(&server, &cluster, &caller),
        top::disk_warnings(&server, &cluster, &caller)
    );
    let mut status =
        mill_views::status::status(&view, server.node_name(), &server.about.version, server.now());
    status.warnings.extend(disks.into_iter().chain(volumes));
    Ok(status)
}

async fn openapi<B: Backend>(_: Call<B>) -> Answer<serde_json::Value> {
    Ok(mill_api::openapi::document())
}
