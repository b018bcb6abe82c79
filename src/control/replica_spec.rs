//! Finds the settings of a replica that are no part of its version, such as its routes and the order of its updates.
//!
//! [`Cluster::runnables`] has one spec for each version. The last deploy of any project wrote it, even one that failed.

use mill_fsm::{Alloc, Cluster, Runnable};
use mill_model::ServiceSpec;

/// Returns a replica's service as its project has it, or had it before the active deploy. `None` for a task.
pub fn service_of<'a>(cluster: &'a Cluster, alloc: &Alloc) -> Option<&'a ServiceSpec> {
    let Runnable::Service(shared) = cluster.runnables.get(&alloc.version.hash)? else { return None };
    let (project, name) = (&alloc.workload.project, &alloc.workload.name);
    let present = cluster.projects.get(project).and_then(|it| it.services.get(name));
    let earlier = std::iter::once_with(|| cluster.active_deploy(project)?.before.get(name)).flatten();
    let own = present.into_iter().chain(earlier).find(|it| it.version.hash == alloc.version.hash);
    Some(own.map_or(shared, |it| &it.spec))
}
