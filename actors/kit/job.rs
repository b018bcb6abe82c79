//! Runs a background job as an actor: waits until the job is due, runs it, and retries after a failure.
//!
//! `mill actors` shows the result of the last run, and the last error.

use std::error::Error;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use mill_drivers_system::error_chain;
use serde_json::{Value, json};
use tracing::{info, warn};

use super::{
    Actor, ActorContext, ChildError, Crash, Message, Restart, TaskHandle, TaskPanicked, TimerHandle,
};

/// Pauses after failures in a row. Most failures are writes during an election, so the longest pause is short.
const BACKOFF: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(2), Duration::from_secs(5)];

/// Recurring work. The job keeps its state between runs, and loses it only if it panics.
pub trait Job: Send + 'static {
    /// The input of one run.
    type Work: Send + 'static;

    /// Waits until a run is due. It is called again after each run, and after the pause that follows a failure.
    fn next(&mut self) -> impl Future<Output = Self::Work> + Send;

    fn run(&mut self, work: Self::Work) -> impl Future<Output = JobResult> + Send;
}

/// `Ok` holds a few words on what the run has done.
pub type JobResult = Result<String, JobError>;

#[derive(Debug)]
pub struct JobError {
    message: String,
    /// The shortest pause before the next run.
    retry_after: Duration,
    /// True if the failure is part of normal operation, and therefore logged without a warning.
    is_expected: bool,
}

impl JobError {
    pub fn new(message: impl Display) -> Self {
        Self { message: message.to_string(), retry_after: Duration::ZERO, is_expected: false }
    }

    /// Describes a failed action with the causes of its error.
    pub fn because(action: impl Display, error: &dyn Error) -> Self {
        Self::new(format_args!("{action}: {}", error_chain(error)))
    }

    pub fn retry_after(self, retry_after: Duration) -> Self {
        Self { retry_after, ..self }
    }

    pub fn expected(self) -> Self {
        Self { is_expected: true, ..self }
    }
}

impl<A: Actor> ActorContext<A> {
    /// Starts a job as a child. `create` is called again after a panic.
    pub fn spawn_job<J: Job>(
        &self,
        name: &str,
        create: impl Fn() -> J + Send + Sync + 'static,
    ) -> Result<(), ChildError> {
        self.spawn_child::<JobActor>(name, Arc::new(move || Box::new(create())), Restart::Forever).map(drop)
    }
}

/// A job of any type, so that [`JobActor`] is compiled once.
trait AnyJob: Send {
    /// Waits until a run is due, and returns that run.
    fn wait(self: Box<Self>) -> BoxFuture<'static, JobRun>;
}

/// A run that is due and hasn't begun. It gives the job back with its result.
struct JobRun(BoxFuture<'static, (Box<dyn AnyJob>, JobResult)>);

impl<J: Job> AnyJob for J {
    fn wait(mut self: Box<Self>) -> BoxFuture<'static, JobRun> {
        Box::pin(async move {
            let work = self.next().await;
            JobRun(Box::pin(async move {
                let result = self.run(work).await;
                (self as Box<dyn AnyJob>, result)
            }))
        })
    }
}

enum Msg {
    Due(Result<JobRun, TaskPanicked>),
    Finished(Result<(Box<dyn AnyJob>, JobResult), TaskPanicked>),
    Retry(Box<dyn AnyJob>),
}

impl Message for Msg {
    fn name(&self) -> &'static str {
        match self {
            Self::Due(_) => "due",
            Self::Finished(_) => "finished",
            Self::Retry(_) => "retry",
        }
    }
}

struct JobActor {
    phase: Phase,
    runs: u64,
    failures_in_row: usize,
    last: Option<JobResult>,
}

/// Each phase holds the task or the timer that has the job.
enum Phase {
    Waiting { _task: TaskHandle },
    Running { _task: TaskHandle },
    BackingOff { _timer: TimerHandle },
}

impl Actor for JobActor {
    type Msg = Msg;
    type Args = Arc<dyn Fn() -> Box<dyn AnyJob> + Send + Sync>;

