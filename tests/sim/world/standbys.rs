//! Checks that a failover would succeed at any moment, and give a service its volumes as they were at one instant (P14).

use mill_fsm::Cluster;

use super::{SimResult, World, broken};
use crate::environment::storage::Content;

impl World {
    /// Learns from a new state which syncs are committed.
    pub(super) fn follow_standbys(&mut self, cluster: &Cluster) -> SimResult {
        self.volumes.standby_contents.clear();
        for (id, standby) in cluster.volumes.iter().filter_map(|(id, it)| Some((id, it.standby.as_ref()?))) {
            let Some(synced) = standby.synced else { continue };
            match self.volumes.sealed.get(&(id.clone(), standby.stamp, synced.serial)) {
                None | Some(Content::Torn) => {
                    return broken(format!("P14: a torn sync of {id} is committed"));
                }
                Some(content) => self.volumes.standby_contents.insert(id.clone(), *content),
            };
            let serials = cluster.standby_group(id).into_iter().filter_map(|(.., other)| other.synced);
            if serials.map(|other| other.serial).any(|other| other != synced.serial) {
                return broken(format!(
                    "P14: the standby copy of {id} is from another instant than its group"
                ));
            }
        }
        Ok(())
    }

    pub(super) fn judge_standbys(&self, cluster: &Cluster) -> SimResult {
        for (id, expected) in &self.volumes.standby_contents {
            let Some((standby, machine)) =
                cluster.standby(id).and_then(|it| Some((it, self.machine(it.node)?)))
            else {
                continue;
            };
            let committed = standby.synced.map(|synced| synced.serial);
            let found = machine.volumes.get(id).and_then(|files| files.settled(standby.stamp, committed));
            if found != Some(*expected) {
                return broken(format!(
                    "P14: the standby copy of {id} has {found:?} instead of {expected:?}"
                ));
            }
        }
        Ok(())
    }
}
