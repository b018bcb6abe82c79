//! Explains how replaced and deleted data is brought back.

use mill_api::Api;
use mill_api::allocs::WorkloadKind;
use mill_api::services::{Service, ServiceState};
use mill_api::transfers::{REPLACED, Transfer, TransferKind};
use mill_api::volumes::Volume;
use mill_model::limits::DISK_RECLAIM_PERCENT;
use mill_model::{ProjectName, Timestamp, VolumeId};

use crate::error::CliError;
use crate::ui::Ui;

/// The volumes that a command has deleted, by what happens to their data.
#[derive(Debug, Default)]
pub(crate) struct DeletedData {
    /// Their nodes keep the data for a day.
    pub(crate) recoverable: Vec<VolumeId>,
    /// Cloud volumes, which the provider destroys at once.
    pub(crate) destroyed: Vec<VolumeId>,
}

impl DeletedData {
    /// Adds the cluster's answer to a deletion or a reset.
    pub(crate) fn add(&mut self, deleted: &Volume) {
        if deleted.recoverable {
            self.recoverable.push(deleted.id());
        } else if deleted.cloud.is_some() {
            self.destroyed.push(deleted.id());
        }
    }

    /// Says which data can be brought back, and how.
    pub(crate) fn explain(&self, ui: &mut Ui<'_>) -> Result<(), CliError> {
        self.notes().iter().try_for_each(|note| ui.say(note))
    }

    fn notes(&self) -> Vec<String> {
        let mut notes = vec![];
        for id in &self.destroyed {
            notes.push(format!(
                "the provider will delete {id}, and no revert brings it back. If it has a backup, \
                 deploy it again first, and then run `mill volume restore {id}`"
            ));
        }

        let Some(first) = self.recoverable.first() else { return notes };
        let data = if self.destroyed.is_empty() { "the data" } else { "the data on the nodes' own disks" };
        let (revert, delete) = match self.recoverable[..] {
            [_] => (format!("`mill volume revert {first}` brings it back"), "it"),
            _ => (format!("`mill volume revert --all -p {}` brings it back", first.project), "one volume"),
        };
        notes.push(format!(
            "{data} is kept for a day, unless its disk is {DISK_RECLAIM_PERCENT}% full or the space is needed: {revert}, \
             and `mill volume replaced {first} --delete` removes {delete} now"
        ));
        notes
    }
}

impl From<&Volume> for DeletedData {
    fn from(deleted: &Volume) -> Self {
        let mut data = Self::default();
        data.add(deleted);
        data
    }
}

/// Says how to undo a completed transfer, if its node has kept the previous data. Nodes of earlier versions keep none.
pub(crate) async fn explain_undo(
    ui: &mut Ui<'_>,
    api: &Api,
    id: &VolumeId,
    done: &Transfer,
) -> Result<(), CliError> {
    if !is_resize(done) && !matches!(done.kind, TransferKind::Import | TransferKind::Restore) {
        return Ok(());
    }
    let all = api.call(REPLACED, id, &()).await.unwrap_or_default();
    let Some(data) = all.last().filter(|data| !data.standby && data.replaced_at >= done.begun_at) else {
        return Ok(());
    };
    ui.say(&format!(
        "the previous data is kept for a day: `mill volume revert {id} --to {}` brings it back",
        data.id
    ))
}

/// Names the tasks and completed services whose work a backup of this time lacks, such as a migration. Mill doesn't repeat them, because the restore may
/// be meant to undo one.
pub(crate) async fn warn_of_later_tasks(
    ui: &mut Ui<'_>,
    api: &Api,
    project: &ProjectName,
    saved_at: Timestamp,
) -> Result<(), CliError> {
    let is_later = |it: &&Service| {
        it.workload.project == *project
            && it.state == ServiceState::Done
            && it.schedule.is_none()
            && it.deployed_at > saved_at
    };
    for Service { workload, kind, deployed_at, .. } in api.services().await?.iter().filter(is_later) {
        let command = if *kind == WorkloadKind::Task { "run" } else { "restart" };
        ui.say(&format!(
            "warning: the backup lacks the work of {workload} from {deployed_at}. After the restore, \
             `mill {command} {workload}` repeats it, and `mill rollback` returns to an earlier version"
        ))?;
    }
    Ok(())
}

