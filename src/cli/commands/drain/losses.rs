//! Names the volumes and images that the cluster loses with some nodes, and asks.

use mill_api::Api;
use mill_api::backups::{LIST, StoredBackup};
use mill_api::images::Image;
use mill_api::volumes::Volume;
use mill_model::{NodeName, Timestamp};

use super::{images, joined, last_copies};
use crate::error::CliError;
use crate::ui::{Ui, age};

/// The data that only some nodes have.
pub(super) struct Losses<'a> {
    nodes: &'a [NodeName],
    volumes: Vec<Volume>,
    /// Volumes that are out of reach, and that only these nodes could recover.
    last_copies: Vec<Volume>,
    images: images::ClusterImages,
    /// Listed only if a volume has no backup on record.
    stored: Vec<StoredBackup>,
}

impl<'a> Losses<'a> {
    pub(super) async fn find(api: &Api, nodes: &'a [NodeName]) -> Result<Self, CliError> {
        let all = api.nodes().await?;
        let mut volumes = api.volumes().await?;
        let last_copies =
            volumes.iter().filter(|it| last_copies::is_only_on(it, &all, nodes)).cloned().collect();
        volumes
            .retain(|it| nodes.contains(&it.node) && !it.node_removed && !it.deleted && it.cloud.is_none());
        let mut images = images::list(api).await?;
        images.retain_only_on(nodes);

        // A volume that a restore has created has no backup on record, but the store has one. A store that fails must not prevent the removal.
        let mut stored = vec![];
        if volumes.iter().any(|volume| last_backup(volume).is_none()) {
            stored = api.call(LIST, &(), &()).await.unwrap_or_default();
        }
        Ok(Self { nodes, volumes, last_copies, images, stored })
    }

    /// Returns an image that a drain could still save.
    pub(super) fn reachable_image(&self) -> Option<&Image> {
        self.images.pushed.iter().find(|image| !image.nodes.is_empty())
    }

    pub(super) fn confirm(&self, ui: &mut Ui<'_>, yes: bool) -> Result<(), CliError> {
        if self.volumes.is_empty()
            && self.last_copies.is_empty()
            && self.images.pushed.is_empty()
            && self.images.pulled.is_empty()
        {
            return Ok(());
        }

        for node in self.nodes.iter().filter(|node| self.volumes.iter().any(|it| it.node == **node)) {
            ui.say(&format!("warning: {node} has the only copy of these volumes:"))?;
            for volume in self.volumes.iter().filter(|it| it.node == *node) {
                let fallback = self.fallback(volume, ui.talk_terminal.now);
                ui.say(&format!("  {} ({fallback})", volume.id()))?;
            }
        }
        if !self.volumes.is_empty() {
            ui.say(
                "Their data stays on the disk. After the removal, their services can't start until the machine joins again \
                 or you restore or reset the volumes. One of several replicas starts with new anonymous volumes instead.",
            )?;
        }

        if !self.last_copies.is_empty() {
            ui.say("warning: the removal gives up the last copy of these volumes:")?;
        }
        self.last_copies.iter().try_for_each(|volume| ui.say(&last_copies::describe(volume)))?;

        if !self.images.pushed.is_empty() {
            ui.say("warning: no other node has these images, so you must build or push them again:")?;
        }
        for Image { image, tags, .. } in &self.images.pushed {
            let name =
                tags.first().map_or_else(|| image.to_string(), |tag| format!("{}:{tag}", image.repository));
            ui.say(&format!("  {name}"))?;
        }
        if !self.images.pulled.is_empty() {
            ui.say(
                "warning: no other node has a copy of these images, so the next start needs their registry:",
            )?;
        }
        self.images.pulled.iter().try_for_each(|copy| ui.say(&format!("  {}", copy.image)))?;
        ui.confirm(&format!("Remove {} from the cluster?", joined(self.nodes)), yes)
    }

    /// Describes the way back to a volume's data. A copy on a node that is removed too is none.
    fn fallback(&self, volume: &Volume, now: Timestamp) -> String {
        let id = volume.id();
        let stays = |node: &&NodeName| !self.nodes.contains(node);
        let mirror = volume.mirror.as_ref();
        if let Some(former) = mirror.and_then(|it| it.replaces.as_ref()).filter(stays) {
            return format!("`mill volume failover {id}` uses its older copy on {former}");
        }
        if let Some(other) = mirror.and_then(|it| it.node.as_ref()).filter(stays) {
            return format!("its mirror on {other} hasn't taken over; `mill status` says whether it can");
        }
        let synced = volume.standby.as_ref().filter(|standby| standby.synced_at.is_some());
        if synced.and_then(|it| it.node.as_ref()).filter(stays).is_some() {
            return format!("`mill volume failover {id}` uses its older standby copy");
        }

        let of_name = self.stored.iter().find(|backup| backup.latest && backup.volume.as_ref() == Some(&id));
        match (last_backup(volume), of_name) {
            (Some(at), _) => format!("last backup: {}", age(at, now)),
            // The volume may have been restored from that backup, or created empty.
            (None, Some(backup)) => {
                format!(
                    "no backup of its own; an earlier volume of that name was saved {}",
                    age(backup.at, now)
                )
            }
            (None, None) => "no backup found".to_owned(),
        }
    }
}

fn last_backup(volume: &Volume) -> Option<Timestamp> {
    volume.backup.as_ref()?.last_at
}

#[cfg(test)]
mod tests {
    use mill_api::backups::BackupStatus;
    use mill_api::standbys::StandbyStatus;
    use mill_model::Bytes;

    use super::*;
    use crate::tests::fixtures::{self, Screen};

    #[test]
    fn removal_names_the_last_backups_and_asks() {
        let volume = |name: &str, backup| Volume {
            name: name.parse().unwrap(),
            backup,
            ..fixtures::volumes().remove(2)
        };
        let saved = BackupStatus { last_at: Some(fixtures::ago(7200)), ..BackupStatus::default() };
        let lost = [volume("queue", Some(saved)), volume("restored", None), volume("cache", None)];
        let stored = vec![StoredBackup {
            id: "1f".repeat(32),
            volume: Some(lost[1].id()),
            series: String::new(),
            at: fixtures::ago(180),
            bytes: Bytes(0),
            latest: true,
            with: vec![],
        }];
        let nodes = [lost[0].node.clone()];
        let losses = Losses {
            nodes: &nodes,
            volumes: lost.into(),
            last_copies: vec![],
            images: images::ClusterImages::default(),
            stored,
        };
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
            let result = losses.confirm(&mut ui, yes);
            assert_eq!(result.is_ok(), proceeds, "{answer:?}");
            assert!(screen.talk().contains(listed), "{}", screen.talk());
        }
    }

    #[test]
    fn standby_copy_is_offered_only_if_its_node_stays() {
        let other: NodeName = "other".parse().unwrap();
        let standby = StandbyStatus {
            node: Some(other.clone()),
            every_ms: 60_000,
            synced_at: Some(fixtures::ago(30)),
            failure: None,
            problem: None,
        };
        let volume = Volume { standby: Some(standby), backup: None, ..fixtures::volumes().remove(2) };
        let fallback = |nodes: &[NodeName]| {
            Losses {
                nodes,
                volumes: vec![],
                last_copies: vec![],
                images: images::ClusterImages::default(),
                stored: vec![],
            }
            .fallback(&volume, fixtures::ago(0))
        };
        let both = [volume.node.clone(), other];
        assert!(fallback(&both[..1]).ends_with("uses its older standby copy"));
        assert_eq!(fallback(&both), "no backup found");
    }
}
