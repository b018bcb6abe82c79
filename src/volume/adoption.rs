//! Gives this node the volume of a removed node if it has the data, as a machine has that joins again with its disk.

use std::time::Duration;

use mill_fsm::level::SHARED_VOLUMES;
use mill_fsm::volume::Volume;
use mill_fsm::{Cluster, Command};
use mill_model::{NodeId, Timestamp, VolumeId};

use crate::context::Context;
use crate::operation::{Operation, OperationError, Reply, StorageOperation};
use crate::runner::{Next, Procedure, Recovery};

pub(crate) struct Adoption {
    id: VolumeId,
    stamp: Option<Timestamp>,
    step: Step,
}

enum Step {
    /// Looks for the data from this uptime on. An operator may mount its disk later.
    Find(Duration),
    CatchUp,
    Adopt,
    Done,
}

/// Returns true if a volume has lost its node, and this node could have the data.
pub(crate) fn may_be_here(cluster: &Cluster, node: NodeId, volume: &Volume) -> bool {
    // Without a stamp only the node's name says whose data it is.
    let is_candidate = |name| volume.is_stamped || volume.node_name == name;
    cluster.level >= SHARED_VOLUMES
        && volume.backing().is_on_node()
        && !cluster.nodes.contains_key(&volume.node)
        && cluster.nodes.get(&node).is_some_and(|here| is_candidate(here.facts.name.clone()))
}

impl Adoption {
    pub(crate) const fn new(id: VolumeId, stamp: Option<Timestamp>) -> Self {
        Self { id, stamp, step: Step::Find(Duration::ZERO) }
    }
}

impl Procedure for Adoption {
    fn next(&mut self, context: &Context<'_>) -> Result<Next, OperationError> {
        let id = self.id.clone();
        Ok(match self.step {
            Step::Find(from) if context.uptime < from => {
                Next::WaitUntil("this node doesn't have the data", from)
            }
            Step::Find(_) => Next::Run(Operation::Storage(id, StorageOperation::FindData(self.stamp))),
            Step::CatchUp => Next::Run(Operation::CatchUp),
            Step::Adopt => Next::Run(Operation::write(Command::AdoptVolume { id, node: context.node })),
            Step::Done => Next::Done,
        })
    }

    fn finish(&mut self, context: &Context<'_>, reply: Reply) -> Result<(), OperationError> {
        self.step = match self.step {
            Step::Find(_) if reply == Reply::Found(true) => Step::CatchUp,
            Step::Find(_) => Step::Find(context.uptime + context.timings.transfer_rest),
            Step::CatchUp => Step::Adopt,
            Step::Adopt | Step::Done => Step::Done,
        };
        Ok(())
    }

    fn fail(&mut self, _: &Context<'_>, _: &OperationError) -> Recovery {
        self.step = Step::Find(Duration::ZERO);
        Recovery::Backoff
    }
}
