//! Prints the table of volumes, with their backups and second copies.

use mill_api::backups::{BackupPhase, RunningBackup};
use mill_api::mirrors::MirrorStatus;
use mill_api::standbys::StandbyStatus;
use mill_api::volumes::Volume;
use mill_model::limits::VOLUME_NEARLY_FULL_PERCENT;
use mill_model::text::space;

use crate::ui::{Align, Colour, Table, Terminal, age};

pub(crate) fn list(all: &[Volume], terminal: &Terminal) -> String {
    let left = |head| (head, Align::Left);
    let has_standbys = all.iter().any(|volume| volume.standby.is_some());
    let has_mirrors = all.iter().any(|volume| volume.mirror.is_some());
    let heads = [
        left("VOLUME"),
        left("NODE"),
        ("SIZE", Align::Right),
        ("FULL", Align::Right),
        left("USED BY"),
        left("CREATED"),
        ("DATA", Align::Right),
        left("BACKUP"),
    ];
    let copies = [has_standbys.then(|| left("STANDBY")), has_mirrors.then(|| left("MIRROR"))];
    let mut table = Table::new(heads.into_iter().chain(copies.into_iter().flatten()));
    for volume in all {
        let node = match &volume.moving_to {
            // The provider still has the data, so it must not look lost.
            _ if volume.node_removed && volume.cloud.is_some() => {
                format!("{} (removed; data in the cloud)", volume.node)
            }
            _ if volume.node_removed => format!("{} (removed)", volume.node),
            Some(next) => format!("{} (moves to {next})", volume.node),
            None if volume.cloud.is_some() => format!("{} (cloud)", volume.node),
            None => volume
                .directory
                .as_ref()
                .map_or_else(|| volume.node.to_string(), |path| format!("{}:{path}", volume.node)),
        };
        let user = match &volume.used_by {
            _ if volume.deleted => "being deleted".to_owned(),
            Some(user) => {
                volume.shared_with.iter().fold(user.to_string(), |all, next| format!("{all},{next}"))
            }
            None => "-".to_owned(),
        };
        let row = table.row().cell(format!("{}/{}", volume.project, volume.name)).cell(node);
        row.cell(volume.size.nonzero().map_or_else(|| "-".to_owned(), |size| size.to_string()));
        match volume.percent() {
            _ if volume.damaged => row.painted(Colour::Red, "damaged"),
            None => row.cell("-"),
            Some(percent) if percent >= VOLUME_NEARLY_FULL_PERCENT => {
                row.painted(Colour::Red, format!("{percent}%"))
            }
            Some(percent) => row.cell(format!("{percent}%")),
        };
        row.cell(user).cell(age(volume.created_at, terminal.now));
        if volume.missing {
            row.painted(Colour::Red, "missing");
        } else {
            row.cell(volume.used.map_or_else(|| "-".to_owned(), |used| space(used.0)));
        }
        let backup = volume.backup.clone().unwrap_or_default();
        match (backup.running, backup.last_at) {
            (Some(running), _) => row.cell(backup_progress(running)),
            _ if backup.failure.is_some() && !backup.cancelled => row.painted(Colour::Red, "failed"),
            (None, Some(at)) => row.cell(age(at, terminal.now)),
            (None, None) => row.cell("-"),
        };
        if has_standbys {
            standby_cell(row, volume.standby.as_ref(), terminal);
        }
        if has_mirrors {
            mirror_cell(row, volume.mirror.as_ref());
        }
    }
    table.render(terminal)
}

fn standby_cell(row: &mut Table, standby: Option<&StandbyStatus>, terminal: &Terminal) {
    let text = match standby.map(|it| (&it.node, it.synced_at)) {
        Some((Some(node), Some(at))) => format!("{node}, {}", age(at, terminal.now)),
        Some((Some(node), None)) => format!("{node}, not synced yet"),
        Some((None, _)) => "no node".to_owned(),
        None => "-".to_owned(),
    };
    if standby.is_some_and(|it| it.problem.is_some()) {
        row.painted(Colour::Red, text);
    } else {
        row.cell(text);
    }
}

fn mirror_cell(row: &mut Table, mirror: Option<&MirrorStatus>) {
    let Some(mirror) = mirror else {
        row.cell("-");
        return;
    };
    let text = match (&mirror.node, &mirror.problem, mirror.copied_percent) {
        (Some(node), ..) if mirror.in_sync => match mirror.round_trip_ms {
            Some(millis) => format!("{node}, in sync, {millis} ms away"),
            None => format!("{node}, in sync"),
        },
        (Some(node), Some(_), _) => format!("{node}, not in sync"),
        (Some(node), None, Some(percent)) => format!("{node}, {percent}% copied"),
        (Some(node), None, None) => format!("{node}, connecting"),
        (None, Some(problem), _) => format!("none: {problem}"),
        (None, None, _) => "being prepared".to_owned(),
    };
    if mirror.problem.is_some() {
        row.painted(Colour::Red, text);
    } else {
        row.cell(text);
    }
}

pub(crate) fn backup_progress(running: RunningBackup) -> String {
    match running.phase {
        BackupPhase::Connecting => "connecting".to_owned(),
        BackupPhase::Command => "running `before`".to_owned(),
        BackupPhase::Queued => "queued".to_owned(),
        BackupPhase::Copying => "copying".to_owned(),
        BackupPhase::Uploading => format!("uploading ({})", space(running.bytes.0)),
        BackupPhase::Finishing => "saved; now saving the cluster's state and images".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{fixtures, golden};

    #[test]
    fn volumes_are_listed_with_their_nodes() {
        golden::check("volumes", &list(&fixtures::volumes(), &fixtures::terminal()));
    }
}
