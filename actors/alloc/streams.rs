//! Reports the output pipes of an alloc's container to the actor that makes the data plane read them.

use std::path::PathBuf;

use mill_alloc::Assignment;
use mill_control::node::Outputs;
use mill_model::{AllocId, Bytes, ContainerName, Failure, Timings, Workload};

use crate::kit::Reply;
use crate::recipient::Recipient;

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

/// Has a container's pipes made and read.
pub(super) async fn open(
    streams: &Recipient<OutputEvent>,
    name: &ContainerName,
    assignment: &Assignment,
    timings: &Timings,
) -> Result<OutputPipes, Failure> {
    let failure = |why: String| Failure::Runtime { detail: format!("its output can't be captured: {why}") };
    // A task's output reaches its client through the log.
    let least = Bytes(assignment.is_task().into());
    let log_size = assignment.container.options.log_size.map(|size| size.max(least));
    let mut attempts: u32 = 0;
    loop {
        let (reply, answer) = Reply::channel();
        if streams
            .tell(OutputEvent::Open {
                name: name.clone(),
                workload: assignment.workload.clone(),
                log_size,
                reply,
            })
            .is_ok()
        {
            match tokio::time::timeout(timings.runtime_deadline, answer).await {
                Ok(Ok(opened)) => return opened.map_err(failure),
                Ok(Err(_)) => {}
                Err(_) => return Err(failure("no answer".to_owned())),
            }
        }
        // The actor is restarting, which is no fault of the container.
        attempts = attempts.saturating_add(1);
        if attempts > mill_model::limits::ACTOR_CRASHES_MAX {
            return Err(failure("the log capture actor is unavailable".to_owned()));
        }
        tokio::time::sleep(timings.actor_delay(attempts)).await;
    }
}
