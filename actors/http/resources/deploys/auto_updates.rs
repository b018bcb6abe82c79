//! Keeps a deploy and `auto-update` from undoing each other's choice of images.

use std::collections::BTreeSet;

use mill_actors::images::is_same_on_all_nodes;
use mill_api::deploys::DeployRequest;
use mill_api::plan::{Warning, WarningCode};
use mill_control::image_updates::dependents;
use mill_fsm::Cluster;
use mill_fsm::image_update::UpdateStage;
use mill_model::{ImageRef, ProjectSpec, WorkloadName};
use mill_views::plan::Notes;
use tokio::time::timeout;

use super::images::containers_mut;
use crate::server::Server;

const PULL_HINT: &str = "`mill up --pull always` deploys the newest images";

/// Lists the services and tasks whose digests a user has named. `file` must not have the request's images yet.
pub(super) fn pinned(
    cluster: &Cluster,
    file: &ProjectSpec,
    request: &DeployRequest,
) -> BTreeSet<WorkloadName> {
    // A Compose client also sends the digests that it keeps. Those keep their pins.
    let is_kept_pin = |name: &WorkloadName, image: &ImageRef| {
        let deployed = cluster.projects.get(&file.name).and_then(|project| project.services.get(name));
        deployed.is_some_and(|it| {
            it.spec.container.image == *image && it.spec.auto_update.iter().any(|it| it.is_pinned)
        })
    };
    let is_pinned = |name: &WorkloadName, in_file: &ImageRef| match request.images.get(name) {
        Some(image) => {
            let is_named = request.origin.is_none() || request.pinned.contains(name) || image == in_file;
            image.digest.is_some() && (is_named || is_kept_pin(name, image))
        }
        None => in_file.digest.is_some(),
    };
    let mut pinned = BTreeSet::new();
    pinned.extend(
        file.workloads().filter(|(name, it, _)| is_pinned(name, &it.image)).map(|(name, ..)| name.clone()),
    );
    pinned
}

/// Pins the present images where a tag points to one that `auto-update` has refused or rolled back. The tasks of such a
/// service keep theirs too.
pub(super) async fn skip_refused_images(
    server: &Server,
    cluster: &Cluster,
    target: &mut ProjectSpec,
) -> Notes {
    let mut notes = Notes::new();
    // After `mill down` this is the config that ran before.
    let Some((project, last)) = cluster.projects.get(&target.name).zip(cluster.last_spec(&target.name))
    else {
        return notes;
    };
    let mut followers = vec![];
    for (tag, check) in &project.image_checks {
        let Some(newer) = &check.newer else { continue };
        let reason = match &newer.stage {
            UpdateStage::Suspect(reason) => format!("`auto-update` hasn't deployed it: {reason}"),
            UpdateStage::Deployed if cluster.open_deploys(&project.name).next().is_none() => {
                "its automatic deploy was rolled back".to_owned()
            }
            _ => continue,
        };
        let earlier = tag.pinned(newer.from.clone());
        let users = || last.services.iter().filter(|service| service.container.image == earlier);
        let is_resolved =
            users().next().is_some() && target.containers().any(|container| container.image == *tag);
        if !is_resolved || !still_points_to(server, cluster, &tag.pinned(newer.to.clone())).await {
            continue;
        }

        let tasks = users().flat_map(|service| &service.auto_update).flat_map(|policy| &policy.tasks);
        followers.extend(tasks.filter_map(|name| image_of(&last, name)).cloned());
        for (name, container) in containers_mut(target).filter(|(_, container)| container.image == *tag) {
            container.image =
                image_of(&last, name).filter(|it| it.unpinned() == *tag).unwrap_or(&earlier).clone();
            if container.image.digest.as_ref() != Some(&newer.to) {
                let message =
                    format!("keeping the current digest of {tag}: there is a newer one, but {reason}");
                notes.insert(name.clone(), vec![Warning::new(WarningCode::ImageSkipped, message, PULL_HINT)]);
            }
        }
    }
    keep_task_images(target, &followers, &mut notes);
    notes
}

/// A service that gets a new image needs the newest migration, whichever others stay.
fn keep_task_images(target: &mut ProjectSpec, present: &[ImageRef], notes: &mut Notes) {
    let spec = target.clone();
    for task in &mut target.tasks {
        let Some(image) = present.iter().find(|image| image.unpinned() == task.container.image) else {
            continue;
        };
        let mut users = dependents(&spec, &task.name);
        if users.is_empty() {
            users.extend(spec.services.iter().filter(|service| !service.container.is_stateful()));
        }
        if users.iter().all(|user| notes.contains_key(&user.name)) {
            let message =
                format!("keeping the current digest of {}, as its services do", task.container.image);
            notes
                .insert(task.name.clone(), vec![Warning::new(WarningCode::ImageSkipped, message, PULL_HINT)]);
            task.container.image = image.clone();
        }
    }
}

fn image_of<'a>(project: &'a ProjectSpec, name: &WorkloadName) -> Option<&'a ImageRef> {
    project.workloads().find(|(own, ..)| *own == name).map(|(_, container, _)| &container.image)
}

/// A registry that doesn't answer counts as unchanged.
async fn still_points_to(server: &Server, cluster: &Cluster, refused: &ImageRef) -> bool {
    let images = &*server.backend.drivers().images;
    let compare = async {
        let latest = refused.pinned(images.resolve(&refused.unpinned()).await?);
        is_same_on_all_nodes(images, cluster, &latest, refused).await
    };
    !matches!(timeout(server.timings.resolve_deadline, compare).await, Ok(Ok(false)))
}
