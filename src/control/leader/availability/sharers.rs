//! Finds one node for all services and tasks that share a volume, as their failover does.

use mill_model::{ContainerSpec, NodeId, ProjectName, Resources, ServiceSpec};
use mill_scheduler::{CandidateNodes, NodeMismatch, NodeView, Request};

use super::Layout;

impl<'a> Layout<'a> {
    /// Leaves the nodes that suit all users of a service's volumes, if it is the first of them to be replaced.
    pub(super) fn narrow_to_sharers(
        &self,
        candidates: CandidateNodes<'a>,
        views: &[NodeView<'a>],
        (project, spec): (&'a ProjectName, &'a ServiceSpec),
    ) -> CandidateNodes<'a> {
        let shares = |other: &ContainerSpec| {
            let mut volumes = other.persistent_volumes();
            volumes.any(|it| spec.container.persistent_volumes().any(|own| own.name == it.name))
        };
        let running = self.projects.get(project).into_iter().flatten().filter(|it| it.nodes.is_some());
        let users = running.map(|placed| placed.spec).filter(|it| shares(&it.container));
        if users.min_by_key(|user| self.turn(project, user)).is_none_or(|first| first.name != spec.name) {
            return candidates;
        }

        // The volume goes only to a node that also suits its tasks and its stopped services.
        let services = self.specs(project).filter(|it| it.name != spec.name && shares(&it.container));
        let mut others: Vec<_> =
            services.map(|it| (&it.name, Request::for_service(project, it, None))).collect();
        let tasks = self.tasks(project).into_iter().filter(|it| shares(&it.container));
        others.extend(tasks.map(|it| (&it.name, Request::new(&it.container, &it.place, None))));
        if others.is_empty() {
            return candidates;
        }

        let all =
            others.iter().map(|(_, it)| it.resources).fold(spec.container.reservation(), Resources::plus);
        let lacks_room = |node: NodeId| {
            let free = views.iter().find(|view| view.id == node)?.free;
            let memory = (all.memory > free.memory)
                .then_some(NodeMismatch::Memory { free: free.memory, wanted: all.memory });
            memory.or((all.cpu > free.cpu).then_some(NodeMismatch::Cpu { free: free.cpu, wanted: all.cpu }))
        };
        candidates.with_sharers(views, &others, all).without(views, lacks_room)
    }
}
