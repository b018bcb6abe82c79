//! Turns the maintenance page of a project on and off.

use std::sync::Arc;

use mill_api::endpoint::EmptyAnswer;
use mill_api::{ApiError, Code, projects};
use mill_fsm::Command;
use mill_model::ProjectName;
use mill_model::maintenance::{MESSAGE_BYTES_MAX, Maintenance, NETWORKS_MAX, PAGE_BYTES_MAX};

use crate::lookup;
use crate::router::{Answer, Call, Router};

pub(crate) fn serve(router: &mut Router) {
    router.serve(projects::BEGIN_MAINTENANCE, begin).serve(projects::END_MAINTENANCE, end);
}

async fn begin(call: Call, name: ProjectName, maintenance: Maintenance) -> Answer<EmptyAnswer> {
    let bytes = |text: &Option<String>| text.as_ref().map_or(0, String::len);
    for (what, amount, limit, unit) in [
        ("message", bytes(&maintenance.message), MESSAGE_BYTES_MAX, "bytes"),
        ("page", bytes(&maintenance.page), PAGE_BYTES_MAX, "bytes"),
        ("list of networks", maintenance.allow_networks.len(), NETWORKS_MAX, "entries"),
    ] {
        if amount > limit {
            return Err(ApiError::new(
                Code::BadRequest,
                format!("the {what} for the maintenance is too long"),
            )
            .because(format!("it has {amount} {unit}, and the limit is {limit}"))
            .hint("shorten it; a page can load its images from another host"));
        }
    }
    set(call, name, Some(Arc::new(maintenance))).await
}

async fn end(call: Call, name: ProjectName) -> Answer<EmptyAnswer> {
    set(call, name, None).await
}

async fn set(
    Call { server, caller, cluster, .. }: Call,
    name: ProjectName,
    maintenance: Option<Arc<Maintenance>>,
) -> Answer<EmptyAnswer> {
    lookup::project(&cluster, &name)?;
    let answer = EmptyAnswer {};
    server.propose(&caller.answering(&answer), Command::SetMaintenance(name, maintenance)).await?;
    Ok(answer)
}
