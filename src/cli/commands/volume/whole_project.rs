//! Implements `--all` of `mill volume revert` and `mill volume restore`.

use std::collections::{BTreeMap, BTreeSet};

use mill_api::Api;
use mill_api::backups::StoredBackup;
use mill_api::transfers::{
    BEGIN, REPLACED, REVERT, ReplacedData, RevertRequest, Transfer, TransferKind, TransferRequest,
};
use mill_api::volumes::Volume;
use mill_model::names::VolumeName;
use mill_model::text::short_id;
use mill_model::{NodeName, ProjectName, VolumeId};

use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;
use crate::volumes::backups::stored;
use crate::volumes::transfer::{follow, names, request};

pub(super) async fn revert(
    ui: &mut Ui<'_>,
    api: &Api,
    project: &ProjectName,
    yes: bool,
) -> Result<(), CliError> {
    let api = &api.clone().consistent();
    let existing = existing_volumes(api, project).await?;
    let mut by_node: BTreeMap<NodeName, BTreeMap<VolumeName, u64>> = BTreeMap::new();
    let mut listed = vec![];
    for (id, data) in last_deletion(api, project).await? {
        match data.and_then(|data| Some((data.node?, data.id))) {
            Some((node, to)) => {
                listed.push(id.to_string());
                by_node.entry(node).or_default().insert(id.name, to);
            }
            None if existing.contains(&id) => ui.say(&format!(
                "{id} keeps its present data: it has been reverted, or nothing is kept of it"
            ))?,
            None => ui.say(&format!(
                "warning: nothing is kept of {id}: it was empty, or its data has been removed"
            ))?,
        }
    }
    if by_node.is_empty() {
        return Err(CliError::new(Exit::Failed, format!("{project} has no deleted volume to bring back"))
            .because("deleted data is kept for a day, and `--all` needs Mill 0.4 on the nodes")
            .hint(format!("`mill volume replaced` lists all kept data; `mill volume restore --all -p {project}` uses the backups")));
    }
    ui.confirm(&format!("Revert {} to the data from before the deletion?", listed.join(", ")), yes)?;

    for (node, volumes) in &by_node {
        for name in volumes.keys() {
            let moved = move_to(ui, api, &VolumeId::new(project, name), node).await;
            moved.map_err(|error| error.because("no volume was reverted"))?;
        }
    }

    // All transfers begin at once, so that no service runs for long with only a part of the data.
    let mut begun: Vec<(Transfer, VolumeId)> = vec![];
    for mut with in by_node.into_values() {
        let Some((name, to)) = with.pop_first() else { continue };
        let id = VolumeId::new(project, &name);
        let transfer = api.call(REVERT, &id, &RevertRequest { to, with }).await.map_err(|error| {
            let started = begun.iter().map(|(it, _)| {
                format!("the revert of {} has begun; repeat the command for the rest", names(it))
            });
            started.fold(CliError::from(error), CliError::because)
        })?;
        begun.push((transfer, id));
    }
    let mut done = vec![];
    for (transfer, id) in begun {
        done.push(follow(ui, api, &id, transfer).await?);
    }
    answer(ui, &done, "reverted")
}

/// Takes the volume that a later deploy has created to the node that has the deleted data, because a revert copies nothing.
async fn move_to(ui: &mut Ui<'_>, api: &Api, id: &VolumeId, node: &NodeName) -> Result<(), CliError> {
    let volumes = api.volumes().await?;
    let is_elsewhere = |it: &&Volume| it.id() == *id && !it.deleted && !it.node_removed && it.node != *node;
    let Some(present) = volumes.iter().find(is_elsewhere) else { return Ok(()) };
    ui.say(&format!("moving {id} from {} to {node}, which has its deleted data", present.node))?;
    let request = TransferRequest { node: Some(node.clone()), ..request(TransferKind::Move) };
    follow(ui, api, id, api.call(BEGIN, id, &request).await?).await.map(drop)
}

async fn existing_volumes(api: &Api, project: &ProjectName) -> Result<Vec<VolumeId>, CliError> {
    let volumes = api.volumes().await?;
    Ok(volumes.iter().filter(|it| it.project == *project && !it.deleted).map(Volume::id).collect())
}

/// Names the volumes that were deleted together with this one, and haven't returned.
pub(super) async fn name_remaining(ui: &mut Ui<'_>, api: &Api, id: &VolumeId) -> Result<(), CliError> {
    // The revert has succeeded, whatever this finds.
    let all = last_deletion(api, &id.project).await.unwrap_or_default();
    let others: Vec<String> =
        all.iter().filter(|(_, data)| data.is_some()).map(|(id, _)| id.to_string()).collect();
    if others.is_empty() || !all.iter().any(|(own, data)| own == id && data.is_none()) {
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
    node: Option<NodeName>,
    yes: bool,
) -> Result<(), CliError> {
    let existing = existing_volumes(api, project).await?;
    let mut backups = stored(ui, api).await?;
    backups.retain(|backup| backup.latest && backup.volume.as_ref().is_some_and(|id| id.project == *project));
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

    // The oldest set comes first, because a later one may have some of its volumes too. A set is restored through one of its
    // missing volumes, or the cluster would leave those out.
    backups.sort_by_key(|it| (it.at, it.volume.as_ref().is_some_and(|id| existing.contains(id))));
    let mut restored = BTreeSet::new();
    let mut done = vec![];
    for (id, backup) in backups.iter().filter_map(|it| Some((it.volume.as_ref()?, it))) {
        if restored.contains(&(backup.at, id.name.clone())) {
            continue;
        }
        let is_new = !existing.iter().any(|other| other == id || backup.with.contains(&other.name));
        let request = TransferRequest {
            backup: Some(backup.id.clone()),
            together: true,
            node: node.clone().filter(|_| is_new),
            ..request(TransferKind::Restore)
        };
        let attempt = async { follow(ui, api, id, api.call(BEGIN, id, &request).await?).await };
        let transfer = attempt.await.map_err(|error| {
            done.iter()
                .map(|it| format!("restored before that: {}", names(it)))
                .fold(error, CliError::because)
        })?;
        restored.extend(transfer.volumes.iter().map(|name| (backup.at, name.clone())));
        done.push(transfer);
    }
    answer(ui, &done, "restored")
}

fn answer(ui: &mut Ui<'_>, done: &Vec<Transfer>, verb: &str) -> Result<(), CliError> {
    ui.answer(done, |done, _| done.iter().map(|it| format!("{verb} {} on {}\n", names(it), it.to)).collect())
}
