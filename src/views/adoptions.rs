//! Warns of projects that are between Docker and Mill.

use mill_api::status::Alarm;
use mill_fsm::Cluster;
use mill_model::adoption::AdoptionStage;

use crate::warnings::Warning;

/// Lists the adoptions, and the returns to Docker, that have stopped containers and haven't ended.
pub(crate) fn warnings(cluster: &Cluster) -> Vec<Warning> {
    let mut warnings = vec![];
    for (project, adoption) in &cluster.adoptions {
        let command = match adoption.stage {
            AdoptionStage::Switching | AdoptionStage::Publishing => {
                format!("mill adopt {}", adoption.group(project))
            }
            AdoptionStage::Returning => adoption.undo_command(project),
            AdoptionStage::Copying | AdoptionStage::Adopted | AdoptionStage::Returned => continue,
        };
        let detail = format!(": `{command}` moves {project} on {}", adoption.node);
        warnings.push(Warning::new(Alarm::AdoptionUnfinished, project, detail).in_project(project));
    }
    warnings
}
