//! Orders the stops of a project's workloads: each one stops before those that it needs.

use std::collections::BTreeSet;

use mill_fsm::Project;
use mill_model::{ServiceSpec, WorkloadName};

/// Pairs of a workload and one that it needs.
pub(crate) struct Dependencies<'a>(Vec<(&'a WorkloadName, &'a WorkloadName)>);

impl<'a> Dependencies<'a> {
    /// Collects those of the services, and of the project's tasks.
    pub(crate) fn new(services: impl Iterator<Item = &'a ServiceSpec>, project: Option<&'a Project>) -> Self {
        let mut edges = vec![];
        for service in services {
            let needed = service.depends_on.iter().chain(service.container.network_owner());
            edges.extend(needed.map(|needed| (&service.name, needed)));
        }
        for (own, task) in project.into_iter().flat_map(|project| &project.tasks) {
            edges.extend(task.spec.depends_on.iter().map(|needed| (own, needed)));
        }
        Self(edges)
    }

    /// Returns the workloads that need this one, also indirectly. Those that it needs in turn stop together with it.
    pub(crate) fn dependents(&self, name: &'a WorkloadName) -> BTreeSet<&'a WorkloadName> {
        let reversed: Vec<_> = self.0.iter().map(|&(own, needed)| (needed, own)).collect();
        &reachable(name, &reversed) - &reachable(name, &self.0)
    }
}

/// Divides some workloads of a project into groups that stop one after another.
pub fn stages<'a>(
    project: Option<&'a Project>,
    workloads: &BTreeSet<&'a WorkloadName>,
) -> Vec<BTreeSet<&'a WorkloadName>> {
    let services = project.into_iter().flat_map(|it| it.services.values()).map(|service| &*service.spec);
    let dependencies = Dependencies::new(services, project);
    let mut waiting: Vec<_> = workloads.iter().map(|&name| (name, dependencies.dependents(name))).collect();

    // `dependents` leaves out cycles, so no stage is empty.
    let mut stages = vec![];
    while !waiting.is_empty() {
        let running: BTreeSet<&WorkloadName> = waiting.iter().map(|(name, _)| *name).collect();
        let free = waiting.extract_if(.., |(_, dependents)| dependents.is_disjoint(&running));
        stages.push(free.map(|(name, _)| name).collect());
    }
    stages
}

/// Returns `start`, and each name to which a path of edges leads from it.
fn reachable<'a>(
    start: &'a WorkloadName,
    edges: &[(&'a WorkloadName, &'a WorkloadName)],
) -> BTreeSet<&'a WorkloadName> {
    let mut found = BTreeSet::from([start]);
    let mut open = vec![start];
    while let Some(name) = open.pop() {
        let next = edges.iter().filter(|(from, _)| *from == name).map(|(_, to)| *to);
        open.extend(next.filter(|to| found.insert(to)));
    }
    found
}
