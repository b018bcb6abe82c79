//! Trials of new versions.

use mill_model::DeployId;
use mill_protos::v1 as pb;
use mill_protos::v1::advance_trial::Change;
use mill_protos::v1::canary_phase::Phase;

use super::Wire;
use super::deploy::reason;
use super::read::{Malformed, required, text, texts, time};
use crate::command::Command;
use crate::trial::{CanaryPhase, Regression, Share, TrialChange};

impl Wire for CanaryPhase {
    type Message = pb::CanaryPhase;

    fn wire(&self) -> pb::CanaryPhase {
        let phase = match self {
            Self::Starting => Phase::Starting(pb::Empty {}),
            Self::Serving(since) => Phase::ServingSinceMs(since.0),
            Self::Promoted(at) => Phase::PromotedAtMs(at.0),
        };
        pb::CanaryPhase { phase: Some(phase) }
    }
}

pub(super) fn canary(message: pb::CanaryPhase) -> Result<CanaryPhase, Malformed> {
    Ok(match required(message.phase, "canary phase")? {
        Phase::Starting(_) => CanaryPhase::Starting,
        Phase::ServingSinceMs(since) => CanaryPhase::Serving(time(since)),
        Phase::PromotedAtMs(at) => CanaryPhase::Promoted(time(at)),
    })
}

impl Wire for Regression {
    type Message = pb::Regression;

    fn wire(&self) -> pb::Regression {
        let Self { slower_than_ms, new, old } = *self;
        pb::Regression {
            slower_than_ms,
            new_bad: new.bad,
            new_all: new.all,
            old_bad: old.bad,
            old_all: old.all,
        }
    }
}

pub(super) const fn regression(message: &pb::Regression) -> Regression {
    Regression {
        slower_than_ms: message.slower_than_ms,
        new: Share { bad: message.new_bad, all: message.new_all },
        old: Share { bad: message.old_bad, all: message.old_all },
    }
}

pub(super) fn message(deploy: DeployId, change: &TrialChange) -> pb::AdvanceTrial {
    let change = match change {
        TrialChange::Serve(name) => Change::Serve(name.to_string()),
        TrialChange::Promote(names) => {
            Change::Promote(pb::PromoteCanaries { names: names.iter().map(ToString::to_string).collect() })
        }
        TrialChange::EndWatch => Change::EndWatch(pb::Empty {}),
        TrialChange::Fail(name, reason) => {
            Change::Fail(pb::FailTrial { name: name.to_string(), reason: Some(reason.wire()) })
        }
    };
    pb::AdvanceTrial { deploy: deploy.0, change: Some(change) }
}

pub(super) fn command(message: pb::AdvanceTrial) -> Result<Command, Malformed> {
    let change = match required(message.change, "change of a trial")? {
        Change::Serve(name) => TrialChange::Serve(text(&name, "step name")?),
        Change::Promote(promote) => TrialChange::Promote(texts(&promote.names, "step name")?),
        Change::EndWatch(_) => TrialChange::EndWatch,
        Change::Fail(fail) => {
            TrialChange::Fail(text(&fail.name, "step name")?, reason(required(fail.reason, "step reason")?)?)
        }
    };
    Ok(Command::AdvanceTrial(DeployId(message.deploy), change))
}
