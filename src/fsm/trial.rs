//! Trials of a new version: canaries serve beside the old replicas before a rollout, and a deploy is watched after its last step.

use std::fmt;
use std::time::Duration;

use mill_model::{ServiceSpec, Timestamp, WorkloadName};
use serde::{Deserialize, Serialize};

use crate::deploy::{Change, Deploy, Step, StepReason, StepState};

/// Progress of a step's canaries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CanaryPhase {
    /// Not all of them are healthy yet.
    Starting,
    /// They have taken requests since this time.
    Serving(Timestamp),
    /// The rollout went on at this time.
    Promoted(Timestamp),
}

/// The content of [`crate::Command::AdvanceTrial`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TrialChange {
    /// All canaries of the service are healthy.
    Serve(WorkloadName),
    /// The rollouts of these services may go on.
    Promote(Vec<WorkloadName>),
    /// The deploy needs no more watching.
    EndWatch,
    /// The service is rolled back. In a watch, the whole deploy is.
    Fail(WorkloadName, StepReason),
}

/// A service whose new version is on trial.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trial<'a> {
    pub step: &'a Step,
    pub is_canary: bool,
    pub since: Timestamp,
    /// `None`: a user ends it.
    pub until: Option<Timestamp>,
}

/// Requests that went badly, among all of a version.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    pub bad: u64,
    pub all: u64,
}

/// Evidence that a new version answers worse than the old one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Regression {
    /// The time that bad requests have exceeded. `None`: they were errors.
    pub slower_than_ms: Option<u32>,
    pub new: Share,
    pub old: Share,
}

impl fmt::Display for Regression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} requests to the new version ", self.new.bad, self.new.all)?;
        match self.slower_than_ms {
            Some(ms) => write!(f, "took more than {ms} ms")?,
            None => f.write_str("failed")?,
        }
        match self.old {
            Share { all: 0, .. } => Ok(()),
            Share { bad, all } => write!(f, ", and {bad} of {all} to the old one"),
        }
    }
}

impl Step {
    /// Returns true if the step replaces no old replica before its canaries are promoted.
    pub const fn awaits_promotion(&self) -> bool {
        matches!(
            (self.state, self.canary),
            (StepState::Rolling, Some(CanaryPhase::Starting | CanaryPhase::Serving(_)))
        )
    }

    /// Returns true if the step starts a service's containers from a new spec.
    pub const fn starts_anew(&self) -> bool {
        matches!(self.change, Change::Create | Change::Replace)
    }
}

impl Deploy {
    /// The spec that a service is to get.
    pub fn service(&self, name: &WorkloadName) -> Option<&ServiceSpec> {
        self.target.services.iter().find(|spec| spec.name == *name)
    }

    /// Returns the number of a step's canaries, while they aren't promoted.
    pub fn canaries(&self, step: &Step) -> Option<u32> {
        let spec = self.service(&step.name).filter(|_| step.awaits_promotion())?;
        Some(spec.update.canary.min(spec.replicas))
    }

    /// Returns the beginning and the end of the watch, once all steps are done.
    pub fn watched(&self) -> Option<(Timestamp, Timestamp)> {
        let steps = || self.steps.values();
        let is_due = self.is_active()
            && self.cancelled.is_none()
            && steps().all(|step| step.state == StepState::Done)
            && steps().any(Step::starts_anew);
        let time: Duration = self.watch.filter(|_| is_due)?;
        let since = steps().map(|step| step.since).max()?;
        Some((since, since.after(time)))
    }

    /// The services that are on trial now.
    pub fn trials(&self) -> impl Iterator<Item = Trial<'_>> {
        let watched = self.watched();
        let steps = self.steps.values().filter(|step| self.cancelled.is_none() && step.starts_anew());
        steps.filter_map(move |step| match (watched, step.state, step.canary) {
            (Some((since, until)), ..) => Some(Trial { step, is_canary: false, since, until: Some(until) }),
            (None, StepState::Rolling, Some(CanaryPhase::Serving(since))) => {
                let until = self.service(&step.name)?.update.promote_after.map(|time| since.after(time));
                Some(Trial { step, is_canary: true, since, until })
            }
            _ => None,
        })
    }
}
