//! Encodes and decodes the restore of all volumes.

use mill_model::VolumeId;
use mill_protos::v1 as pb;

use super::Wire;
use super::read::{Malformed, each, text, time};
use crate::recovery::VolumeRecovery;

impl Wire for VolumeRecovery {
    /// `None` while it is empty: binaries below level 19 don't know the message.
    type Message = Option<pb::VolumeRecovery>;

    fn wire(&self) -> Option<pb::VolumeRecovery> {
        (*self != Self::default()).then(|| pb::VolumeRecovery {
            pending: self.pending.iter().map(ToString::to_string).collect(),
            failures: self.failures.iter().map(|(id, reason)| failure_to_message(id, reason)).collect(),
            as_of_ms: self.as_of.map(|at| at.0),
            awaits_store: self.awaits_store,
        })
    }
}

pub(super) fn read(message: pb::VolumeRecovery) -> Result<VolumeRecovery, Malformed> {
    Ok(VolumeRecovery {
        pending: each(message.pending, |id| text(&id, "volume"))?.into_iter().collect(),
        failures: each(message.failures, failure)?.into_iter().collect(),
        as_of: message.as_of_ms.map(time),
        awaits_store: message.awaits_store,
    })
}

pub(super) fn failure_to_message(id: &VolumeId, reason: &str) -> pb::RecoveryFailure {
    pb::RecoveryFailure { volume: id.to_string(), reason: reason.to_owned() }
}

pub(super) fn failure(message: pb::RecoveryFailure) -> Result<(VolumeId, String), Malformed> {
    Ok((text(&message.volume, "volume")?, message.reason))
}
