//! Encodes and decodes the epochs of a state.

use mill_model::Term;
use mill_protos::v1 as pb;

use super::read::time;
use crate::epoch::{Epoch, Epochs};

/// `None` until there is an epoch.
pub(super) fn to_message(epochs: &Epochs) -> Option<pb::Epochs> {
    let epoch = |it: &Epoch| pb::Epoch {
        term: it.term.0,
        began_at_ms: it.began_at.0,
        previous_end_ms: it.previous_end.0,
    };
    (!epochs.recent.is_empty()).then(|| pb::Epochs {
        recent: epochs.recent.iter().map(epoch).collect(),
        accepted_until_ms: epochs.accepted_until.0,
    })
}

pub(super) fn read(message: &pb::Epochs) -> Epochs {
    let epoch = |it: &pb::Epoch| Epoch {
        term: Term(it.term),
        began_at: time(it.began_at_ms),
        previous_end: time(it.previous_end_ms),
    };
    Epochs {
        recent: message.recent.iter().map(epoch).collect(),
        accepted_until: time(message.accepted_until_ms),
    }
}
