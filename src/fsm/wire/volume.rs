//! Encodes and decodes persistent volumes.

use mill_model::spec::BackupPolicy;
use mill_model::{Bytes, NodeId, VolumeId};
use mill_protos::v1 as pb;

use super::read::{Malformed, text, time};
use super::{Wire, backup, cloud, standby};
use crate::anonymous::VolumeOwner;
use crate::command::Command;
use crate::volume::Volume;

pub(super) fn to_message((id, volume): (&VolumeId, &Volume)) -> pb::Volume {
    pb::Volume {
        id: id.to_string(),
        node: volume.node.0,
        node_name: volume.node_name.to_string(),
        size_bytes: volume.size.unwrap_or_default().0,
        created_at_ms: volume.created_at.0,
        is_deleted: volume.is_deleted,
        is_stamped: volume.is_stamped,
        copied_at_ms: volume.copied_at.map(|at| at.0),
        backups: volume.backups.wire(),
        disk: volume.disk.as_ref().map(Wire::wire),
        directory: volume.directory.clone(),
        standby: volume.standby.as_ref().map(Wire::wire),
        owner: volume.owner.as_ref().map(|owner| pb::VolumeOwner {
            service: owner.service.to_string(),
            slot: owner.slot,
            path: owner.path.clone(),
            used_at_ms: owner.used_at.0,
        }),
    }
}

pub(super) fn read(message: &pb::Volume) -> Result<(VolumeId, Volume), Malformed> {
    let volume = Volume {
        node: NodeId(message.node),
        node_name: text(&message.node_name, "node name")?,
        size: Bytes(message.size_bytes).nonzero(),
        created_at: time(message.created_at_ms),
        is_deleted: message.is_deleted,
        is_stamped: message.is_stamped,
        copied_at: message.copied_at_ms.map(time),
        backups: backup::status(message.backups.clone()),
        disk: message.disk.clone().map(cloud::disk).transpose()?,
        owner: message.owner.as_ref().map(owner).transpose()?,
        directory: message.directory.clone(),
        standby: message.standby.clone().map(standby::read),
    };
    Ok((text(&message.id, "volume")?, volume))
}

fn owner(message: &pb::VolumeOwner) -> Result<VolumeOwner, Malformed> {
    Ok(VolumeOwner {
        service: text(&message.service, "service name")?,
        slot: message.slot,
        path: message.path.clone(),
        used_at: time(message.used_at_ms),
    })
}

pub(super) fn read_adoption(message: &pb::AdoptVolume) -> Result<Command, Malformed> {
    Ok(Command::AdoptVolume { id: text(&message.id, "volume")?, node: NodeId(message.node) })
}

impl Wire for BackupPolicy {
    type Message = pb::BackupPolicy;

    fn wire(&self) -> pb::BackupPolicy {
        let Self { volume, schedule, time_zone, keep, before, pause, all_volumes } = self.clone();
        pb::BackupPolicy { volume: volume.to_string(), schedule, time_zone, keep, before, pause, all_volumes }
    }
}

pub(super) fn read_policy(message: pb::BackupPolicy) -> Result<BackupPolicy, Malformed> {
    let pb::BackupPolicy { volume, schedule, time_zone, keep, before, pause, all_volumes } = message;
    Ok(BackupPolicy {
        volume: text(&volume, "volume")?,
        schedule,
        time_zone,
        keep,
        before,
        pause,
        all_volumes,
    })
}
