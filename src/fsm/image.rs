//! Records the images that were pushed to the cluster. Their bytes are on the nodes that hold them.

use std::collections::BTreeSet;

use mill_model::limits::VERSIONS_WITH_IMAGES_MIN;
use mill_model::{Bytes, Digest, ImageId, ImageRef, NodeId, Timestamp, Workload};

use crate::cluster::Cluster;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PushedImage {
    /// No other image of its name has one of them. The newest is last.
    pub tags: Vec<String>,
    /// Digest of the files that it was built from. The same files need no second build.
    pub source: Option<Digest>,
    /// Size of its compressed layers and its config.
    pub bytes: Bytes,
    /// Time of its last push. No two images of one name have the same.
    pub pushed_at: Timestamp,
    pub by: String,
    /// Nodes that have all of it. Some may have been removed since.
    pub holders: BTreeSet<NodeId>,
}

/// An image that a node has received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewImage {
    pub id: ImageId,
    pub tag: String,
    pub source: Option<Digest>,
    pub bytes: Bytes,
    pub node: NodeId,
    pub by: String,
}

impl Cluster {
    /// Returns the pushed image that a reference means, by its digest or else by its tag.
    pub fn pushed_image(&self, image: &ImageRef) -> Option<(&ImageId, &PushedImage)> {
        let repository = image.pushed_repository()?;
        let is_meant = |(id, pushed): &(&ImageId, &PushedImage)| match &image.digest {
            Some(digest) => id.digest == *digest,
            None => pushed.tags.iter().any(|tag| tag == image.reference()),
        };
        self.images.iter().filter(|(id, _)| id.repository == repository).find(is_meant)
    }

    /// The services and tasks that run an image, or are about to.
    pub fn image_users(&self, id: &ImageId) -> BTreeSet<Workload> {
        self.image_uses().filter(|(used, _)| used == id).map(|(_, user)| user).collect()
    }

    /// The nodes from which an image can be had now.
    pub fn live_holders<'a>(
        &'a self,
        image: &'a PushedImage,
        down: &'a BTreeSet<NodeId>,
    ) -> impl Iterator<Item = NodeId> + 'a {
        image.holders.iter().copied().filter(|node| self.nodes.contains_key(node) && !down.contains(node))
    }

    /// The nodes that are up and will stay. Only their copies count.
    pub fn image_keepers(&self, down: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let staying = self.nodes.values().filter(|node| node.is_member && !node.drains);
        staying.map(|node| node.facts.id).filter(|node| !down.contains(node)).collect()
    }

    /// Returns the oldest pushed image on a node that nothing uses, and that the next rollback doesn't need.
    pub fn dispensable_image(&self, node: NodeId) -> Option<&ImageId> {
        let recent =
            self.projects.values().flat_map(|project| project.recent_images(VERSIONS_WITH_IMAGES_MIN));
        let needed: BTreeSet<Digest> =
            recent.cloned().chain(self.image_uses().map(|(id, _)| id.digest)).collect();
        // A tag may be deployed by its name later.
        let old = self.images.iter().filter(|(id, image)| {
            image.holders.contains(&node) && image.tags.is_empty() && !needed.contains(&id.digest)
        });
        old.min_by_key(|(_, image)| image.pushed_at).map(|(id, _)| id)
    }

    /// Each use of a pushed image by a project, an open deploy, or a task that hasn't ended.
    pub fn image_uses(&self) -> impl Iterator<Item = (ImageId, Workload)> {
        let deployed = self.projects.values().flat_map(|project| {
            let services =
                project.services.values().map(|service| (&service.spec.name, &service.spec.container));
            let tasks = project.tasks.values().map(|task| (&task.spec.name, &task.spec.container));
            services.chain(tasks).map(|(name, container)| (&project.name, name, container))
        });
        let open = self.deploys.values().filter(|deploy| deploy.outcome.is_none()).flat_map(|deploy| {
            let before = deploy.before.values().map(|service| (&service.spec.name, &service.spec.container));
            let services = deploy.target.services.iter().map(|spec| (&spec.name, &spec.container));
            let tasks = deploy.target.tasks.iter().map(|spec| (&spec.name, &spec.container));
            before.chain(services).chain(tasks).map(|(name, container)| (&deploy.project, name, container))
        });
        let live = self
            .allocs
            .values()
            .filter(|alloc| alloc.is_wanted() && !alloc.status.phase.is_terminal())
            .map(|alloc| (&alloc.workload, &alloc.version.hash));
        let started = live.chain(self.waiting_spawns().map(|spawn| (&spawn.workload, &spawn.hash)));
        let started = started.filter_map(|(workload, hash)| {
            Some((&workload.project, &workload.name, self.runnables.get(hash)?.container()))
        });
        deployed.chain(open).chain(started).flat_map(|(project, name, container)| {
            let ids = container.images().filter_map(ImageRef::pushed_id);
            ids.map(move |id| (id, Workload { project: project.clone(), name: name.clone() }))
        })
    }
}

#[cfg(test)]
/// A version of `shop/web` on the first node, whose digest is all this digit.
pub(crate) fn pushed(digit: char) -> NewImage {
    let digest = format!("sha256:{}", digit.to_string().repeat(64));
    let (id, source) = (format!("mill.local/shop/web@{digest}").parse().unwrap(), digest.parse().ok());
    NewImage { id, tag: "latest".to_owned(), source, bytes: Bytes(9), node: NodeId(1), by: "ann".to_owned() }
}
