//! Writes the part of a golden log that has canaries and watches.

use std::time::Duration;

use super::*;
use crate::trial::{Regression, Share, TrialChange};

/// A watch is ended early. Then canaries are promoted, and fail in the watch after their rollout.
pub(super) fn tries_versions(author: &mut Author) {
    let regression = Regression {
        slower_than_ms: Some(50),
        new: Share { bad: 30, all: 40 },
        old: Share { bad: 1, all: 90 },
    };
    let failure = TrialChange::Fail(name(0), StepReason::Regression(regression));
    let project: ProjectName = "tried".parse().unwrap();
    for (image, end, outcome) in [
        ("r.test/app:v1", TrialChange::EndWatch, Outcome::Succeeded),
        ("r.test/app:v2", failure, Outcome::Failed),
    ] {
        let mut spec = ServiceSpec::new(name(0), image.parse().unwrap());
        spec.update.canary = 1;
        let target = Arc::new(ProjectSpec { name: project.clone(), services: vec![spec], tasks: vec![] });
        let deploy = author.cluster.next_deploy;
        let advance = |state, reason| Command::AdvanceStep { deploy, name: name(0), state, reason };
        let begin = Command::BeginDeploy(NewDeploy {
            watch: Some(Duration::from_secs(120)),
            ..NewDeploy::new(DeployKind::Deploy, target, "ann")
        });
        for command in [
            begin,
            advance(StepState::Rolling, None),
            Command::AdvanceTrial(deploy, TrialChange::Serve(name(0))),
            Command::AdvanceTrial(deploy, TrialChange::Promote(vec![name(0)])),
            advance(StepState::Done, None),
            Command::AdvanceTrial(deploy, end),
            advance(StepState::RolledBack, Some(StepReason::TakenBackWith { name: name(1) })),
            Command::EndDeploy(deploy),
        ] {
            author.writes(4, command);
        }
        assert_eq!(author.cluster.deploys[&deploy].outcome, Some(outcome));
    }
}
