//! Shows the resource use of nodes and allocs.

use mill_actors::monitor::usage;
use mill_api::top::{self, Top, TopAlloc, TopNode};
use mill_fsm::Cluster;
use mill_model::Bytes;
use mill_model::text::space;

use crate::caller::Caller;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router.serve(top::GET, look);
}

async fn look(Call { server, caller, cluster, .. }: Call) -> Answer<Top> {
    Ok(whole(&server, &cluster, &caller).await)
}

/// The resource use of all nodes that answer. If another node asks, of this one.
pub(crate) async fn whole(server: &Server, cluster: &Cluster, caller: &Caller) -> Top {
    if caller.is_passed_on {
        usage::of_node(server, cluster).await
    } else {
        usage::of_cluster(server, cluster).await
    }
}

/// A warning for each node whose disk has little room left.
pub(super) async fn disk_warnings(server: &Server, cluster: &Cluster, caller: &Caller) -> Vec<String> {
    let top = whole(server, cluster, caller).await;
    let of_node = |node: &TopNode| {
        // A smaller one isn't the cause.
        let least = node.disk.map_or(0, |disk| disk.used.0 / 20);
        let taken = |alloc: &TopAlloc| Some((alloc.disk.filter(|bytes| bytes.0 > least)?, alloc.id.clone()));
        let most = top.allocs.iter().filter(|alloc| alloc.node == node.name).filter_map(taken).max();
        let most = most.map(|(bytes, id)| format!("; its largest alloc is {id}, with {}", human(bytes)));
        let causes = usage::ranking(&node.disk_shares) + &most.unwrap_or_default();
        usage::disk_warnings(&node.name, [node.disk, node.volume_disk], &causes)
    };
    top.nodes.iter().flat_map(of_node).map(|warning| warning.to_string()).collect()
}

pub(super) fn human(bytes: Bytes) -> String {
    space(bytes.0)
}
