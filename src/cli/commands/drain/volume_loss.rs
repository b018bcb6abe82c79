//! Names the volumes that the cluster loses with a node, and asks.

use mill_api::Api;
use mill_api::backups::{LIST, StoredBackup};
use mill_api::volumes::Volume;
use mill_model::{NodeName, Timestamp};

use crate::error::CliError;
use crate::ui::{Ui, age};

pub(super) async fn confirm(ui: &mut Ui<'_>, api: &Api, node: &NodeName, yes: bool) -> Result<(), CliError> {
    let mut lost = api.volumes().await?;
    lost.retain(|it| it.node == *node && !it.node_removed && !it.deleted && it.cloud.is_none());
    if lost.is_empty() {
        return Ok(());
    }

    // A volume that a restore has created has no backup on record, but the store has one. A store that fails must not prevent the removal.
    let mut stored = vec![];
    if lost.iter().any(|volume| last_backup(volume).is_none()) {
        stored = api.call(LIST, &(), &()).await.unwrap_or_default();
    }
    ask(ui, &lost, &stored, node, yes)
}

fn ask(
    ui: &mut Ui<'_>,
    lost: &[Volume],
    stored: &[StoredBackup],
    node: &NodeName,
    yes: bool,
) -> Result<(), CliError> {
    ui.say(&format!("warning: {node} has the only copy of these volumes:"))?;
    for volume in lost {
        let id = volume.id();
        let has_standby = volume.standby.as_ref().is_some_and(|standby| standby.synced_at.is_some());
        let now = ui.talk_terminal.now;
        let of_name = stored.iter().find(|backup| backup.latest && backup.volume.as_ref() == Some(&id));
        let fallback = match (last_backup(volume), of_name) {
            _ if let Some(former) = volume.mirror.as_ref().and_then(|mirror| mirror.replaces.as_ref()) => {
                format!("`mill volume failover {id}` uses its older copy on {former}")
            }
            _ if let Some(other) = volume.mirror.as_ref().and_then(|mirror| mirror.node.as_ref()) => {
                format!("its mirror on {other} hasn't taken over; `mill status` says whether it can")
            }
            _ if has_standby => format!("`mill volume failover {id}` uses its older standby copy"),
            (Some(at), _) => format!("last backup: {}", age(at, now)),
            // The volume may have been restored from that backup, or created empty.
            (None, Some(backup)) => format!(
                "no backup of its own; an earlier volume of that name was saved {}",
                age(backup.at, now)
            ),
            (None, None) => "no backup found".to_owned(),
        };
        ui.say(&format!("  {id} ({fallback})"))?;
    }
    ui.say(
        "Their data stays on its disk. After the removal, their services can't start until the machine joins again \
         or you restore or reset the volumes.",
    )?;
    ui.confirm(&format!("Remove {node} from the cluster?"), yes)
}

fn last_backup(volume: &Volume) -> Option<Timestamp> {
    volume.backup.as_ref()?.last_at
}

#[cfg(test)]
mod tests {
    use mill_api::backups::BackupStatus;
    use mill_model::Bytes;

    use super::*;
    use crate::fixtures::{self, Screen};

    #[test]
    fn removal_names_the_last_backups_and_asks() {
        let volume = |name: &str, backup| Volume {
            name: name.parse().unwrap(),
            backup,
            ..fixtures::volumes().remove(2)
        };
        let saved = BackupStatus { last_at: Some(fixtures::ago(7200)), ..BackupStatus::default() };
        let lost = [volume("queue", Some(saved)), volume("restored", None), volume("cache", None)];
        let stored = [StoredBackup {
            id: "1f".repeat(32),
            volume: Some(lost[1].id()),
            series: String::new(),
            at: fixtures::ago(180),
            bytes: Bytes(0),
            latest: true,
            with: vec![],
        }];
        let listed = "shop/queue (last backup: 2h ago)\n  \
            shop/restored (no backup of its own; an earlier volume of that name was saved 3m ago)\n  \
            shop/cache (no backup found)\n";

        for (answer, yes, proceeds) in [
            (None, false, false),
            (Some("\n"), false, false),
            (Some("y\n"), false, true),
            (Some("\n"), true, true),
        ] {
            let mut screen = Screen::default();
            let mut keys = answer.map(str::as_bytes);
            let mut ui = Ui { asks: keys.as_mut().map(|keys| keys as _), ..screen.ui() };
            let result = ask(&mut ui, &lost, &stored, &lost[0].node, yes);
            assert_eq!(result.is_ok(), proceeds, "{answer:?}");
            assert!(screen.talk().contains(listed), "{}", screen.talk());
        }
    }
}
