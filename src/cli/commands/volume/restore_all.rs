//! Implements `mill volume restore --all`, and chooses the backups of `--at`.

use std::collections::BTreeSet;

use mill_api::backups::{BackupQuery, OF_PROJECT, ProjectBackups, StoredBackup};
use mill_api::transfers::{BEGIN, Transfer, TransferKind, TransferRequest};
use mill_api::{Api, ClientError, Code};
use mill_model::text::{short_id, space};
use mill_model::{NodeName, ProjectName, Timestamp, VolumeId};

use super::whole_project::{answer, existing_volumes};
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;
use crate::volumes::backups::stored;
use crate::volumes::transfer::{follow, names, request, say_secrets};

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
        if with_volumes(&found.backups).any(|(id, _)| existing.contains(id)) {
            ui.confirm("Replace all files in these volumes by their backups?", self.yes)?;
        }

        // A set is restored through one of its missing volumes, or the cluster would leave those out.
        let (present, missing): (Vec<_>, Vec<_>) =
            with_volumes(&found.backups).partition(|(id, _)| existing.contains(id));
        let mut said = BTreeSet::new();
        let mut done: Vec<Transfer> = vec![];
        for (id, backup) in missing.into_iter().chain(present) {
            if done.iter().any(|transfer| transfer.volumes.contains(&id.name)) {
                continue;
            }
            let request = self.request(backup, &found.backups, &existing, &done);
            let attempt = async {
                let mut begun = api.call(BEGIN, id, &request).await?;
                begun.secrets.retain(|it| said.insert(it.secret.clone()));
                say_secrets(ui, &begun.secrets)?;
                follow(ui, api, id, begun).await
            };
            let transfer = attempt.await.map_err(|error| {
                done.iter()
                    .map(|it| format!("restored before that: {}", names(it)))
                    .fold(error, CliError::because)
            })?;
            done.push(transfer);
        }
        answer(ui, &done, "restored")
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

/// Returns the id of a volume's last backup up to a time.
pub(super) async fn backup_at(
    ui: &mut Ui<'_>,
    api: &Api,
    id: &VolumeId,
    at: Timestamp,
) -> Result<String, CliError> {
    let ProjectBackups { backups, left_out } = backups_at(ui, api, &id.project, Some(at)).await?;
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
            Ok(ProjectBackups { backups, left_out: vec![] })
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
    for id in existing.iter().filter(|id| listed().all(|(other, _)| other != *id)) {
        ui.say(&format!("warning: {id} has no backup, and keeps its present data"))?;
    }
    Ok(())
}

fn with_volumes(backups: &[StoredBackup]) -> impl Iterator<Item = (&VolumeId, &StoredBackup)> {
    backups.iter().filter_map(|backup| Some((backup.volume.as_ref()?, backup)))
}
