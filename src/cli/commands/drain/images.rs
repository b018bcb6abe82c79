//! Finds the pushed images that exist only on nodes that are leaving. No registry has them.

use mill_api::client::ClientError;
use mill_api::images::Image;
use mill_api::nodes::{Node, NodeState};
use mill_api::{Api, Code};
use mill_model::NodeName;

pub(super) async fn list(api: &Api) -> Result<Vec<Image>, ClientError> {
    match api.images().await {
        Ok(all) => Ok(all.images),
        // The first releases have no pushed images.
        Err(ClientError::Refused(error)) if error.code == Code::NotFound => Ok(vec![]),
        Err(error) => Err(error),
    }
}

/// Names the images that a drained node still has to hand over. Without a node that takes copies, nothing is worth the wait.
pub(super) fn leaving(images: &[Image], nodes: &[Node], drained: &NodeName) -> Vec<String> {
    let keepers = || nodes.iter().filter(|node| node.state == NodeState::Ready).map(|node| &node.name);
    let is_pending = |image: &&Image| {
        image.nodes.contains(drained)
            && !image.nodes_down.contains(drained)
            && keepers().next().is_some()
            && !keepers().any(|keeper| image.nodes.contains(keeper))
    };
    images.iter().filter(is_pending).map(|image| format!("the image {}", image.image.repository)).collect()
}

/// Finds an image that is lost with some nodes, although one of them is up.
pub(super) fn lost_with<'a>(images: &'a [Image], names: &[NodeName]) -> Option<&'a Image> {
    images.iter().find(|image| {
        image.nodes.iter().chain(&image.nodes_down).all(|node| names.contains(node))
            && image.nodes.iter().any(|node| !image.nodes_down.contains(node))
    })
}
