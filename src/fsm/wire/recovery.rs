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

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::Cluster;

    /// No command sets these fields, so the golden logs lack them.
    #[test]
    fn snapshot_of_level_19_keeps_its_recovery_and_rehearsal() {
        let fields = b"\x9a\x08\x14\x0a\x03a/b\x12\x09\x0a\x03a/c\x12\x02no\x18\x07\x20\x01\xa0\x08\x01";
        let message = pb::Snapshot::decode(&fields[..]).unwrap();
        let recovery = VolumeRecovery {
            pending: ["a/b".parse().unwrap()].into(),
            failures: [("a/c".parse().unwrap(), "no".to_owned())].into(),
            as_of: Some(time(7)),
            awaits_store: true,
        };
        assert_eq!((read(message.recovery.unwrap()), message.is_rehearsal), (Ok(recovery.clone()), true));
        let cluster = Cluster { recovery, is_rehearsal: true, ..Cluster::default() };
        assert!(super::super::state::to_snapshot(&cluster).encode_to_vec().ends_with(fields));
    }
}
