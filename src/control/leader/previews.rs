//! Removes previews that have expired.

use mill_fsm::Command;

use super::{Decision, LeaderInput};

pub(super) fn expire(facts: &LeaderInput<'_>, decision: &mut Decision) {
    let cluster = facts.cluster;
    for project in cluster.origins.keys() {
        match cluster.expiry(project) {
            Some(at) if at > facts.now => decision.wake_at(at),
            Some(_) if cluster.can_advance_removal(project) => {
                decision.commands.push(Command::ExpireProject(project.clone()));
            }
            _ => {}
        }
    }
}
