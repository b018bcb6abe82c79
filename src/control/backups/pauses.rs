//! Finds the backups that pause containers for long, and says what shortens the pause.

use std::time::Duration;

use mill_fsm::Cluster;
use mill_fsm::backup::{BackupPause, SavedBackup};
use mill_fsm::volume::Volume;
use mill_fsm::volume_kind::Backing;
use mill_model::VolumeId;

/// A longer pause is reported. Clients of a database notice it as slow requests or as timeouts.
const LONG_PAUSE: Duration = Duration::from_secs(1);

const DUMP: &str = "back up a dump, with `before` and `pause` set to false";

/// Describes a long pause of the last backup that this volume has caused, with its remedy.
pub fn long_pause(cluster: &Cluster, id: &VolumeId) -> Option<String> {
    let volume = cluster.volumes.get(id).filter(|volume| !volume.is_deleted)?;
    let (backup, pause) = last_pause(volume)?;
    let duration = Duration::from_millis(pause.milliseconds);
    // New data, such as a copy with a size, may pause for another time.
    let has_new_data = volume.copied_at.is_some_and(|at| at > backup.begun_at);
    if duration <= LONG_PAUSE || has_new_data {
        return None;
    }

    if !pause.copied_files && has_copied_companion(cluster, id, backup) {
        return None;
    }
    let remedy = pause_remedy(cluster, pause.copied_files.then_some(id));
    Some(format!(
        "the last backup of {id} paused its containers for {:.1} s; {remedy}",
        duration.as_secs_f64()
    ))
}

/// Says how to shorten a pause. `copied` is a volume whose files were copied in it, or `None` if only snapshots were taken.
pub fn pause_remedy(cluster: &Cluster, copied: Option<&VolumeId>) -> String {
    let Some(id) = copied else {
        return "the disk was slow to take the pending writes, so schedule the backup for a quieter time"
            .to_owned();
    };
    let Some(volume) = cluster.volumes.get(id) else { return DUMP.to_owned() };
    match volume.backing() {
        Backing::HostPath => {
            format!("keep the files in a volume with a size, which is saved from a snapshot, or {DUMP}")
        }
        Backing::Directory => format!(
            "a volume with a size is saved from a snapshot instead: `mill volume move {id} {} --size SIZE`",
            volume.node_name
        ),
        Backing::Image => format!(
            "{} couldn't take a snapshot: install the kernel module dm-snapshot if it is missing, free some disk space, and restart the volume's services",
            volume.node_name
        ),
        Backing::Cloud => DUMP.to_owned(),
    }
}

fn last_pause(volume: &Volume) -> Option<(&SavedBackup, BackupPause)> {
    let backup = volume.backups.last.as_ref()?;
    Some((backup, backup.pause?))
}

/// Returns true if the files of another volume were copied in the same pause, which then explains its length.
fn has_copied_companion(cluster: &Cluster, id: &VolumeId, backup: &SavedBackup) -> bool {
    let of_project = cluster.volumes.iter().filter(|(other, _)| other.project == id.project);
    of_project
        .filter_map(|(_, volume)| last_pause(volume))
        .any(|(other, pause)| other.begun_at == backup.begun_at && pause.copied_files)
}