/// Warns if the latest backup of a volume has data that a revert has undone. A lost cluster would return with that.
pub(crate) async fn warn_of_undone_backup(
    ui: &mut Ui<'_>,
    api: &Api,
    id: &VolumeId,
    reverted_to: Timestamp,
) -> Result<(), CliError> {
    // The revert has succeeded, whatever this finds.
    let volumes = api.volumes().await.unwrap_or_default();
    let last_at = volumes.iter().find(|it| it.id() == *id).and_then(|it| it.backup.as_ref()?.last_at);
    if last_at.is_none_or(|at| at <= reverted_to) {
        return Ok(());
    }
    ui.say(&format!("warning: the latest backup of {id} has the data that was just replaced. Run `mill volume backup {id}`"))
}

/// Warns if a restore or an import has filled an anonymous volume that no replica has. Several replicas get new volumes when their
/// node fails, and keep those.
pub(super) async fn warn_if_unused(ui: &mut Ui<'_>, api: &Api, done: &Transfer) -> Result<(), CliError> {
    if !matches!(done.kind, TransferKind::Import | TransferKind::Restore) || done.failover {
        return Ok(());
    }
    let mut volumes = api.volumes().await.unwrap_or_default();
    volumes.retain(|volume| volume.project == done.project && !volume.deleted);
    let filled = volumes.iter().filter(|volume| done.volumes.contains(&volume.name));
    filled.filter_map(|volume| unused_warning(volume, &volumes)).try_for_each(|warning| ui.say(&warning))
}

/// Anonymous volumes of one service and path differ only in the number at the end of their names.
fn unused_warning(filled: &Volume, all: &[Volume]) -> Option<String> {
    fn stem(volume: &Volume) -> Option<&str> {
        Some(volume.name.as_str().strip_prefix("anon-")?.rsplit_once('-')?.0)
    }
    let own = stem(filled).filter(|_| filled.used_by.is_none())?;
    let other = all.iter().find(|it| it.used_by.is_some() && stem(it) == Some(own))?;
    let service = format!("{}/{}", other.project, other.used_by.as_ref()?);
    Some(format!(
        "warning: no replica uses {}, because {service} has other volumes. A further replica gets an unused one. \
         To replace a volume that is in use: `mill down`, `mill volume delete {}`, `mill up`",
        filled.id(),
        other.id()
    ))
}

/// Returns true for a move within a node, which only changes a volume's size.
pub(super) fn is_resize(transfer: &Transfer) -> bool {
    transfer.from.as_ref() == Some(&transfer.to)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures;

    #[test]
    fn destroyed_cloud_volume_is_not_reported_as_kept() {
        let [files, data] = ["shop/files", "shop/data"].map(|id| id.parse::<VolumeId>().unwrap());
        let local = DeletedData { recoverable: vec![files], destroyed: vec![] };
        assert!(matches!(&local.notes()[..], [kept] if kept.starts_with("the data is kept for a day")));

        let notes = DeletedData { destroyed: vec![data], ..local }.notes();
        assert_eq!(notes.len(), 2);
        assert!(notes[0].starts_with("the provider will delete shop/data, and no revert brings it back"));
        assert!(notes[1].starts_with("the data on the nodes' own disks is kept for a day"));
    }

    #[test]
    fn restored_volume_is_reported_if_the_replicas_have_others() {
        let volume = |name: &str, user: Option<&str>| Volume {
            name: name.parse().unwrap(),
            used_by: user.map(|it| it.parse().unwrap()),
            ..fixtures::volumes().remove(2)
        };
        let all = [
            volume("anon-db-data-1", None),
            volume("anon-db-data-3", Some("db")),
            volume("anon-web-tmp-1", None),
            volume("db-data-2", None),
        ];
        let warnings = all.each_ref().map(|it| unused_warning(it, &all));
        assert_eq!(warnings.each_ref().map(Option::is_some), [true, false, false, false]);
        assert!(
            warnings[0].as_ref().unwrap().ends_with("`mill volume delete shop/anon-db-data-3`, `mill up`")
        );
    }
}
