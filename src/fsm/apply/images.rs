//! Adds and removes pushed images.

use std::collections::BTreeSet;

use mill_model::image::{DEFAULT_TAG, REHEARSAL_TAG};
use mill_model::limits::{IMAGE_TAGS_MAX, PUSHED_IMAGES_MAX, VERSIONS_WITH_IMAGES};
use mill_model::{Digest, ImageId, NodeId, ProjectSpec, Timestamp, Workload};

use crate::cluster::Cluster;
use crate::command::{ApplyResult, CommandOutput};
use crate::image::{NewImage, PushedImage};
use crate::level::REHEARSALS;
use crate::rejected::Rejected;

impl Cluster {
    /// Makes an image the newest of its name, and gives it the tag.
    pub(super) fn add_image(&mut self, new: NewImage) -> ApplyResult {
        let NewImage { id, tag, source, bytes, node, by } = new;
        if !self.nodes.contains_key(&node) {
            return Err(Rejected::NoSuchNode(node));
        }
        let mut pushed_at = self.time;
        for (other, mut image) in self.versions_of(&id.repository) {
            pushed_at = pushed_at.max(Timestamp(image.pushed_at.0.saturating_add(1)));
            image.tags.retain(|known| *known != tag);
            self.images.insert(other, image);
        }
        let (mut tags, mut holders) =
            self.images.remove(&id).map(|known| (known.tags, known.holders)).unwrap_or_default();
        tags.push(tag);
        tags.drain(..tags.len().saturating_sub(IMAGE_TAGS_MAX));
        holders.insert(node);
        let repository = id.repository.clone();
        self.images.insert(id, PushedImage { tags, source, bytes, pushed_at, by, holders });
        self.forget_old_images(&repository);
        match self.images.len() > PUSHED_IMAGES_MAX {
            true => Err(Rejected::TooManyImages),
            false => Ok(CommandOutput::Plain),
        }
    }

    /// Makes the images that a rehearsal has built the latest, when the project itself gets them. Later rehearsals may have taken their tag.
    pub(super) fn tag_rehearsed_images(&mut self, target: &ProjectSpec) {
        if self.level < REHEARSALS {
            return;
        }
        for used in target.containers().map(|container| &container.image) {
            let Some((id, image)) = self.pushed_image(used) else { continue };
            let (id, versions) = (id.clone(), self.versions_of(&id.repository));
            let is_later = |(_, other): &(ImageId, PushedImage)| {
                other.pushed_at > image.pushed_at && other.tags.iter().any(|tag| tag == DEFAULT_TAG)
            };
            if id.repository.project != target.name
                || image.tags.iter().any(|tag| tag != REHEARSAL_TAG)
                || versions.iter().any(is_later)
            {
                continue;
            }
            for (other, mut image) in versions {
                image.tags.retain(|tag| tag != DEFAULT_TAG && other != id);
                image.tags.extend((other == id).then(|| DEFAULT_TAG.to_owned()));
                self.images.insert(other, image);
            }
        }
    }

    /// An image that was deleted meanwhile stays so.
    pub(super) fn hold_image(&mut self, id: &ImageId, node: NodeId, is_held: bool) -> ApplyResult {
        if let Some(image) = self.images.get_mut(id) {
            image.holders.insert(node);
            image.holders.retain(|holder| self.nodes.contains_key(holder) && (is_held || *holder != node));
        }
        Ok(CommandOutput::Plain)
    }

    pub(super) fn delete_image(&mut self, id: &ImageId) -> ApplyResult {
        if let Some(by) = self.image_users(id).pop_first() {
            return Err(Rejected::ImageUsed { image: id.repository.clone(), by });
        }
        self.images
            .remove(id)
            .map(|_| CommandOutput::Plain)
            .ok_or_else(|| Rejected::NoSuchImage(id.repository.clone()))
    }

    /// Keeps the newest versions, those that are used, and those that a rollback may need.
    fn forget_old_images(&mut self, repository: &Workload) {
        let recent =
            self.projects.values().flat_map(|project| project.recent_images(VERSIONS_WITH_IMAGES)).cloned();
        let needed: BTreeSet<Digest> = recent.chain(self.image_uses().map(|(id, _)| id.digest)).collect();
        let mut versions = self.versions_of(repository);
        versions.sort_by_key(|(_, image)| image.pushed_at);
        for (id, _) in
            versions.iter().rev().skip(VERSIONS_WITH_IMAGES).filter(|(id, _)| !needed.contains(&id.digest))
        {
            self.images.remove(id);
        }
    }

