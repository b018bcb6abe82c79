//! Implements `--all` of `mill volume revert` and `mill volume restore`.

use std::collections::BTreeMap;

use mill_api::Api;
use mill_api::backups::StoredBackup;
use mill_api::transfers::{
    BEGIN, REPLACED, REVERT, ReplacedData, RevertRequest, Transfer, TransferKind, TransferRequest,
};
use mill_api::volumes::Volume;
use mill_model::names::VolumeName;
use mill_model::text::short_id;
use mill_model::{ContainerSpec, NodeName, ProjectName, VolumeId};

use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;
use crate::volumes::backups::stored;
use crate::volumes::transfer::{follow, names, request};
use crate::workload::deployed_spec;

pub(super) async fn revert(
    ui: &mut Ui<'_>,
    api: &Api,
    project: &ProjectName,
    yes: bool,
) -> Result<(), CliError> {
    let mut by_node: BTreeMap<Option<NodeName>, BTreeMap<VolumeName, u64>> = BTreeMap::new();
    let mut listed = vec![];
    for (id, data) in last_deletion(api, project).await? {
        let Some(data) = data else {
            ui.say(&format!(
                "no deleted data of {id} is kept: it was empty, or has been reverted or removed"
            ))?;
            continue;
        };
        listed.push(id.to_string());
        by_node.entry(data.node).or_default().insert(id.name, data.id);
    }
    if by_node.is_empty() {
        return Err(CliError::new(Exit::Failed, format!("{project} has no deleted volume to bring back"))
            .because("deleted data is kept for a day, and `--all` needs Mill 0.4 on the nodes")
            .hint(format!("`mill volume replaced` lists all kept data; `mill volume restore --all -p {project}` uses the backups")));
    }
    ui.confirm(&format!("Revert {} to the data from before the deletion?", listed.join(", ")), yes)?;

    // All transfers begin at once, so that no service runs for long with only a part of the data.
    let mut begun = vec![];
    for mut with in by_node.into_values() {
        let Some((name, to)) = with.pop_first() else { continue };
        let id = VolumeId::new(project, &name);
        begun.push((api.call(REVERT, &id, &RevertRequest { to, with }).await?, id));
    }
    let mut done = vec![];
    for (transfer, id) in begun {
        done.push(follow(ui, api, &id, transfer).await?);
    }
    answer(ui, &done, "reverted")
}

/// Names the volumes that were deleted together with this one, and haven't returned.
pub(super) async fn name_remaining(ui: &mut Ui<'_>, api: &Api, id: &VolumeId) -> Result<(), CliError> {
    // The revert has succeeded, whatever this finds.
    let all = last_deletion(api, &id.project).await.unwrap_or_default();
    let others: Vec<String> =
        all.iter().filter(|(_, data)| data.is_some()).map(|(id, _)| id.to_string()).collect();
    if others.is_empty() || all.iter().all(|(own, _)| own != id) {
        return Ok(());
    }
    ui.say(&format!(
        "deleted with it, and not reverted: {}; `mill volume revert --all -p {}` brings the rest back",
        others.join(", "),
        id.project
    ))
}

/// Lists the volumes that a project has last lost together, each with its kept data.
async fn last_deletion(
    api: &Api,
    project: &ProjectName,
) -> Result<Vec<(VolumeId, Option<ReplacedData>)>, CliError> {
    let state = api.clone().consistent().project_state(project).await?;
    let mut all = vec![];
    for (name, deleted_at) in state.map(|state| state.deleted_volumes).unwrap_or_default() {
        let id = VolumeId::new(project, &name);
        let mut copies = api.call(REPLACED, &id, &()).await?.into_iter();
        let data = copies.find(|it| it.reclaimable.is_some() && !it.standby && it.replaced_at >= deleted_at);
        all.push((id, data));
    }
    Ok(all)
}

pub(super) async fn restore(
    ui: &mut Ui<'_>,
    api: &Api,
    project: &ProjectName,
    mut node: Option<NodeName>,
    yes: bool,
) -> Result<(), CliError> {
    let existing: Vec<VolumeId> = api
        .volumes()
        .await?
        .iter()
        .filter(|it| it.project == *project && !it.deleted)
        .map(Volume::id)
        .collect();
    let spec = deployed_spec(api, project).await?.filter(|spec| !spec.services.is_empty());
    // A running project doesn't need the volumes that it had long ago.
    let is_mounted = |id: &VolumeId| {
        spec.as_ref().is_none_or(|spec| {
            spec.containers().flat_map(ContainerSpec::persistent_volumes).any(|it| it.name == id.name)
        })
    };
    let is_wanted = |id: &VolumeId| id.project == *project && (existing.contains(id) || is_mounted(id));
    let mut backups = stored(ui, api).await?;
    backups.retain(|backup| backup.latest && backup.volume.as_ref().is_some_and(is_wanted));
    if backups.is_empty() {
        return Err(CliError::new(Exit::Failed, format!("the store has no backup of a volume of {project}"))
            .hint("`mill volume backups` lists the backups"));
    }

    for StoredBackup { id, volume, at, .. } in &backups {
        volume
            .iter()
            .try_for_each(|volume| ui.say(&format!("{volume}: the backup {} from {at}", short_id(id))))?;
    }
    for id in existing.iter().filter(|id| backups.iter().all(|it| it.volume.as_ref() != Some(id))) {
        ui.say(&format!("warning: {id} has no backup, and keeps its present data"))?;
    }
    if backups.iter().flat_map(|it| &it.volume).any(|id| existing.contains(id)) {
        ui.confirm("Replace all files in these volumes by their backups?", yes)?;
    }

    let mut done = vec![];
    for (id, backup) in sets(&backups) {
        let request = TransferRequest {
            backup: Some(backup.id.clone()),
            together: true,
            node: node.clone().filter(|_| !existing.contains(id)),
            ..request(TransferKind::Restore)
        };
        let transfer = follow(ui, api, id, api.call(BEGIN, id, &request).await?).await?;
        // A service may need several of the new volumes.
        node = node.or_else(|| Some(transfer.to.clone()));
        done.push(transfer);
    }
    answer(ui, &done, "restored")
}

/// Returns one backup of each instant. The oldest comes first, because a later set may have some of its volumes too.
fn sets(backups: &[StoredBackup]) -> Vec<(&VolumeId, &StoredBackup)> {
    let mut sets: Vec<(&VolumeId, &StoredBackup)> = vec![];
    for (id, backup) in backups.iter().filter_map(|it| Some((it.volume.as_ref()?, it))) {
        if !sets.iter().any(|(_, first)| first.at == backup.at && first.with.contains(&id.name)) {
            sets.push((id, backup));
        }
    }
    sets.sort_by_key(|(_, backup)| backup.at);
    sets
}

fn answer(ui: &mut Ui<'_>, done: &Vec<Transfer>, verb: &str) -> Result<(), CliError> {
    ui.answer(done, |done, _| done.iter().map(|it| format!("{verb} {} on {}\n", names(it), it.to)).collect())
}
