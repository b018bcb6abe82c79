//! Canaries begin to serve and are promoted, a watch ends, and a version fails its trial.

use std::sync::Arc;

use mill_model::{DeployId, WorkloadName};

use crate::cluster::Cluster;
use crate::command::{ApplyResult, CommandOutput};
use crate::deploy::{Deploy, Outcome, StepState};
use crate::rejected::Rejected;
use crate::trial::{CanaryPhase, TrialChange};

impl Cluster {
    pub(super) fn advance_trial(&mut self, id: DeployId, change: TrialChange) -> ApplyResult {
        let known = self.deploys.get(&id).ok_or(Rejected::NoSuchDeploy(id))?;
        if known.outcome.is_some() {
            return Err(Rejected::DeployEnded(id));
        }
        let mut deploy = known.as_ref().clone();
        let on_trial = |name: &WorkloadName| {
            deploy.trials().find(|trial| trial.step.name == *name).map(|trial| trial.is_canary)
        };
        let starts = |name: &WorkloadName| {
            let step = deploy.steps.get(name);
            step.is_some_and(|step| step.awaits_promotion() && step.canary == Some(CanaryPhase::Starting))
        };
        match change {
            TrialChange::Serve(name) if starts(&name) => {
                set_phase(&mut deploy, &name, CanaryPhase::Serving(self.time));
            }
            TrialChange::Promote(names) if names.iter().all(|name| on_trial(name) == Some(true)) => {
                names.iter().for_each(|name| set_phase(&mut deploy, name, CanaryPhase::Promoted(self.time)));
            }
            TrialChange::EndWatch if deploy.watched().is_some() => deploy.watch = None,
            TrialChange::Fail(name, reason) if on_trial(&name).is_some() => {
                if on_trial(&name) == Some(false) {
                    deploy.cancelled = Some(Outcome::Failed);
                    self.deploys.insert(id, Arc::new(deploy));
                }
                return self.advance_step(id, &name, StepState::RollingBack, Some(reason));
            }
            _ => return Err(Rejected::NoTrial(id)),
        }
        self.deploys.insert(id, Arc::new(deploy));
        Ok(CommandOutput::Plain)
    }
}

fn set_phase(deploy: &mut Deploy, name: &WorkloadName, phase: CanaryPhase) {
    if let Some(step) = deploy.steps.get_mut(name) {
        step.canary = Some(phase);
    }
}
