//! Finds the services and tasks whose new images would leave their data behind (P18).

use mill_api::plan::{Warning, WarningCode};
use mill_drivers::images::{ImageChange, MovedData};
use mill_fsm::Cluster;
use mill_model::{ProjectSpec, ServiceSpec};
use mill_views::plan::Notes;

use super::image_settings::settings;
use crate::server::Server;

/// Compares each image with the one that last had the data, also if the service was removed or renamed since.
pub(super) async fn of(server: &Server, cluster: &Cluster, target: &ProjectSpec) -> Notes {
    let earlier = cluster.storage_of(&target.name).users;
    let is_removed = |old: &&ServiceSpec| target.workloads().all(|(name, ..)| *name != old.name);
    let mut notes = Notes::new();
    for (name, after, _) in target.workloads() {
        let mut removed = earlier.services.iter().filter(is_removed);
        let renamed = || removed.find(|old| old.container.image.repository == after.image.repository);
        let Some(before) = earlier.service(name).or_else(renamed) else { continue };
        if before.container.image.digest == after.image.digest {
            continue;
        }

        let successor = ServiceSpec::new(name.clone(), after.image.clone());
        // An image whose settings can't be read can't be pulled either.
        let Some((_, Ok(new))) = settings(server, [&successor].into_iter()).await.pop() else { continue };
        let old = settings(server, [before].into_iter()).await.pop().and_then(|(_, old)| old.ok());
        let change = ImageChange { before: &before.container, after, old: old.as_ref(), new: &new };
        if let Some(moved) = change.moved_data() {
            notes.entry(name.clone()).or_default().push(warning(&moved));
        }
    }
    notes
}

fn warning(MovedData { from, to }: &MovedData) -> Warning {
    Warning::new(
        WarningCode::DataDetached,
        format!("its data is in {}, but the new image expects it in {}", from.display(), to.display()),
        "keep the present image, or follow the new one's release notes to move the data",
    )
}
