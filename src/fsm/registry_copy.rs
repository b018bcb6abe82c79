//! Records the nodes that hold the deployed images of registries, so that only a new version needs its registry.

use std::collections::BTreeSet;

use mill_model::limits::IMAGE_COPIES;
use mill_model::{ContainerSpec, Digest, ImageRef, NodeId, ServiceSpec};

use crate::level::ROLLBACK_IMAGES;
use crate::{Cluster, CommandOutput};

/// The share that one node has in keeping an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyDuty {
    /// It fetches a copy, unless one of so many other nodes does so first.
    Fetch {
        turn: usize,
    },
    Keep,
    None,
}

impl Cluster {
    /// Lists the registry images of all services and tasks, except those of previews. An open deploy may return to its earlier ones.
    pub fn deployed_registry_images(&self) -> BTreeSet<ImageRef> {
        let deployed = self.projects.values().flat_map(|project| {
            let services = project.services.values().map(|service| &service.spec.container);
            services.chain(project.tasks.values().map(|task| &task.spec.container))
        });
        let open = self.deploys.values().filter(|deploy| deploy.outcome.is_none());
        let earlier = open.flat_map(|deploy| deploy.before.values().map(|service| &service.spec.container));
        deployed
            .chain(earlier)
            .filter(|container| !container.options.preview)
            .flat_map(ContainerSpec::images)
            .filter(|image| image.digest.is_some() && image.pushed_repository().is_none())
            .map(ImageRef::untagged)
            .chain(self.images_for_rollbacks())
            .collect()
    }

    /// Lists the copies of each project's previous images. A rollback may choose a node that has never run them.
    fn images_for_rollbacks(&self) -> Vec<ImageRef> {
        if self.level < ROLLBACK_IMAGES || self.nodes.len() == 1 {
            return vec![];
        }
        let running = self.projects.values().filter(|project| !project.services.is_empty());
        let recent: BTreeSet<&Digest> = running.flat_map(|project| project.recent_images(2)).collect();
        let is_recent =
            |image: &&ImageRef| image.digest.as_ref().is_some_and(|digest| recent.contains(digest));
        self.registry_copies.keys().filter(is_recent).cloned().collect()
    }

    /// The members that have a copy of an image, whether it was pushed or comes from a registry.
    pub fn holders_of(&self, image: &ImageRef) -> BTreeSet<NodeId> {
        let pushed = self.pushed_image(image).into_iter().flat_map(|(_, pushed)| &pushed.holders);
        let pulled = self.registry_copies.get(&image.untagged()).into_iter().flatten();
        pushed.chain(pulled).copied().filter(|node| self.nodes.contains_key(node)).collect()
    }

    /// Decides for a deployed image. `keepers` are the nodes whose copies count.
    pub fn copy_duty(&self, image: &ImageRef, node: NodeId, keepers: &BTreeSet<NodeId>) -> CopyDuty {
        let holders = self.holders_of(image);
        let name = format!("{}/{}", image.registry, image.repository);
        let plan = self.plan_copies(&name, &holders, keepers);

        if holders.contains(&node) {
            let is_complete = plan.lacking == 0 && plan.chosen.len() >= IMAGE_COPIES;
            return if is_complete && !plan.chosen.contains(&node) { CopyDuty::None } else { CopyDuty::Keep };
        }
        // A single node has the images that have run in its container runtime.
        let is_needed = self.nodes.len() > 1 || !self.is_pulled_by_deploy(image);
        // One node at a time fetches, so that the registry is asked once.
        match plan.next.iter().position(|other| *other == node) {
            Some(turn) if is_needed => CopyDuty::Fetch { turn },
            _ => CopyDuty::None,
        }
    }

    /// Returns false for an image that only runs later, such as that of a scheduled task or of a service without replicas.
    fn is_pulled_by_deploy(&self, image: &ImageRef) -> bool {
        let has_image = |container: &ContainerSpec| container.images().any(|own| own.digest == image.digest);
        let runs = |spec: &ServiceSpec| spec.replicas > 0 && has_image(&spec.container);
        let is_deployed = self.projects.values().any(|project| {
            let mut tasks = project.tasks.values().map(|task| &task.spec);
            let is_awaited = |name| project.services.values().any(|it| it.spec.depends_on.contains(name));
            project.services.values().any(|service| runs(&service.spec))
                || tasks.any(|it| {
                    has_image(&it.container) && (it.on_deploy == Some(true) || is_awaited(&it.name))
                })
        });
        let mut open = self.deploys.values().filter(|deploy| deploy.outcome.is_none());
        is_deployed
            || open.any(|it| {
                it.target.services.iter().any(runs) || it.before.values().any(|old| runs(&old.spec))
            })
    }

    pub(crate) fn hold_registry_image(
        &mut self,
        image: &ImageRef,
        node: NodeId,
        is_held: bool,
    ) -> CommandOutput {
        let holders = self.registry_copies.entry(image.untagged()).or_default();
        if is_held {
            holders.insert(node);
        } else {
            holders.remove(&node);
        }

        let deployed = self.deployed_registry_images();
        let is_kept = |(image, holders): &(ImageRef, imbl::OrdSet<NodeId>)| {
            deployed.contains(image) && holders.iter().any(|holder| self.nodes.contains_key(holder))
        };
        self.registry_copies = self.registry_copies.clone().into_iter().filter(is_kept).collect();
        CommandOutput::Plain
    }
}
