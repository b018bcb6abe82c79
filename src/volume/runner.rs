//! Runs the activities of a state machine: starts those that are due, cancels the others, and retries after failures.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::context::Context;
use crate::operation::{ErrorKind, Operation, OperationError, OperationResult, Reply};

/// Time without a failure after which an activity counts as working again. One operation may take hours.
const RECOVERED_AFTER: Duration = Duration::from_secs(45);

/// An input of a state machine whose activities are named by `A`.
#[derive(Debug)]
pub enum Input<A> {
    /// The [`Context`] has changed, or the timer has fired.
    Changed,
    Finished(A, OperationResult),
}

#[derive(Debug, Clone, PartialEq)]
pub enum Effect<A> {
    /// Starts an operation, which ends with [`Input::Finished`]. The activity has no other.
    Run(A, Operation),
    /// Cancels the activity's operation without a result, and frees its resources.
    Release(A),
    /// Reports a failure. It isn't repeated while the activity keeps failing in the same way.
    Warn(A, OperationError),
    /// Replaces the timer, which ends with [`Input::Changed`].
    SetTimer(Duration),
}

/// The state of an activity, for `mill actors`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActivityStatus<'a, A> {
    pub activity: &'a A,
    pub phase: &'static str,
    pub trouble: Option<&'a Trouble>,
}

/// The latest failure of an activity that hasn't recovered yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trouble {
    pub error: OperationError,
    /// The phase in which it failed.
    pub phase: &'static str,
    /// Failures in a row.
    pub failures: u32,
    /// Uptime at which it is forgotten.
    expires_at: Duration,
}

