//! Shows the newer images that aren't deployed, and the checks that have failed.

use mill_api::status::Alarm;
use mill_control::image_updates::{WatchedTag, watched_tags};
use mill_fsm::Cluster;
use mill_fsm::image_update::UpdateStage;
use mill_model::{Digest, ImageRef};

use crate::warnings::Warning;

pub(crate) fn warnings(cluster: &Cluster) -> Vec<Warning> {
    let mut warnings = vec![];
    for watched in watched_tags(cluster) {
        let project = &watched.project.name;
        let names: Vec<String> =
            watched.services.iter().map(|spec| format!("{project}/{}", spec.name)).collect();
        let subject = names.join(", ");
        let warning = |alarm, detail: String| {
            Warning::new(alarm, &subject, format!(": {subject}: {}{detail}", watched.tag)).in_project(project)
        };

        if let Some(failure) = watched.last_check().and_then(|check| check.failure.as_ref()) {
            warnings.push(warning(Alarm::ImageCheck, format!(": {failure}")));
        }
        let Some(newer) = watched.newer() else { continue };
        let digest = format!(" is now {:.12}", newer.to.hex());
        let exceptions = services_that_stay(&watched, &newer.to);
        match &newer.stage {
            UpdateStage::Reported => warnings.push(warning(Alarm::ImageUpdate, digest)),
            UpdateStage::Refused(reason) | UpdateStage::Suspect(reason) => {
                warnings.push(warning(
                    Alarm::ImageUpdate,
                    format!("{digest}, and isn't deployed: {reason}{exceptions}"),
                ));
            }
            UpdateStage::Deployed if cluster.open_deploys(project).next().is_none() => {
                let detail = format!(
                    "{digest}, and its deploy was rolled back{exceptions}; see `mill history {project}`"
                );
                warnings.push(warning(Alarm::ImageUpdate, detail));
            }
            UpdateStage::Waiting | UpdateStage::BackingUp { .. } | UpdateStage::Deployed => {}
        }
    }
    warnings
}

/// Names the services that still have the images of an update, as those with volumes do after its rollback.
fn services_that_stay(watched: &WatchedTag<'_>, newer: &Digest) -> String {
    let project = watched.project;
    let attempt = watched.last_check().and_then(|check| check.attempt.as_ref());
    let deploy = attempt.filter(|it| it.digest == *newer).map(|it| it.deploy);
    let is_new = |image: &ImageRef| {
        let attempt = project.image_checks.get(&image.unpinned()).and_then(|check| check.attempt.as_ref());
        attempt.is_some_and(|it| Some(it.deploy) == deploy && image.digest.as_ref() == Some(&it.digest))
    };
    let staying = project.services.iter().filter(|(_, service)| is_new(&service.spec.container.image));
    let names: Vec<String> = staying.map(|(name, _)| format!("`{name}`")).collect();
    if names.is_empty() { String::new() } else { format!("; the new version stays in {}", names.join(", ")) }
}
