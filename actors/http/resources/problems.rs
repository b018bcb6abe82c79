//! Lists the problems that the caller may see.

use mill_actors::monitor::problems;
use mill_api::status::{self, Problems};

use crate::router::{Answer, Call, Router};

pub(crate) fn serve(router: &mut Router) {
    router.serve(status::PROBLEMS, list);
}

async fn list(Call { server, caller, cluster, .. }: Call) -> Answer<Problems> {
    let cluster = server.with_losses(cluster);
    if caller.is_passed_on {
        return Ok(Problems { problems: problems::of_node(&server, &cluster).await, ..Problems::default() });
    }
    let mut all = problems::of_cluster(&server, &cluster).await;
    all.problems.retain(|problem| problem.project.as_ref().is_none_or(|project| caller.role.sees(project)));
    Ok(all)
}