    async fn start(ctx: &ActorContext<Self>, create: Self::Args) -> Result<Self, Crash> {
        Ok(Self { phase: wait(ctx, create()), runs: 0, failures_in_row: 0, last: None })
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        self.phase = match msg {
            Msg::Due(run) => Phase::Running { _task: ctx.spawn_task("run", run?.0, Msg::Finished) },
            Msg::Finished(finished) => {
                let (job, result) = finished?;
                match self.record(ctx, result) {
                    Some(pause) => Phase::BackingOff { _timer: ctx.send_after(pause, Msg::Retry(job)) },
                    None => wait(ctx, job),
                }
            }
            Msg::Retry(job) => wait(ctx, job),
        };
        Ok(())
    }

    fn observe(&self) -> Value {
        let summary = match (&self.phase, &self.last) {
            (Phase::Running { .. }, _) => "working",
            (Phase::BackingOff { .. }, _) => "waiting to retry",
            (Phase::Waiting { .. }, Some(Ok(done))) => done,
            (Phase::Waiting { .. }, _) => "idle",
        };
        let last_result = self.last.as_ref().map(|last| last.as_ref().map_err(|error| &error.message));
        json!({
            "summary": summary,
            "working": matches!(self.phase, Phase::Running { .. }),
            "runs": self.runs,
            "failures_in_row": self.failures_in_row,
            "last_result": last_result.map(|result| result.unwrap_or_else(|message| message)),
        })
    }
}

impl JobActor {
    /// Returns the pause before the next run, if this one has failed.
    fn record(&mut self, ctx: &ActorContext<Self>, result: JobResult) -> Option<Duration> {
        self.runs += 1;
        let previous = self.last.replace(result);
        let Some(Err(error)) = &self.last else {
            self.failures_in_row = 0;
            return None;
        };
        if !matches!(previous, Some(Err(previous)) if previous.message == error.message) {
            if error.is_expected {
                info!(error = error.message, "a background job has failed; retrying");
            } else {
                warn!(error = error.message, "a background job has failed; retrying");
            }
        }
        ctx.record_error(error.message.clone());
        let pause = BACKOFF.get(self.failures_in_row).or(BACKOFF.last()).copied().unwrap_or_default();
        self.failures_in_row += 1;
        Some(pause.max(error.retry_after))
    }
}

fn wait(ctx: &ActorContext<JobActor>, job: Box<dyn AnyJob>) -> Phase {
    Phase::Waiting { _task: ctx.spawn_task("wait", job.wait(), Msg::Due) }
}

#[cfg(test)]
mod tests {
    use mill_model::Timings;
    use tokio::sync::mpsc;
    use tokio::time::Instant;

    use super::*;
    use crate::ActorTree;

    /// Returns these results, the last one first, and reports the time of each run.
    struct ScriptedJob(Vec<JobResult>, mpsc::UnboundedSender<Instant>);

    impl Job for ScriptedJob {
        type Work = JobResult;

        async fn next(&mut self) -> JobResult {
            match self.0.pop() {
                Some(result) => result,
                None => std::future::pending().await,
            }
        }

        async fn run(&mut self, result: JobResult) -> JobResult {
            self.1.send(Instant::now()).unwrap();
            result
        }
    }

    #[tokio::test(start_paused = true)]
    async fn failed_job_backs_off_and_shows_its_last_result_and_error() {
        let (runs, mut times) = mpsc::unbounded_channel();
        let script = move || -> Box<dyn AnyJob> {
            let failure = || JobError::new("the store is away");
            let slow = failure().retry_after(Duration::from_secs(60));
            let saved = || Ok("saved".to_owned());
            let results = [Err(failure()), Err(failure()), Err(slow), saved(), Err(failure()), saved()];
            Box::new(ScriptedJob(results.into_iter().rev().collect(), runs.clone()))
        };
        let timings = Arc::new(Timings::default());
        let tree = ActorTree::start::<JobActor>("job", Arc::new(script), timings).await.unwrap();
        let mut previous = times.recv().await.unwrap();
        for expected in [1, 2, 60, 0, 1] {
            let now = times.recv().await.unwrap();
            assert_eq!(now.duration_since(previous).as_secs(), expected);
            previous = now;
        }
        let mut shown = tree.introspect().tree().await;
        while shown.observed["runs"] != 6 {
            shown = tree.introspect().tree().await;
        }
        assert_eq!(shown.observed["summary"], "saved");
        assert_eq!(shown.last_error.unwrap().text, "the store is away");
        assert_eq!(shown.restarts, 0);
    }
}
