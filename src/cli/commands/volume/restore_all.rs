//! Implements `mill volume restore --all`, and chooses the backups of `--at`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use mill_api::allocs::WorkloadKind;
use mill_api::backups::{BackupQuery, OF_PROJECT, ProjectBackups, StoredBackup};
use mill_api::nodes::NodeState;
use mill_api::services::ServiceState;
use mill_api::transfers::{BEGIN, Transfer, TransferKind, TransferRequest};
use mill_api::{Api, ClientError, Code};
use mill_model::text::{short_id, space};
use mill_model::{NodeName, ProjectName, Timestamp, VolumeId};

use super::whole_project::{answer, existing_volumes};
use crate::deploy::run_state::{self, RunOptions};
use crate::error::CliError;
use crate::exit::Exit;
use crate::storage::volumes::backups::stored;
use crate::storage::volumes::recovery::warn_of_later_tasks;
use crate::storage::volumes::transfer::{follow, names, request, say_secrets};
use crate::ui::Ui;
use crate::ui::stderr::on_stderr;

pub(super) struct Restore<'a> {
    pub(super) project: &'a ProjectName,
    pub(super) at: Option<Timestamp>,
    pub(super) node: Option<NodeName>,
    pub(super) yes: bool,
}

impl Restore<'_> {
    pub(super) async fn run(&self, ui: &mut Ui<'_>, api: &Api) -> Result<(), CliError> {
        let project = self.project;
        let existing = existing_volumes(api, project).await?;
        let found = backups_at(ui, api, project, self.at).await?;
        if found.backups.is_empty() {
            let until = self.at.map(|at| format!(" from before {at}")).unwrap_or_default();
            let message = format!("the store has no backup of a volume of {project}{until}");
            return Err(CliError::new(Exit::Failed, message).hint("`mill volume backups` lists the backups"));
        }
        describe(ui, &found, &existing)?;
        if let Some(oldest) = found.backups.iter().map(|backup| backup.at).min() {
            warn_of_later_tasks(ui, api, project, oldest).await?;
        }
        require_nodes(api, &found.backups).await?;
        let held = services_to_stop(api, project, &found.backups).await?;
        if !held.services.is_empty() {
            ui.say(
                "the backups are restored in turn, so the project's services are stopped until all are done",
            )?;
        }
        if !found.displaced.is_empty() || with_volumes(&found.backups).any(|(id, _)| existing.contains(id)) {
            ui.confirm("Replace all files in these volumes by their backups?", self.yes)?;
        }

        let stays_stopped = |error: CliError| {
            let names: Vec<String> = held.services.iter().map(|it| it.workload.to_string()).collect();
            let hint = format!(
                "services may be stopped; repeat the command, and then run `mill start {}`",
                names.join(" ")
            );
            if names.is_empty() { error } else { error.hint(hint) }
        };
        on_stderr(ui, async |ui| run_state::stop(ui, api, &held).await).await.map_err(stays_stopped)?;
        let done = self.restore_in_turn(ui, api, &found, &existing).await.map_err(stays_stopped)?;
        let started = on_stderr(ui, async |ui| run_state::start(ui, api, &held).await).await;
        started.map_err(|error| {
            error.hint("the volumes are restored; `mill rollback` returns to an earlier version")
        })?;
        answer(ui, &done, "restored")
    }

    async fn restore_in_turn(
        &self,
        ui: &mut Ui<'_>,
        api: &Api,
        found: &ProjectBackups,
        existing: &[VolumeId],
    ) -> Result<Vec<Transfer>, CliError> {
        let mut said = BTreeSet::new();
        let mut done: Vec<Transfer> = vec![];
        let mut directories = BTreeMap::new();
        for volume in api.volumes().await? {
            directories.extend(volume.directory.as_ref().map(|path| (volume.id(), PathBuf::from(path))));
        }
        while let Some((id, backup)) = next_backup(&found.backups, existing, &directories, &done) {
            let request = self.request(backup, &found.backups, existing, &done);
            let request = TransferRequest { displaces: !found.displaced.is_empty(), ..request };
            let attempt = async {
                let mut begun = api.call(BEGIN, id, &request).await?;
                begun.secrets.retain(|it| said.insert((it.secret.clone(), it.version)));
                say_secrets(ui, &begun)?;
                follow(ui, api, id, begun).await
            };
            let transfer = attempt.await.map_err(|error| {
                done.iter()
                    .map(|it| format!("restored before that: {}", names(it)))
                    .fold(error, CliError::because)
            })?;
            done.push(transfer);
        }
        Ok(done)
    }

    /// Asks for a backup together with those of its set that are chosen too.
    fn request(
        &self,
        backup: &StoredBackup,
        chosen: &[StoredBackup],
        existing: &[VolumeId],
        done: &[Transfer],
    ) -> TransferRequest {
        let (with, except): (Vec<_>, Vec<_>) = backup.with.iter().cloned().partition(|name| {
            with_volumes(chosen).any(|(id, other)| id.name == *name && other.at == backup.at)
                && done.iter().all(|transfer| !transfer.volumes.contains(name))
        });
        let is_new = !existing.iter().any(|id| backup.volume.as_ref() == Some(id) || with.contains(&id.name));
        TransferRequest {
            backup: Some(backup.id.clone()),
            together: !with.is_empty(),
            // Nodes before Mill 0.5 refuse the field.
            except: if with.is_empty() { vec![] } else { except },
            node: if is_new { self.node.clone() } else { None },
            ..request(TransferKind::Restore)
        }
    }
}

