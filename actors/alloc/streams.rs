//! Reports the output pipes of an alloc's container to the actor that makes the data plane read them.

use mill_alloc::Assignment;
use mill_model::{Bytes, ContainerName, Failure, Timings};

use crate::kit::Reply;
use crate::plane_link::{OutputEvent, OutputPipes};
use crate::recipient::Recipient;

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
