//! Lists services and their allocs, and explains their state.

use mill_api::allocs::{self, Alloc, AllocQuery};
use mill_api::services::{self, Service};
use mill_api::why::{self, Why};
use mill_model::Workload;

use super::refused_calls;
use crate::lookup::no_such_workload;
use crate::router::{Answer, Call, Router};
use crate::streams::logs::tail;

pub(crate) fn serve(router: &mut Router) {
    router.serve(services::LIST, list).serve(allocs::LIST, allocs).serve(why::EXPLAIN, why);
}

async fn list(Call { server, caller, cluster, .. }: Call) -> Answer<Vec<Service>> {
    let cluster = server.with_losses(cluster);
    let view = server.whole_view(&cluster, &caller).await;
    Ok(mill_views::services::services(&view))
}

async fn allocs(Call { server, caller, cluster, .. }: Call, query: AllocQuery) -> Answer<Vec<Alloc>> {
    let cluster = server.with_losses(cluster);
    let view = server.whole_view(&cluster, &caller).await;
    Ok(mill_views::allocs::allocs(&view, &query))
}

async fn why(Call { server, caller, cluster, .. }: Call, workload: Workload) -> Answer<Why> {
    let cluster = server.with_losses(cluster);
    let why = mill_views::why::why(&server.whole_view(&cluster, &caller).await, &workload);
    let mut why = why.ok_or_else(|| no_such_workload(&server.view(&cluster), &workload))?;
    why.refused = refused_calls::of(&server, &caller, &workload).await;
    // Another node asks for the refused calls alone.
    for reason in why.reasons.iter_mut().filter(|_| !caller.is_passed_on) {
        let Some(alloc) = &reason.alloc else { continue };
        let ended = cluster.allocs.get(alloc).and_then(|alloc| alloc.status.last_end.clone());
        reason.log_tail = tail(&server, alloc, ended.map(|end| end.incarnation)).await;
    }
    Ok(why)
}
