//! Begins the rehearsals of the scheduled verification, where this node leads.

use std::collections::BTreeSet;
use std::sync::Arc;

use mill_control::rehearsal::{RehearsedDeploy, next_verification};
use mill_drivers_system::error_chain;
use mill_fsm::rehearsal::{Cause, RehearsalStep};
use mill_fsm::{Command, DeployKind};
use mill_model::limits::PROBLEM_CHARS_MAX;
use mill_model::text::cut;

use crate::kit::{Job, JobError, JobResult};
use crate::member::JobContext;
use crate::rehearsal::{BeginError, begin_unattended};

pub(super) struct VerifiedStarts(pub(super) JobContext);

impl Job for VerifiedStarts {
    type Work = ();

    async fn next(&mut self) {
        let node = &self.0.node;
        node.until_due(|| {
            let cluster = node.cluster();
            node.leads_with_keys(&cluster).then(|| next_verification(&cluster).map(|(due, _)| due))?
        })
        .await;
    }

    async fn run(&mut self, (): ()) -> JobResult {
        let JobContext { node, log } = &self.0;
        let cluster = node.cluster();
        let next = next_verification(&cluster).filter(|(due, _)| *due <= node.now());
        let Some(project) = next.and_then(|(_, name)| cluster.projects.get(name)) else {
            return Ok("no project is due".to_owned());
        };
        let target = Arc::new(project.spec());
        let mut kept = BTreeSet::new();
        kept.extend(target.workloads().map(|(name, ..)| name.clone()));
        let deploy = RehearsedDeploy { cause: Cause::Verification, target, kind: DeployKind::Deploy, kept };

        let refusal = match begin_unattended(node, &cluster, &deploy).await {
            // The verification of the backups reports a store that stays unreadable.
            Err(error @ BeginError::Store(_)) => {
                return Err(JobError::because("a rehearsal can't begin", &error)
                    .retry_after(node.timings.backup_retry));
            }
            Err(error) => Some(error_chain(&error)),
            Ok(command) => match log.propose(command).await {
                Ok(_) => None,
                Err(error) if error.is_rejection() => Some(error_chain(&error)),
                Err(error) => return Err(error.into()),
            },
        };
        if let Some(reason) = refusal {
            let step = RehearsalStep::Refuse(cut(reason, PROBLEM_CHARS_MAX));
            log.propose(Command::Rehearse(project.name.clone(), step)).await?;
        }
        log.catch_up().await?;
        Ok(format!("last run for {}", project.name))
    }
}
