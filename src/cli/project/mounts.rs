//! Explains a Compose project's bind mounts, and creates the directories and the volumes that they need.

use mill_api::Api;
use mill_api::allocs::AllocQuery;
use mill_compose::{LocalMount, MountKind, Seed, UndeployedFiles};
use mill_model::spec::paths_overlap;

use crate::config_file::Deployment;
use crate::error::CliError;
use crate::escape;
use crate::exit::Exit;
use crate::ui::Ui;

/// Prints the kind of each mounted path of the project, with its reason.
pub(crate) fn explain(ui: &mut Ui<'_>, deployment: &Deployment) -> Result<(), CliError> {
    let mounts = local_mounts(deployment);
    let Some(width) = mounts.iter().map(|mount| mount.source.chars().count()).max() else { return Ok(()) };
    ui.say("mounts:")?;
    for LocalMount { source, kind, reason, .. } in mounts {
        let effect = match kind {
            MountKind::Content => "uploaded with each deploy",
            MountKind::Data => "copied once into a volume",
            MountKind::Host => "mounted from the node",
        };
        ui.say(&format!("  {:width$}  {:7}  {effect}, because {reason}", escape::line(source), kind.word()))?;
    }
    Ok(())
}

/// Names the local files that don't reach the containers. Unlike the file's other warnings, each deploy repeats these.
pub(crate) fn warn_of_undeployed(ui: &mut Ui<'_>, deployment: &Deployment) -> Result<(), CliError> {
    for LocalMount { source, undeployed, left_on_node, .. } in local_mounts(deployment) {
        if let Some(path) = left_on_node {
            let message =
                format!("{source} gets a new volume, without the project's earlier files in a node's {path}");
            let hint = "to use those, deploy on that node; once the volume exists, the mount needs `x-mill: {kind: host}` for that";
            ui.say(&format!("warning: {}\n   hint: {hint}", escape::line(&message)))?;
        }
        let (message, otherwise) = match undeployed {
            None => continue,
            Some(UndeployedFiles::Edit { file, volume }) => (
                format!("{file} is newer than its volume, and isn't deployed"),
                format!(
                    "`mill volume import {}/{volume} DIRECTORY` replaces all of the volume's files",
                    deployment.spec.name
                ),
            ),
            Some(UndeployedFiles::CopiedCode { file }) => (
                format!("{file} looks like source code, and later deploys won't update it"),
                "`kind: data` confirms that it is data".to_owned(),
            ),
            Some(UndeployedFiles::CodeOnNode { file, directory }) => (
                format!("{file} isn't deployed: the containers run the code in the node's {directory}"),
                "`kind: host` confirms the node's directory".to_owned(),
            ),
            Some(UndeployedFiles::ConfigOnNode { path }) => (
                format!("{source} isn't deployed: the containers read the node's {path}"),
                "`kind: host` confirms that".to_owned(),
            ),
        };
        let hint = format!(
            "to upload `{source}` with each deploy, give its mount `x-mill: {{kind: content}}`; {otherwise}"
        );
        ui.say(&format!("warning: {}\n   hint: {}", escape::line(&message), escape::line(&hint)))?;
    }
    Ok(())
}

/// Returns true if the kind of a path with source code is a guess, by which its edits aren't deployed.
pub(super) fn may_freeze_code(deployment: &Deployment) -> bool {
    local_mounts(deployment).iter().any(|it| {
        matches!(it.undeployed, Some(UndeployedFiles::CopiedCode { .. } | UndeployedFiles::CodeOnNode { .. }))
    })
}

/// Returns true if a new volume takes the place of a directory whose record a deletion has removed.
pub(super) fn may_leave_data(deployment: &Deployment) -> bool {
    local_mounts(deployment).iter().any(|mount| mount.left_on_node.is_some())
}

pub(super) fn missing_directories(deployment: &Deployment) -> &[String] {
    deployment.compose.as_ref().map_or(&[], |project| &project.conversion.missing_directories)
}

/// Creates the directories of this machine that services mount, as Docker does, or the volumes that stand in for them.
pub(crate) async fn prepare(ui: &mut Ui<'_>, api: &Api, deployment: &Deployment) -> Result<(), CliError> {
    let seeds = deployment.compose.as_ref().map_or(&[][..], |project| &project.conversion.seeds);
    if !seeds.is_empty() {
        require_stopped_writers(api, deployment).await?;
        let plan = api.plan(&deployment.request).await.map_err(|error| deployment.refused(error))?;
        crate::volumes::seeds::seed(ui, api, &plan, seeds).await?;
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

/// Fails if a running service writes to a directory that becomes a volume. The copy would lack its last writes.
async fn require_stopped_writers(api: &Api, deployment: &Deployment) -> Result<(), CliError> {
    let Some(project) = &deployment.compose else { return Ok(()) };
    for (name, storage) in &project.model.deployed().storage {
        let is_written = |seed: &&Seed| storage.mounts.values().any(|path| paths_overlap(path, &seed.source));
        let Some(seed) = project.conversion.seeds.iter().find(is_written) else { continue };
        let query = AllocQuery { project: Some(deployment.spec.name.clone()), ..AllocQuery::default() };
        if api.allocs(&query).await?.iter().any(|alloc| alloc.workload.name == *name) {
            let message = format!("{} can't be copied into a volume yet", seed.source.display());
            return Err(CliError::new(Exit::Refused, message)
                .because(format!("{name} may still write there"))
                .hint(format!("run `mill stop {name}`, and deploy again; nothing was deployed")));
        }
    }
    Ok(())
}

fn local_mounts(deployment: &Deployment) -> &[LocalMount] {
    deployment.compose.as_ref().map_or(&[], |project| &project.conversion.local_mounts)
}
