//! Encodes and decodes persistent volumes.

use mill_model::spec::BackupPolicy;
use mill_model::volume::Fingerprint;
use mill_model::{Bytes, DeployId, NodeId, VolumeId};
use mill_protos::v1 as pb;

use super::read::{Malformed, text, time};
use super::{Wire, backup, cloud, standby};
use crate::anonymous::VolumeOwner;
use crate::command::Command;
use crate::deletion::Deletion;
use crate::presence::{Presence, PresenceReport};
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
        awaits_mirror: volume.awaits_mirror,
        written_until_ms: volume.written_until.map(|at| at.0),
        copied_at_ms: volume.copied_at.map(|at| at.0),
        backups: volume.backups.wire(),
        disk: volume.disk.as_ref().map(Wire::wire),
        directory: volume.directory.clone(),
        standby: volume.standby.as_ref().map(Wire::wire),
        clean_task: volume.clean_task.as_ref().map(ToString::to_string),
        copied_from: volume.copied_from.as_ref().map(ToString::to_string),
        data_created_at_ms: volume.data_created_at.map(|at| at.0),
        presence: match volume.presence {
            Presence::Unrecorded => pb::Presence::Unrecorded,
            Presence::New => pb::Presence::New,
            Presence::Present => pb::Presence::Present,
            Presence::Missing => pb::Presence::Missing,
            Presence::Outdated => pb::Presence::Outdated,
        }
        .into(),
        fingerprint: volume.fingerprint.map(|it| it.0),
        owner: volume.owner.as_ref().map(owner_to_message),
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
        awaits_mirror: message.awaits_mirror,
        written_until: message.written_until_ms.map(time),
        copied_at: message.copied_at_ms.map(time),
        backups: backup::status(message.backups.clone()),
        disk: message.disk.clone().map(cloud::disk).transpose()?,
        owner: message.owner.as_ref().map(owner).transpose()?,
        directory: message.directory.clone(),
        standby: message.standby.clone().map(standby::read),
        clean_task: message.clean_task.as_ref().map(|name| text(name, "task name")).transpose()?,
        copied_from: message.copied_from.as_ref().map(|name| text(name, "project name")).transpose()?,
        data_created_at: message.data_created_at_ms.map(time),
        presence: match pb::Presence::try_from(message.presence).map_err(|_| "presence of a volume")? {
            pb::Presence::Unrecorded => Presence::Unrecorded,
            pb::Presence::New => Presence::New,
            pb::Presence::Present => Presence::Present,
            pb::Presence::Missing => Presence::Missing,
            pb::Presence::Outdated => Presence::Outdated,
        },
        fingerprint: message.fingerprint.map(Fingerprint),
    };
    Ok((text(&message.id, "volume")?, volume))
}

pub(super) fn deletion_to_message((id, deletion): (&VolumeId, &Deletion)) -> pb::VolumeDeletion {
    pb::VolumeDeletion {
        volume: id.to_string(),
        node: deletion.node.0,
        at_ms: deletion.at.0,
        next_deploy: deletion.next_deploy.map(|id| id.0),
        owner: deletion.owner.as_ref().map(owner_to_message),
    }
}

pub(super) fn read_deletion(message: &pb::VolumeDeletion) -> Result<(VolumeId, Deletion), Malformed> {
    let deletion = Deletion {
        node: NodeId(message.node),
        at: time(message.at_ms),
        next_deploy: message.next_deploy.map(DeployId),
        owner: message.owner.as_ref().map(owner).transpose()?,
    };
    Ok((text(&message.volume, "volume")?, deletion))
}

fn owner_to_message(owner: &VolumeOwner) -> pb::VolumeOwner {
    pb::VolumeOwner {
        service: owner.service.to_string(),
        slot: owner.slot,
        path: owner.path.clone(),
        used_at_ms: owner.used_at.0,
    }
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

impl Wire for PresenceReport {
    type Message = pb::PresenceReport;

    fn wire(&self) -> pb::PresenceReport {
        pb::PresenceReport {
            volume: self.volume.to_string(),
            node: self.node.0,
            stamp_ms: self.stamp.map(|stamp| stamp.0),
            is_missing: self.presence != Presence::Present,
            is_outdated: self.presence == Presence::Outdated,
            fingerprint: self.fingerprint.map(|it| it.0),
        }
    }
}

pub(super) fn read_presence(message: &pb::PresenceReport) -> Result<PresenceReport, Malformed> {
    Ok(PresenceReport {
        volume: text(&message.volume, "volume")?,
        node: NodeId(message.node),
        stamp: message.stamp_ms.map(time),
        presence: match (message.is_outdated, message.is_missing) {
            (true, _) => Presence::Outdated,
            (false, true) => Presence::Missing,
            (false, false) => Presence::Present,
        },
        fingerprint: message.fingerprint.map(Fingerprint),
    })
}

impl Wire for BackupPolicy {
    type Message = pb::BackupPolicy;

    fn wire(&self) -> pb::BackupPolicy {
        let Self { volume, schedule, time_zone, keep, tiers, before, pause, all_volumes } = self.clone();
        let tiers = tiers.wire();
        pb::BackupPolicy {
            volume: volume.to_string(),
            schedule,
            time_zone,
            keep,
            tiers,
            before,
            pause,
            all_volumes,
        }
    }
}

pub(super) fn read_policy(message: pb::BackupPolicy) -> Result<BackupPolicy, Malformed> {
    let pb::BackupPolicy { volume, schedule, time_zone, keep, tiers, before, pause, all_volumes } = message;
    Ok(BackupPolicy {
        volume: text(&volume, "volume")?,
        schedule,
        time_zone,
        keep,
        tiers: backup::read_tiers(tiers),
        before,
        pause,
        all_volumes,
    })
}
