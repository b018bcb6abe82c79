//! Defines the events that an alloc sends to its parent, the agent.

use mill_model::ports::MappedPort;
use mill_model::{AllocId, AllocStatus};

use crate::kit::Reply;

#[derive(Debug)]
pub enum Event {
    /// The alloc's actor has started or restarted.
    Started {
        alloc: AllocId,
        /// Status in the alloc's record, if there is one.
        record: Option<AllocStatus>,
    },
    /// The container is about to start, and other programs hold some of its mapped ports.
    PortsLost {
        alloc: AllocId,
        /// Receives all of the alloc's ports, or `None` if they stay as they are. A busy parent drops it.
        reply: Reply<Option<Vec<MappedPort>>>,
    },
    StatusChanged(AllocStatus),
    /// The alloc has ended permanently, so its actor can be stopped.
    Ended {
        alloc: AllocId,
    },
}
