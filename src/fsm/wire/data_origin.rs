//! Encodes and decodes the origins of data.

use mill_protos::v1 as pb;

use super::Wire;
use super::read::{Malformed, required, text, time};
use crate::anonymous::VolumeOwner;
use crate::data_origin::{DataOrigin, FormerData};

impl Wire for DataOrigin {
    type Message = pb::DataOrigin;

    fn wire(&self) -> pb::DataOrigin {
        pb::DataOrigin {
            created_at_ms: self.created_at.map(|at| at.0),
            copied_from: self.copied_from.as_ref().map(ToString::to_string),
            clean_task: self.clean_task.as_ref().map(ToString::to_string),
            replica: self.owner.as_ref().map(|it| pb::ReplicaUse {
                service: it.service.to_string(),
                slot: it.slot,
                path: it.path.clone(),
                used_at_ms: it.used_at.0,
            }),
        }
    }
}

pub(super) fn read(message: pb::DataOrigin) -> Result<DataOrigin, Malformed> {
    let replica = |pb::ReplicaUse { service, slot, path, used_at_ms }| {
        Ok::<_, Malformed>(VolumeOwner {
            service: text(&service, "service name")?,
            slot,
            path,
            used_at: time(used_at_ms),
        })
    };
    Ok(DataOrigin {
        created_at: message.created_at_ms.map(time),
        copied_from: message.copied_from.map(|name| text(&name, "project name")).transpose()?,
        clean_task: message.clean_task.map(|name| text(&name, "task name")).transpose()?,
        owner: message.replica.map(replica).transpose()?,
    })
}

impl Wire for FormerData {
    type Message = pb::FormerData;

    fn wire(&self) -> pb::FormerData {
        pb::FormerData { volume: self.volume.to_string(), at_ms: self.at.0, origin: Some(self.origin.wire()) }
    }
}

pub(super) fn read_former(message: pb::FormerData) -> Result<FormerData, Malformed> {
    Ok(FormerData {
        volume: text(&message.volume, "volume")?,
        at: time(message.at_ms),
        origin: read(required(message.origin, "origin of data")?)?,
    })
}
