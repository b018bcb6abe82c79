//! Finds the images that exist only on nodes that are leaving. No registry has a pushed one, and the registry of another may be gone.

use std::time::Duration;

use mill_api::client::ClientError;
use mill_api::images::{Image, RegistryCopy};
use mill_api::nodes::{Node, NodeState};
use mill_api::{Api, Code};
use mill_model::NodeName;

/// Longest wait of a drain for the copy of a registry's image. A node with another platform may never make one.
const REGISTRY_COPY_WAIT: Duration = Duration::from_mins(10);

/// The images that the cluster keeps.
#[derive(Debug, Default)]
pub(super) struct ClusterImages {
    pub(super) pushed: Vec<Image>,
    pub(super) pulled: Vec<RegistryCopy>,
}

pub(super) async fn list(api: &Api) -> Result<ClusterImages, ClientError> {
    match api.images().await {
        Ok(all) => Ok(ClusterImages { pushed: all.images, pulled: all.registry_copies }),
        // The first releases have no pushed images.
        Err(ClientError::Refused(error)) if error.code == Code::NotFound => Ok(ClusterImages::default()),
        Err(error) => Err(error),
    }
}

/// The images of a drained node that no schedulable node has.
#[derive(Debug, Default)]
pub(super) struct Remaining {
    /// Those that another node is going to copy.
    pub(super) leaving: Vec<String>,
    /// The reason for each of the others.
    pub(super) staying: Vec<String>,
    /// A warning for each image of a registry that no node has copied. The node may be the last one that can start it.
    pub(super) uncopied: Vec<String>,
}

pub(super) fn remaining(
    images: &ClusterImages,
    nodes: &[Node],
    drained: &NodeName,
    waited: Duration,
) -> Remaining {
    let keepers = || nodes.iter().filter(|node| node.state == NodeState::Ready).map(|node| &node.name);
    let is_safe = |holders: &[NodeName]| keepers().any(|keeper| holders.contains(keeper));
    let no_keeper = keepers().next().is_none().then_some("no other node is ready");

    let pushed = images.pushed.iter().filter(|it| !is_safe(&it.nodes)).filter_map(|it| {
        let is_down = it.nodes_down.contains(drained);
        let obstacle = no_keeper.or((is_down && it.nodes.is_empty()).then_some("its node is down"));
        (is_down || it.nodes.contains(drained)).then_some((&it.image.repository, obstacle))
    });
    // Without another node that is ready, a drain is no step towards a removal, and the registry's image isn't worth a word.
    let pulled = images
        .pulled
        .iter()
        .filter(|it| no_keeper.is_none() && it.nodes.contains(drained) && !is_safe(&it.nodes));
    let overdue = (waited >= REGISTRY_COPY_WAIT).then_some("no other node has copied it yet");

    let mut remaining = Remaining::default();
    for (name, obstacle) in pushed.chain(pulled.map(|it| (&it.image.repository, overdue))) {
        match obstacle {
            None => remaining.leaving.push(format!("the image {name}")),
            Some(reason) => remaining.staying.push(format!("  the image {name} stays: {reason}")),
        }
    }
    let uncopied = images.pulled.iter().filter(|it| no_keeper.is_none() && it.nodes.is_empty());
    remaining.uncopied.extend(uncopied.map(|it| {
        format!(
            "warning: no node has a copy of the image {}, so its start on another node needs the registry",
            it.image.repository
        )
    }));
    remaining
}

impl ClusterImages {
    /// Keeps the images that exist, and that no other node has.
    pub(super) fn retain_only_on(&mut self, names: &[NodeName]) {
        self.pushed.retain(|image| {
            let mut holders = image.nodes.iter().chain(&image.nodes_down).peekable();
            holders.peek().is_some() && holders.all(|node| names.contains(node))
        });
        self.pulled.retain(|copy| copy.nodes.iter().all(|node| names.contains(node)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures;

    #[test]
    fn drain_waits_a_while_for_the_copy_of_a_registry_image() {
        let node =
            |name: &str, state| Node { name: name.parse().unwrap(), state, ..fixtures::nodes().remove(0) };
        let nodes = [
            node("old-1", NodeState::Draining),
            node("old-2", NodeState::Draining),
            node("new", NodeState::Ready),
        ];
        let left = |holders: &[&str], waited| {
            let copy = RegistryCopy {
                image: "registry.test/report".parse().unwrap(),
                nodes: holders.iter().map(|name| name.parse().unwrap()).collect(),
            };
            let left = remaining(
                &ClusterImages { pushed: vec![], pulled: vec![copy] },
                &nodes,
                &nodes[0].name,
                waited,
            );
            (left.leaving.len(), left.staying.len(), left.uncopied.len())
        };
        assert_eq!(left(&["old-1", "old-2"], Duration::ZERO), (1, 0, 0));
        assert_eq!(left(&["old-1", "old-2"], REGISTRY_COPY_WAIT), (0, 1, 0));
        assert_eq!(left(&["old-1", "new"], Duration::ZERO), (0, 0, 0));
        assert_eq!(left(&[], Duration::ZERO), (0, 0, 1));
        assert_eq!(left(&["old-2"], Duration::ZERO), (0, 0, 0));
    }
}
