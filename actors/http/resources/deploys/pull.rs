//! Resolves the tags of a project's images, and records the result for clients that don't follow tags on every deploy.

use std::collections::BTreeMap;

use mill_api::deploys::{self, ServiceImages};
use mill_api::{ApiError, Code};
use mill_fsm::level::{ORIGINS, PULLS};
use mill_fsm::{Cluster, Command};
use mill_model::limits::WORKLOADS_PER_PROJECT_MAX;
use mill_model::{ProjectName, ProjectSpec, TaskSpec};

use super::images::{UnresolvedImage, check_registries, pin};
use crate::router::{Answer, Call, Router};

pub(crate) fn serve(router: &mut Router) {
    router.serve(deploys::PULL, pull);
}

async fn pull(
    Call { server, caller, .. }: Call,
    project: ProjectName,
    ServiceImages { images }: ServiceImages,
) -> Answer<ServiceImages> {
    caller.may_deploy(&project)?;
    if images.len() > WORKLOADS_PER_PROJECT_MAX {
        return Err(ApiError::new(Code::TooLarge, "too many images")
            .because(format!("a project has at most {WORKLOADS_PER_PROJECT_MAX} services")));
    }
    let tasks = images.into_iter().map(|(name, image)| TaskSpec::new(name, image)).collect();
    let mut spec = ProjectSpec { name: project.clone(), services: vec![], tasks };
    check_registries(&server.cluster(), &caller, &spec)?;
    // Without the cluster's state, a registry that is down is an error, and no reason to keep the deployed image.
    let pinned = pin(&*server.backend, &server.timings, &Cluster::default(), &mut spec).await;
    pinned.map_err(|unresolved| cannot_pull(&unresolved))?;
    let images =
        ServiceImages { images: spec.tasks.into_iter().map(|it| (it.name, it.container.image)).collect() };
    let cluster = server.cluster();
    let known = cluster
        .origins
        .get(&project)
        .filter(|_| cluster.level >= ORIGINS && cluster.projects.contains_key(&project));
    let (of_origin, others): (BTreeMap<_, _>, BTreeMap<_, _>) = images
        .images
        .clone()
        .into_iter()
        .partition(|(name, _)| known.is_some_and(|it| it.services.contains(name)));
    if !others.is_empty() && cluster.level >= PULLS {
        server.propose(&caller.for_part("/new"), Command::RecordPulls(project.clone(), others)).await?;
    }
    if let Some(mut origin) = known.cloned() {
        origin.images.extend(of_origin);
        server.propose(&caller, Command::SetOrigin(project, origin)).await?;
    }
    Ok(images)
}

fn cannot_pull(unresolved: &[UnresolvedImage]) -> ApiError {
    let reasons: Vec<String> = unresolved.iter().map(|it| format!("{}: {}", it.image, it.failure)).collect();
    let hint = unresolved.first().map(|it| mill_views::failures::hint(&it.failure, None));
    ApiError { hint, ..ApiError::new(Code::NoImage, "an image can't be pulled").because(reasons.join("; ")) }
}
