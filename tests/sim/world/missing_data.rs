//! Takes the disk of a machine's volumes away, or the directory of one volume, and puts it back later (P18).

use mill_alloc::Assignment;
use mill_control::node::storage::local_volumes;
use mill_drivers_storage::disk::Crash;
use mill_model::VolumeId;
use mill_model::volume::Inspection;

use super::log::note;
use super::{Event, SimResult, World};
use crate::environment::storage::VolumeFiles;

impl World {
    /// The machine boots without some of its data. A volume that no alloc uses also vanishes without a boot.
    pub(super) fn detach_data(&mut self) -> SimResult {
        let Some(daemon) = &self.here.daemon else { return Ok(()) };
        let mut ids: Vec<VolumeId> = self.here.volumes.keys().cloned().collect();
        if self.dice.percent(50) {
            ids = self.dice.pick(&ids).cloned().into_iter().collect();
        }
        let mut in_use = daemon.agent.begun.values().flat_map(|it| local_volumes(&it.assignment));
        let mut mounted = self.here.runtime.containers.values().flat_map(|it| &it.bindings);
        let needs_boot = in_use.any(|id| ids.contains(&id)) || mounted.any(|it| ids.contains(&it.id));
        drop(in_use);

        ids.retain(|id| self.here.volumes.get_mut(id).is_some_and(VolumeFiles::detach));
        if ids.is_empty() {
            return Ok(());
        }
        note!(self, "the data of {ids:?} is gone");
        self.tally.detachments += 1;
        let pause = self.dice.between(5000, 90_000);
        self.at(pause, Event::DataReturns);
        if needs_boot { self.die(Crash::Torn) } else { Ok(()) }
    }

    pub(super) fn reattach_data(&mut self) {
        self.here.volumes.values_mut().for_each(VolumeFiles::reattach);
    }

    /// Checks an alloc's volumes as its actor does before a start.
    pub(super) fn lacks_data_for(&self, assignment: &Assignment) -> bool {
        let Some(cluster) = self.here.daemon.as_ref().map(|daemon| &daemon.raft.cluster) else {
            return false;
        };
        local_volumes(assignment).any(|id| {
            cluster.volumes.get(&id).is_some_and(|volume| {
                let found =
                    self.here.volumes.get(&id).map_or(Inspection::Absent, |it| it.inspect(volume.stamp()));
                volume.is_missing() || cluster.lacks_data(&id, found)
            })
        })
    }
}
