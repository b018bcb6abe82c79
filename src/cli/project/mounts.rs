//! Creates the directories and the volumes that a Compose project's bind mounts need.

use mill_api::Api;
use mill_model::spec::paths_overlap;

use crate::config_file::Deployment;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;

pub(super) fn missing_directories(deployment: &Deployment) -> &[String] {
    deployment.compose.as_ref().map_or(&[], |project| &project.conversion.missing_directories)
}

/// Creates the directories of this machine that services mount, as Docker does, or the volumes that stand in for them.
pub(crate) async fn prepare(ui: &mut Ui<'_>, api: &Api, deployment: &Deployment) -> Result<(), CliError> {
    let seeds = deployment.compose.as_ref().map_or(&[][..], |project| &project.conversion.seeds);
    if !seeds.is_empty() {
        let plan = api.plan(&deployment.request).await.map_err(|error| deployment.refused(error))?;
        crate::volume::create::seed(ui, api, &plan, seeds).await?;
    }
    let volumes = if missing_directories(deployment).is_empty() { vec![] } else { api.volumes().await? };
    let lost: Vec<&String> = volumes.iter().filter(|it| it.missing).flat_map(|it| &it.directory).collect();
    for path in missing_directories(deployment) {
        // A new directory would be in the way of the one that has the data.
        if lost.iter().any(|directory| paths_overlap(directory, path)) {
            continue;
        }
        std::fs::create_dir_all(path).map_err(|error| {
            let failed = CliError::new(Exit::Failed, format!("the directory {path} can't be created"));
            failed.source(&error).hint("a service mounts it: create it, or correct its path")
        })?;
    }
    Ok(())
}
