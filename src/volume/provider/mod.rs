//! Has the provider create, attach, enlarge, detach and destroy cloud volumes (see `mill_fsm::cloud`). It runs on the leader.

mod attempt;

use std::collections::{BTreeMap, BTreeSet};

use mill_fsm::Cluster;
use mill_fsm::cloud::{DiskPhase, DiskPhases};
use mill_model::Bytes;

use crate::context::Context;
use crate::runner::{ActivityStatus, Effect, Input, Runner};
use attempt::Attempt;

/// Cloud volumes for which the provider has to do something.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CloudTask {
    pub volumes: DiskPhases,
    /// The size that their users ask for.
    size: Bytes,
}

pub struct ProviderStateMachine {
    runner: Runner<CloudTask>,
}

impl Default for ProviderStateMachine {
    fn default() -> Self {
        Self { runner: Runner::new() }
    }
}

impl ProviderStateMachine {
    #[must_use = "an effect that isn't executed leaves a volume stuck"]
    pub fn step(&mut self, context: &Context<'_>, input: Input<CloudTask>) -> Vec<Effect<CloudTask>> {
        let mut effects = vec![];
        if let Input::Finished(task, result) = input {
            self.runner.finish(context, &task, result, &mut effects);
        }
        let due = due_tasks(context.cluster);
        self.runner.advance(context, &due, |task| Box::new(Attempt::new(task.clone())), &mut effects);
        effects
    }

    pub fn activities(&self) -> impl Iterator<Item = ActivityStatus<'_, CloudTask>> {
        self.runner.statuses()
    }
}

impl CloudTask {
    /// Lists its volumes for `mill actors` and for logs.
    pub fn describe(&self) -> String {
        self.volumes.keys().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    }
}

/// Volumes that leave one node for another are handed over together, so that none is left behind when the move is cancelled.
fn due_tasks(cluster: &Cluster) -> BTreeSet<CloudTask> {
    let mut tasks = BTreeSet::new();
    if cluster.provider.is_none() {
        return tasks;
    }
    let mut moves = BTreeMap::<_, DiskPhases>::new();
    let mut still_mounted = BTreeSet::new();
    for (id, volume, disk) in cluster.disks() {
        let is_leaving = matches!(disk.phase, DiskPhase::Leaving(_));
        let size = match disk.next_node() {
            Some(to) if !volume.is_deleted => {
                let route = (&id.project, volume.node, to);
                moves.entry(route).or_default().insert(id.clone(), disk.since);
                still_mounted.extend(is_leaving.then_some(route));
                continue;
            }
            Some(_) if is_leaving => continue,
            Some(_) => Bytes(0),
            None => cluster.needed_size(id),
        };
        if !volume.is_in_place() || disk.block.as_ref().is_some_and(|block| block.size < size) {
            tasks.insert(CloudTask { volumes: [(id.clone(), disk.since)].into(), size });
        }
    }
    let ready = moves.into_iter().filter(|(route, _)| !still_mounted.contains(route));
    tasks.extend(ready.map(|(_, volumes)| CloudTask { volumes, size: Bytes(0) }));
    tasks
}
