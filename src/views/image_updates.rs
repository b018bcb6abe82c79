//! Shows the newer images that aren't deployed, and the checks that have failed.

use mill_api::status::Alarm;
use mill_control::image_updates::watched_tags;
use mill_fsm::Cluster;
use mill_fsm::image_update::UpdateStage;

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
        match &newer.stage {
            UpdateStage::Reported => warnings.push(warning(Alarm::ImageUpdate, digest)),
            UpdateStage::Refused(reason) => {
                warnings.push(warning(Alarm::ImageUpdate, format!("{digest}, and isn't deployed: {reason}")));
            }
            UpdateStage::Deployed if cluster.open_deploys(project).next().is_none() => {
                let detail =
                    format!("{digest}, and its deploy was rolled back; see `mill history {project}`");
                warnings.push(warning(Alarm::ImageUpdate, detail));
            }
            UpdateStage::Waiting | UpdateStage::BackingUp { .. } | UpdateStage::Deployed => {}
        }
    }
    warnings
}
