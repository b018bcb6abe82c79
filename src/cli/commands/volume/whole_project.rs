//! Implements `--all` of `mill volume revert`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mill_api::transfers::{
    ALL_REPLACED, BEGIN, REPLACED, REVERT, ReplacedData, RevertRequest, Transfer, TransferKind,
    TransferRequest,
};
use mill_api::volumes::Volume;
use mill_api::{Api, ClientError, Code};
use mill_model::names::VolumeName;
use mill_model::text::space;
use mill_model::{NodeName, ProjectName, Timestamp, VolumeId};

use crate::error::CliError;
use crate::exit::Exit;
use crate::storage::volumes::recovery::warn_of_undone_backup;
use crate::storage::volumes::transfer::{follow, names, request};
use crate::ui::Ui;

/// Time within which the nodes delete the volumes of one command.
const DELETION_TIME: Duration = Duration::from_secs(10);

pub(super) async fn revert(
    ui: &mut Ui<'_>,
    api: &Api,
    project: &ProjectName,
    at: Option<Timestamp>,
    yes: bool,
) -> Result<(), CliError> {
    let api = &api.clone().consistent();
    let existing = existing_volumes(api, project).await?;
    let mut by_node: BTreeMap<NodeName, BTreeMap<VolumeName, u64>> = BTreeMap::new();
    let mut listed = vec![];
    let mut kept = match api.call(ALL_REPLACED, &(), &()).await {
        // Nodes before Mill 0.4 lack the route.
        Err(ClientError::Refused(error)) if error.code == Code::NotFound => vec![],
        kept => kept?,
    };
    kept.retain(|data| !data.standby && data.volume.as_ref().is_some_and(|id| id.project == *project));
    let chosen = match at {
        Some(at) => data_at(api, &kept, project, at).await?,
        None => last_deletion(api, project).await?,
    };
    let mut undone_since = BTreeMap::new();
    for (id, data) in chosen {
        if let Some(data) = &data {
            undone_since.extend(data.reclaimable.is_none().then(|| (id.clone(), data.replaced_at)));
            describe(ui, &id, data, &kept)?;
        }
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
            .hint("to undo a restore, add `--at` with a time just before it")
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
        if let Some(at) = undone_since.get(&id) {
            warn_of_undone_backup(ui, api, &id, *at).await?;
        }
    }
    answer(ui, &done, "reverted")
}

/// Shows the data that returns, and the older data of a volume that was deleted twice.
fn describe(
    ui: &mut Ui<'_>,
    id: &VolumeId,
    data: &ReplacedData,
    kept: &[ReplacedData],
) -> Result<(), CliError> {
    let size = |data: &ReplacedData| {
        data.reclaimable.map(|bytes| format!(", {}", space(bytes.0))).unwrap_or_default()
    };
    ui.say(&format!("{id}: its data until {}{}", data.replaced_at, size(data)))?;
    let older = kept.iter().filter(|it| it.volume.as_ref() == Some(id) && it.reclaimable.is_some());
    for older in older.filter(|it| it.replaced_at < data.replaced_at) {
        // The time must be before the deletions of all volumes that went with it, and after their own earlier ones.
        let own = kept.iter().filter(|it| it.volume == older.volume).map(|it| it.replaced_at);
        let earlier = own.filter(|at| *at < older.replaced_at).max().unwrap_or_default();
        let margin = DELETION_TIME.min(older.replaced_at.since(earlier) / 2);
        let before =
            Timestamp(older.replaced_at.0.saturating_sub(margin.as_millis().try_into().unwrap_or(1)));
        ui.say(&format!(
            "warning: {id} was also deleted at {}{}. For that data, add `--at {before}`",
            older.replaced_at,
            size(older)
        ))?;
    }
    Ok(())
}

/// Lists the volumes whose data of this time is kept, each with that data.
async fn data_at(
    api: &Api,
    kept: &[ReplacedData],
    project: &ProjectName,
    at: Timestamp,
) -> Result<Vec<(VolumeId, Option<ReplacedData>)>, CliError> {
    let state = api.project_state(project).await?;
    let mut ids = BTreeSet::new();
    ids.extend(kept.iter().filter(|data| data.replaced_at > at).filter_map(|data| data.volume.clone()));
    let deleted = state.iter().flat_map(|state| &state.deleted_volumes).filter(|(_, since)| **since > at);
    ids.extend(deleted.map(|(name, _)| VolumeId::new(project, name)));

    let mut all = vec![];
    for id in ids {
        // Unlike the list of all volumes, this fails if the volume's node doesn't answer.
        let copies = api.call(REPLACED, &id, &()).await?.into_iter();
        let first = copies.filter(|it| !it.standby && it.replaced_at > at).min_by_key(|it| it.replaced_at);
        // A revert uses up its copy, and the next one has later data.
        all.push((id, first.filter(|it| it.in_use_after.is_none_or(|since| since <= at))));
    }
    Ok(all)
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

pub(super) async fn existing_volumes(api: &Api, project: &ProjectName) -> Result<Vec<VolumeId>, CliError> {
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

pub(super) fn answer(ui: &mut Ui<'_>, done: &Vec<Transfer>, verb: &str) -> Result<(), CliError> {
    ui.answer(done, |done, _| done.iter().map(|it| format!("{verb} {} on {}\n", names(it), it.to)).collect())
}
