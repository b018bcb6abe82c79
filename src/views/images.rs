//! Shows the images that were pushed to the cluster, and its copies of those from registries.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use mill_api::images::{Image, RegistryCopy};
use mill_control::leader::DownNodes;
use mill_fsm::Cluster;
use mill_fsm::image::PushedImage;
use mill_fsm::level::REGISTRY_COPIES;
use mill_model::{ImageId, ImageRef, NodeName, Workload};

use crate::deploys::by;

/// By name, the newest first.
pub fn images(cluster: &Cluster, down: &DownNodes) -> Vec<Image> {
    let mut users: BTreeMap<ImageId, BTreeSet<Workload>> = BTreeMap::new();
    cluster.image_uses().for_each(|(id, user)| _ = users.entry(id).or_default().insert(user));
    let mut all: Vec<_> = cluster.images.iter().collect();
    all.sort_by_key(|(id, image)| (&id.repository, Reverse(image.pushed_at)));
    let show = |(id, image): (&ImageId, &PushedImage)| Image {
        image: ImageRef::pushed(&id.repository).pinned(id.digest.clone()).untagged(),
        tags: image.tags.clone(),
        source: image.source.clone(),
        bytes: image.bytes,
        pushed_at: image.pushed_at,
        by: by(&image.by),
        nodes: holders(cluster, image, |node| !down.contains(node)),
        nodes_down: holders(cluster, image, |node| down.contains(node)),
        used_by: users.remove(id).into_iter().flatten().collect(),
    };
    all.into_iter().map(show).collect()
}

/// Empty during an upgrade from a version that keeps no copies.
pub fn registry_copies(cluster: &Cluster, down: &DownNodes) -> Vec<RegistryCopy> {
    if cluster.level < REGISTRY_COPIES {
        return vec![];
    }
    let show = |image: ImageRef| {
        let holders = cluster.holders_of(&image);
        let up = holders.difference(down).filter_map(|node| cluster.nodes.get(node));
        RegistryCopy { image, nodes: up.map(|node| node.facts.name.clone()).collect() }
    };
    cluster.deployed_registry_images().into_iter().map(show).collect()
}

/// Says why no node can give an image now. `None` if one can.
pub fn why_unavailable(cluster: &Cluster, down: &DownNodes, image: &ImageRef) -> Option<String> {
    let Some((_, pushed)) = cluster.pushed_image(image) else {
        return Some("it wasn't pushed to the cluster, or was deleted".to_owned());
    };
    let names: Vec<String> = holders(cluster, pushed, |_| true).iter().map(ToString::to_string).collect();
    match names.as_slice() {
        _ if cluster.live_holders(pushed, down).next().is_some() => None,
        [] => Some("the nodes that had it are gone".to_owned()),
        [only] => Some(format!("only {only} has it, and is down")),
        _ => Some(format!("only {} have it, and are down", names.join(" and "))),
    }
}

fn holders(
    cluster: &Cluster,
    image: &PushedImage,
    is_meant: impl Fn(&mill_model::NodeId) -> bool,
) -> Vec<NodeName> {
    let nodes = image.holders.iter().filter(|node| is_meant(node)).filter_map(|node| cluster.nodes.get(node));
    nodes.map(|node| node.facts.name.clone()).collect()
}
