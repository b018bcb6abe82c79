//! Forgets deleted volumes whose data has expired.

use mill_fsm::DataCommand;

use super::{Decision, LeaderInput};

pub(super) fn expire(facts: &LeaderInput<'_>, decision: &mut Decision) {
    for (id, deletion) in &facts.cluster.deletions {
        if deletion.expires_at() > facts.now {
            decision.wake_at(deletion.expires_at());
        } else {
            decision.commands.push(DataCommand::ForgetDeletion(id.clone(), deletion.at).into());
        }
    }
}
