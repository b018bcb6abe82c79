//! Finds the version and the number of replicas that a workload should have now.

use mill_fsm::{Cluster, Runnable, StepState, Target};
use mill_model::{ServiceSpec, Workload};

use super::DownNodes;
use super::per_node::nodes_of;

/// Returns the version of a service or task that should run now. While a deploy changes the workload, this is the
/// deploy's target.
pub fn desired_target(cluster: &Cluster, down: &DownNodes, workload: &Workload) -> Option<Target> {
    let target = stored_target(cluster, workload)?;
    match cluster.runnables.get(&target.version.hash) {
        _ if target.replicas == 0 => Some(target),
        Some(Runnable::Service(spec)) if let Some(owner) = spec.container.network_owner() => {
            let owner = Workload { project: workload.project.clone(), name: owner.clone() };
            let of_owner =
                stored_target(cluster, &owner).map(|it| match cluster.runnables.get(&it.version.hash) {
                    Some(Runnable::Service(spec)) if it.replicas > 0 => {
                        replicas_of(cluster, down, spec).unwrap_or(it.replicas)
                    }
                    _ => it.replicas,
                });
            Some(Target { replicas: of_owner.unwrap_or(target.replicas), ..target })
        }
        Some(Runnable::Service(spec)) => {
            Some(Target { replicas: replicas_of(cluster, down, spec).unwrap_or(target.replicas), ..target })
        }
        _ => Some(target),
    }
}

/// The number of replicas of a service that runs on each node. `None` for others.
pub fn replicas_of(cluster: &Cluster, down: &DownNodes, spec: &ServiceSpec) -> Option<u32> {
    spec.per_node.then(|| u32::try_from(nodes_of(cluster, down, spec).len()).unwrap_or(u32::MAX))
}

pub(super) fn stored_target(cluster: &Cluster, workload: &Workload) -> Option<Target> {
    let step = cluster.active_deploy(&workload.project).and_then(|deploy| deploy.steps.get(&workload.name));
    match step {
        Some(step) if step.state == StepState::Rolling => return step.to,
        Some(step) if step.state == StepState::RollingBack => return step.from,
        _ => {}
    }
    let service = cluster.projects.get(&workload.project)?.services.get(&workload.name)?;
    Some(service.target())
}