/// Returns the newest backup that isn't restored yet, because the first restore gives the deleted secrets their values. A set is
/// restored through one of its missing volumes, or the cluster would leave those out. A directory waits for one that contains it,
/// because that restore replaces its files too.
fn next_backup<'a>(
    backups: &'a [StoredBackup],
    existing: &[VolumeId],
    directories: &BTreeMap<VolumeId, PathBuf>,
    done: &[Transfer],
) -> Option<(&'a VolumeId, &'a StoredBackup)> {
    let is_due = |id: &VolumeId| done.iter().all(|transfer| !transfer.volumes.contains(&id.name));
    let due = || with_volumes(backups).filter(|(id, _)| is_due(id));
    let due_directories = || due().filter_map(|(id, backup)| Some((directories.get(id)?, backup.at)));
    let waits = |set_at: Timestamp| {
        due_directories().filter(|(_, at)| *at == set_at).any(|(inner, _)| {
            due_directories().any(|(outer, at)| at != set_at && inner != outer && inner.starts_with(outer))
        })
    };
    due().min_by_key(|(id, backup)| (waits(backup.at), Reverse(backup.at), existing.contains(id)))
}

/// Refuses to restore a part of the project while the rest has to wait for its node.
async fn require_nodes(api: &Api, backups: &[StoredBackup]) -> Result<(), CliError> {
    let nodes = api.nodes().await?;
    for volume in api.volumes().await? {
        let is_down = nodes.iter().any(|node| node.name == volume.node && node.state == NodeState::Down);
        if is_down
            && !volume.deleted
            && !volume.node_removed
            && with_volumes(backups).any(|(id, _)| *id == volume.id())
        {
            return Err(CliError::new(
                Exit::Refused,
                format!("{} is on {}, which is down", volume.id(), volume.node),
            )
            .because("nothing was restored")
            .hint(format!("bring the node back; if it is lost, run `mill remove {}` first", volume.node)));
        }
    }
    Ok(())
}

/// Lists the running services if the backups need several transfers. One that still had its present data would write that into a
/// restored database.
async fn services_to_stop(
    api: &Api,
    project: &ProjectName,
    backups: &[StoredBackup],
) -> Result<RunOptions, CliError> {
    let mut options = RunOptions::default();
    let is_one_set = |first: &StoredBackup| {
        with_volumes(backups).skip(1).all(|(id, it)| it.at == first.at && first.with.contains(&id.name))
    };
    if !backups.first().is_none_or(is_one_set) {
        options.services = api.services().await?;
        options.services.retain(|it| {
            // A start would run a completed service again.
            let runs = it.wanted > 0 && it.state != ServiceState::Done;
            it.workload.project == *project && it.kind == WorkloadKind::Service && runs
        });
    }
    Ok(options)
}

/// Returns the id of a volume's last backup up to a time.
pub(super) async fn backup_at(
    ui: &mut Ui<'_>,
    api: &Api,
    id: &VolumeId,
    at: Timestamp,
) -> Result<String, CliError> {
    let ProjectBackups { backups, left_out, .. } = backups_at(ui, api, &id.project, Some(at)).await?;
    let found = backups.into_iter().chain(left_out).find(|backup| backup.volume.as_ref() == Some(id));
    found.map(|backup| backup.id).ok_or_else(|| {
        CliError::new(Exit::Failed, format!("the store has no backup of `{id}` from before {at}"))
            .hint("`mill volume backups` lists them")
    })
}

async fn backups_at(
    ui: &mut Ui<'_>,
    api: &Api,
    project: &ProjectName,
    at: Option<Timestamp>,
) -> Result<ProjectBackups, CliError> {
    // This waits for a node's first listing of the store.
    let mut backups = stored(ui, api).await?;
    match api.call(OF_PROJECT, project, &BackupQuery { at }).await {
        // Nodes before Mill 0.5 lack the route.
        Err(ClientError::Refused(error)) if error.code == Code::NotFound && at.is_none() => {
            backups.retain(|it| it.latest && it.volume.as_ref().is_some_and(|id| id.project == *project));
            Ok(ProjectBackups { backups, left_out: vec![], displaced: vec![] })
        }
        found => Ok(found?),
    }
}

fn describe(ui: &mut Ui<'_>, found: &ProjectBackups, existing: &[VolumeId]) -> Result<(), CliError> {
    for (id, StoredBackup { id: backup, at, bytes, .. }) in with_volumes(&found.backups) {
        ui.say(&format!("{id}: the backup {} from {at}, {}", short_id(backup), space(bytes.0)))?;
    }
    for (id, backup) in with_volumes(&found.left_out) {
        ui.say(&format!(
            "{id} is left out, because the project had stopped using it; `mill volume restore {id} --from {} --only` restores it",
            short_id(&backup.id)
        ))?;
    }
    let listed = || with_volumes(&found.backups).chain(with_volumes(&found.left_out));
    for id in existing {
        if found.displaced.contains(id) {
            ui.say(&format!("{id} is kept, but its service gets the volume that it had then"))?;
        } else if listed().all(|(other, _)| other != id) {
            ui.say(&format!("warning: {id} has no backup of that time, and keeps its present data"))?;
        }
    }
    Ok(())
}

fn with_volumes(backups: &[StoredBackup]) -> impl Iterator<Item = (&VolumeId, &StoredBackup)> {
    backups.iter().filter_map(|backup| Some((backup.volume.as_ref()?, backup)))
}