    fn versions_of(&self, repository: &Workload) -> Vec<(ImageId, PushedImage)> {
        let versions = self.images.iter().filter(|(id, _)| id.repository == *repository);
        versions.map(|(id, image)| (id.clone(), image.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use mill_model::spec::ConfigFile;
    use mill_model::{ImageRef, ServiceSpec};

    use super::*;
    use crate::image::pushed;
    use crate::tests::{apply, beginning};
    use crate::{Command, DeployKind};

    fn cluster() -> Cluster {
        let mut cluster = Cluster::default();
        beginning().into_iter().for_each(|command| drop(apply(&mut cluster, 1, command)));
        cluster
    }

    fn begin_deploy(cluster: &mut Cluster, service: ServiceSpec) {
        let target =
            Arc::new(ProjectSpec { name: "shop".parse().unwrap(), services: vec![service], tasks: vec![] });
        let kind = DeployKind::Deploy;
        let begin = Command::BeginDeploy(crate::NewDeploy::new(kind, target, ""));
        apply(cluster, 5, begin).unwrap();
    }

    fn digits(cluster: &Cluster) -> String {
        cluster.images.keys().filter_map(|id| id.digest.hex().get(..1)).collect()
    }

    #[test]
    fn newest_five_and_used_images_are_kept_and_a_tag_moves() {
        let (mut cluster, first) = (cluster(), pushed('1'));
        apply(&mut cluster, 5, Command::AddImage(first.clone())).unwrap();
        let latest = ImageRef::pushed(&first.id.repository);
        begin_deploy(
            &mut cluster,
            ServiceSpec::new("app".parse().unwrap(), latest.pinned(first.id.digest.clone())),
        );
        // All at one time, and against the order of their digests.
        for digit in "98765432".chars() {
            apply(&mut cluster, 5, Command::AddImage(pushed(digit))).unwrap();
        }
        assert_eq!(digits(&cluster), "123456");
        assert_eq!(cluster.pushed_image(&latest).unwrap().0, &pushed('2').id);
        assert!(matches!(
            apply(&mut cluster, 6, Command::DeleteImage(first.id)),
            Err(Rejected::ImageUsed { .. })
        ));
        apply(&mut cluster, 6, Command::DeleteImage(pushed('2').id)).unwrap();
        apply(&mut cluster, 6, Command::HoldImage { id: pushed('2').id, node: NodeId(1), is_held: true })
            .unwrap();
        assert_eq!((digits(&cluster).as_str(), cluster.pushed_image(&latest)), ("13456", None));
    }

    #[test]
    fn image_of_a_rehearsal_becomes_the_latest_only_when_it_is_deployed() {
        let mut cluster = Cluster { level: REHEARSALS, ..cluster() };
        let latest = ImageRef::pushed(&pushed('1').id.repository);
        for (digit, tag) in [('1', DEFAULT_TAG), ('2', REHEARSAL_TAG), ('3', REHEARSAL_TAG)] {
            apply(&mut cluster, 5, Command::AddImage(NewImage { tag: tag.to_owned(), ..pushed(digit) }))
                .unwrap();
        }
        for (deployed, expected) in [('1', '1'), ('2', '2'), ('1', '2'), ('3', '3')] {
            let image = latest.pinned(pushed(deployed).id.digest);
            begin_deploy(&mut cluster, ServiceSpec::new("app".parse().unwrap(), image));
            assert_eq!(cluster.pushed_image(&latest).unwrap().0, &pushed(expected).id);
        }
    }

    #[test]
    fn image_of_a_mounted_file_counts_as_used() {
        let (mut cluster, files) = (cluster(), pushed('1'));
        apply(&mut cluster, 5, Command::AddImage(files.clone())).unwrap();
        let mut service =
            ServiceSpec::new("app".parse().unwrap(), format!("nginx@sha256:{:064}", 7).parse().unwrap());
        let image = Some(files.id.to_string().parse().unwrap());
        service.container.options.files.push(ConfigFile {
            path: "/site".to_owned(),
            from: None,
            entries: vec![],
            image,
        });
        begin_deploy(&mut cluster, service);
        assert!(matches!(
            apply(&mut cluster, 6, Command::DeleteImage(files.id)),
            Err(Rejected::ImageUsed { .. })
        ));
    }

    #[test]
    fn nodes_take_turns_until_two_that_stay_have_a_copy() {
        let (mut cluster, new) = (cluster(), pushed('1'));
        apply(&mut cluster, 5, Command::AddImage(new.clone())).unwrap();
        let turns = |holders: &[u64], keepers: &[u64]| {
            let image = PushedImage {
                holders: holders.iter().copied().map(NodeId).collect(),
                ..cluster.images[&new.id].clone()
            };
            let keepers = keepers.iter().copied().map(NodeId).collect();
            let mut turns: Vec<usize> = (1..=4)
                .filter_map(|node| cluster.turn_to_copy((&new.id, &image), NodeId(node), &keepers))
                .collect();
            turns.sort_unstable();
            turns
        };
        assert_eq!(turns(&[1], &[1, 2, 3, 4]), [0, 1, 2]);
        assert_eq!(turns(&[1], &[2, 3, 4]), [0, 0, 1], "the holder is drained");
        assert!(turns(&[1, 2], &[1, 2, 3, 4]).is_empty() && turns(&[1], &[1]).is_empty());
    }
}