/// The logic of one activity.
pub(crate) trait Procedure: Send {
    /// Chooses what happens next. It isn't called while an operation runs.
    fn next(&mut self, context: &Context<'_>) -> Result<Next, OperationError>;

    /// Takes the reply to the last operation.
    fn finish(&mut self, context: &Context<'_>, reply: Reply) -> Result<(), OperationError>;

    /// Takes an error of the last operation or of the other methods. The activity has lost its resources.
    fn fail(&mut self, context: &Context<'_>, error: &OperationError) -> Recovery;

    /// Returns true to cancel the running operation and free the resources, because the state has changed.
    fn interrupt(&mut self, _: &Context<'_>) -> bool {
        false
    }

    /// Returns the pause after so many failures in a row.
    fn backoff(&self, context: &Context<'_>, failures: u32) -> Duration {
        context.timings.provider_delay(failures).min(context.timings.transfer_rest)
    }
}

pub(crate) enum Next {
    Run(Operation),
    /// Waits in this phase for a change of the state.
    Wait(&'static str),
    /// The same, but not beyond this uptime.
    WaitUntil(&'static str, Duration),
    /// Pauses because of the latest failure.
    Backoff,
    /// The activity starts again if it is still due.
    Done,
}

pub(crate) enum Recovery {
    Backoff,
    /// The procedure has something to do at once, such as reporting the failure.
    Continue,
}

pub(crate) struct Runner<A> {
    activities: BTreeMap<A, RunningActivity>,
    /// Uptime at which the caller's timer fires.
    timer: Option<Duration>,
}

struct RunningActivity {
    procedure: Box<dyn Procedure>,
    state: State,
    phase: &'static str,
    trouble: Option<Trouble>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Ready,
    Running,
    Waiting(Option<Duration>),
    BackingOff(Duration),
    Done,
}

impl<A: Ord + Clone> Runner<A> {
    pub(crate) const fn new() -> Self {
        Self { activities: BTreeMap::new(), timer: None }
    }

    /// Passes the result of an operation to its activity.
    pub(crate) fn finish(
        &mut self,
        context: &Context<'_>,
        name: &A,
        result: OperationResult,
        effects: &mut Vec<Effect<A>>,
    ) {
        let Some(activity) = self.activities.get_mut(name).filter(|it| it.state == State::Running) else {
            return;
        };
        activity.state = State::Ready;
        match result.and_then(|reply| activity.procedure.finish(context, reply)) {
            Ok(()) => _ = activity.trouble.take_if(|trouble| trouble.phase == activity.phase),
            Err(error) => activity.fail(context, name, error, effects),
        }
    }

    /// Runs exactly the activities that are `due`. Returns those that are complete.
    pub(crate) fn advance(
        &mut self,
        context: &Context<'_>,
        due: &BTreeSet<A>,
        begin: impl Fn(&A) -> Box<dyn Procedure>,
        effects: &mut Vec<Effect<A>>,
    ) -> Vec<A> {
        let cancelled = self.activities.extract_if(.., |name, _| !due.contains(name));
        effects.extend(cancelled.map(|(name, _)| Effect::Release(name)));
        for name in due {
            let activity = self.activities.entry(name.clone()).or_insert_with(|| RunningActivity {
                procedure: begin(name),
                state: State::Ready,
                phase: "starting",
                trouble: None,
            });
            activity.advance(context, name, effects);
        }
        let complete: Vec<A> =
            self.activities.extract_if(.., |_, it| it.state == State::Done).map(|(name, _)| name).collect();
        effects.extend(complete.iter().cloned().map(Effect::Release));
        // The next step starts a complete activity again, if it is still due.
        let again = (!complete.is_empty()).then_some(context.uptime);
        let wake = self.activities.values().filter_map(RunningActivity::wake).chain(again).min();
        self.timer.take_if(|at| *at <= context.uptime);
        if let Some(at) = wake.filter(|at| self.timer.is_none_or(|timer| *at < timer)) {
            self.timer = Some(at);
            effects.push(Effect::SetTimer(at.saturating_sub(context.uptime)));
        }
        complete
    }

    pub(crate) fn remove(&mut self, name: &A) {
        self.activities.remove(name);
    }

    pub(crate) fn statuses(&self) -> impl Iterator<Item = ActivityStatus<'_, A>> {
        self.activities.iter().map(|(activity, running)| ActivityStatus {
            activity,
            phase: running.phase,
            trouble: running.trouble.as_ref(),
        })
    }
}

impl RunningActivity {
    fn advance<A: Clone>(&mut self, context: &Context<'_>, name: &A, effects: &mut Vec<Effect<A>>) {
        self.trouble.take_if(|trouble| trouble.expires_at <= context.uptime);
        if self.procedure.interrupt(context) {
            effects.push(Effect::Release(name.clone()));
            self.state = State::Ready;
        }
        match self.state {
            State::Waiting(_) => self.state = State::Ready,
            State::BackingOff(until) if until <= context.uptime => self.state = State::Ready,
            _ => {}
        }
        while self.state == State::Ready {
            match self.procedure.next(context) {
                Ok(Next::Run(operation)) => {
                    self.enter(State::Running, operation.phase());
                    effects.push(Effect::Run(name.clone(), operation));
                }
                Ok(Next::Wait(phase)) => self.enter(State::Waiting(None), phase),
                Ok(Next::WaitUntil(phase, until)) => self.enter(State::Waiting(Some(until)), phase),
                Ok(Next::Backoff) => self.back_off(context),
                Ok(Next::Done) => self.state = State::Done,
                Err(error) => self.fail(context, name, error, effects),
            }
        }
    }

    const fn enter(&mut self, state: State, phase: &'static str) {
        self.state = state;
        self.phase = phase;
    }

    fn fail<A: Clone>(
        &mut self,
        context: &Context<'_>,
        name: &A,
        error: OperationError,
        effects: &mut Vec<Effect<A>>,
    ) {
        let recovery = self.procedure.fail(context, &error);
        // A refusal only means that another node or a user was faster.
        if error.kind != ErrorKind::Refused {
            if self.trouble.as_ref().is_none_or(|trouble| trouble.error != error) {
                effects.push(Effect::Warn(name.clone(), error.clone()));
            }
            let failures = self.trouble.as_ref().map_or(1, |trouble| trouble.failures.saturating_add(1));
            let expires_at = context.uptime + self.procedure.backoff(context, failures) + RECOVERED_AFTER;
            self.trouble = Some(Trouble { error, phase: self.phase, failures, expires_at });
        }
        effects.push(Effect::Release(name.clone()));
        match recovery {
            Recovery::Backoff => self.back_off(context),
            Recovery::Continue => self.state = State::Ready,
        }
    }

    fn back_off(&mut self, context: &Context<'_>) {
        let failures = self.trouble.as_ref().map_or(1, |trouble| trouble.failures);
        let until = context.uptime + self.procedure.backoff(context, failures);
        self.enter(State::BackingOff(until), "waiting to retry");
    }

    fn wake(&self) -> Option<Duration> {
        let until = match self.state {
            State::Waiting(until) => until,
            State::BackingOff(until) => Some(until),
            State::Ready | State::Running | State::Done => None,
        };
        until.into_iter().chain(self.trouble.as_ref().map(|trouble| trouble.expires_at)).min()
    }
}
