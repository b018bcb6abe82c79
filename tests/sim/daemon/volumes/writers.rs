//! Pauses and resumes the containers that write to volumes.

use std::collections::BTreeSet;

use mill_model::{AllocId, ContainerName, VolumeId};
use mill_volume::{ErrorKind, Reply, WriterOperation};

use super::{Progress, Worker};
use crate::daemon::ops::Key;
use crate::environment::{Name, Runtime};
use crate::world::data::SkippedStep;
use crate::world::{SimResult, World};

/// The resources of one pause.
#[derive(Default)]
pub(super) struct Writers {
    locked: BTreeSet<AllocId>,
    paused: Vec<Name>,
}

impl Writers {
    /// Returns true if all of them were still paused.
    pub(super) fn resume(self, runtime: &mut Runtime) -> bool {
        let mut were_paused = true;
        for name in self.paused {
            were_paused &=
                runtime.containers.get_mut(&name).is_some_and(|it| std::mem::take(&mut it.is_paused));
        }
        were_paused
    }
}

impl World {
    pub(super) fn control_writers(
        &mut self,
        worker: &Worker,
        operation: WriterOperation,
    ) -> SimResult<Progress> {
        if self.fails_by_chance() {
            return Ok(Progress::failed(ErrorKind::Failed, "the runtime fails"));
        }
        Ok(Progress::reply(match operation {
            WriterOperation::CountStarts(volumes) => {
                Reply::Starts(volumes.iter().map(|id| self.writer_starts(id)).sum())
            }
            WriterOperation::ListRunning(allocs) => {
                if self.daemon()?.volumes.resources.values().any(|it| !it.writers.locked.is_disjoint(&allocs))
                {
                    return Ok(Progress::Later(50));
                }
                let running = self.list_running(&allocs);
                self.resources(worker)?.writers.locked = allocs;
                Reply::Containers(running)
            }
            WriterOperation::Freeze(_) if self.volumes.skipped == Some(SkippedStep::Pause) => Reply::Done,
            WriterOperation::Freeze(names) => {
                let paused: Vec<Name> =
                    names.into_iter().map(|name| (name.alloc, name.incarnation)).collect();
                let containers = self.here.runtime.containers.iter_mut();
                containers.filter(|(name, _)| paused.contains(name)).for_each(|(_, it)| it.is_paused = true);
                self.resources(worker)?.writers.paused = paused;
                Reply::Done
            }
            WriterOperation::Thaw => {
                let writers = std::mem::take(&mut self.resources(worker)?.writers);
                Reply::Found(writers.resume(&mut self.here.runtime))
            }
        }))
    }

    /// Listing a container resumes it.
    fn list_running(&mut self, allocs: &BTreeSet<AllocId>) -> Vec<ContainerName> {
        let mut running = vec![];
        for ((alloc, incarnation), container) in &mut self.here.runtime.containers {
            if allocs.contains(alloc) && container.is_running() {
                container.is_paused = false;
                running.push(ContainerName { alloc: alloc.clone(), incarnation: *incarnation });
            }
        }
        running
    }

    fn writer_starts(&self, id: &VolumeId) -> Option<u64> {
        let mut starting =
            self.here.daemon.as_ref()?.agent.actors.values().filter(|it| it.tasks.contains_key(&Key::Start));
        let is_pending =
            starting.any(|actor| self.bindings(actor.life.assignment()).iter().any(|it| it.id == *id));
        (!is_pending).then(|| self.here.writer_starts.get(id).copied().unwrap_or_default())
    }
}
