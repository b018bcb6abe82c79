//! Defines the events by which the agent and its allocs have the containers' output captured.

use std::path::PathBuf;

use mill_control::node::Outputs;
use mill_model::{AllocId, Bytes, ContainerName, Workload};

use crate::kit::Reply;

/// News of output streams. Each may come twice, or be lost.
#[derive(Debug)]
pub enum OutputEvent {
    /// A container is about to start: have its pipes made, held and read.
    Open {
        name: ContainerName,
        workload: Workload,
        /// The container's own limit for each stream.
        log_size: Option<Bytes>,
        /// Told where they are, or why there are none, in a sentence.
        reply: Reply<Result<OutputPipes, String>>,
    },
    /// A container is gone: what is left in its pipes is all that will come.
    Ended { name: ContainerName },
    /// The alloc is forgotten. Its logs are retained as those of its service.
    Forget { alloc: AllocId },
    /// All that a node has, told now and then: whatever has pipes or logs beyond it belongs to nothing. What was
    /// told before and got lost is made up for by this.
    All(Outputs),
}

/// Pipes to which a container writes its output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutputPipes {
    /// A FIFO with a reader.
    pub stdout: PathBuf,
    pub stderr: PathBuf,
}
