//! Finds the services and tasks whose new images or constraints would leave their data behind (P18).

use mill_api::plan::{Warning, WarningCode};
use mill_control::leader::excluded_replica_volume;
use mill_drivers_runtime::images::{ImageChange, MovedData};
use mill_fsm::{Cluster, Outcome};
use mill_model::{ContainerSpec, ProjectSpec, ServiceSpec};
use mill_views::plan::Notes;

use super::image_settings::{readable, settings};
use crate::server::Server;

/// Compares each container with the one that last had its data, also if that service was removed or renamed since.
pub(super) async fn of(server: &Server, cluster: &Cluster, target: &ProjectSpec) -> Notes {
    let earlier = cluster.storage_of(&target.name).users;
    let last = cluster.last_spec(&target.name);
    let is_removed = |old: &&ServiceSpec| target.workloads().all(|(name, ..)| *name != old.name);
    let mut notes = of_constraints(cluster, target);
    for (name, after, _) in target.workloads() {
        let renamed =
            || earlier.services.iter().filter(is_removed).find(|old| shares_storage(&old.container, after));
        let Some(mut before) = earlier.service(name).or_else(renamed).cloned() else { continue };
        // The record of the storage has no other settings.
        let deployed = last.iter().flat_map(ProjectSpec::workloads).find(|(own, ..)| **own == before.name);
        let known = deployed.map_or(after, |(_, container, _)| container);
        before.container.env.clone_from(&known.env);
        before.container.options.workdir.clone_from(&known.options.workdir);
        let has_same_settings = before.container.image.digest == after.image.digest
            && known.env.iter().all(|old| after.env.iter().any(|new| new.name == old.name))
            && before.container.mount_paths().all(|old| after.mount_paths().any(|new| new == old));
        // A plan doesn't know an image that is still to be built.
        if has_same_settings || readable(server, after.image.clone()).is_none() {
            continue;
        }

        let successor = ServiceSpec::new(name.clone(), after.image.clone());
        let new = match settings(server, [&successor].into_iter()).await.pop() {
            Some((_, Ok(new))) => new,
            // The registry may be back for the pull. A rollback must not need it.
            Some((_, Err(failure))) if !failure.is_permanent() && !has_run(cluster, target, after) => {
                let message = format!(
                    "its new image may expect the data at another path, which can't be checked: {failure}"
                );
                let warning =
                    Warning::new(WarningCode::DataDetached, message, "try again when the registry answers");
                notes.entry(name.clone()).or_default().push(warning);
                continue;
            }
            _ => continue,
        };
        let old = settings(server, [&before].into_iter()).await.pop().and_then(|(_, old)| old.ok());
        let change = ImageChange { before: &before.container, after, old: old.as_ref(), new: &new };
        if let Some(moved) = change.moved_data() {
            notes.entry(name.clone()).or_default().push(warning(&moved));
        }
    }
    notes
}

fn of_constraints(cluster: &Cluster, target: &ProjectSpec) -> Notes {
    let mut notes = Notes::new();
    for service in &target.services {
        let Some((id, volume)) = excluded_replica_volume(cluster, target, service) else { continue };
        let message = format!(
            "a replica would start empty: its volume {id} is on {}, which the new placement rules exclude",
            volume.node_name
        );
        let hint = "first deploy rules that allow both the old and the new nodes, and use `mill volume move`";
        notes.insert(service.name.clone(), vec![Warning::new(WarningCode::DataDetached, message, hint)]);
    }
    notes
}

fn has_run(cluster: &Cluster, target: &ProjectSpec, container: &ContainerSpec) -> bool {
    let Some(project) = cluster.projects.get(&target.name) else { return false };
    let has_image =
        |spec: &ProjectSpec| spec.containers().any(|own| own.image.digest == container.image.digest);
    has_image(&project.spec())
        || project.history.iter().any(|past| past.outcome == Outcome::Succeeded && has_image(&past.target))
}

fn shares_storage(old: &ContainerSpec, new: &ContainerSpec) -> bool {
    old.writes_mount_of(new)
        || old.persistent_volumes().any(|old| new.persistent_volumes().any(|it| it.name == old.name))
}

fn warning(MovedData { from, to }: &MovedData) -> Warning {
    let message = if from == to {
        format!("its data is in {}, and the new mounts put other files there", from.display())
    } else {
        format!("its data is in {}, but the new image expects it in {}", from.display(), to.display())
    };
    let hint = "keep the present image, mounts and variables, or first move the data as the image's release notes say";
    Warning::new(WarningCode::DataDetached, message, hint)
}
