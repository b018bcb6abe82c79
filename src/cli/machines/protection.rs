//! Warns when a change to the nodes costs a project the availability that it requires.

use mill_api::Api;
use mill_api::status::Status;
use mill_model::availability::{FailureOutcome, Verdict};
use mill_model::{NodeName, ProjectName};

use crate::error::CliError;
use crate::ui::Ui;

/// The smallest number of managers that keeps a quorum when one fails.
const MANAGERS_MIN: usize = 3;

/// The cluster's status before a change. A cluster that doesn't give one must not block maintenance.
pub(crate) struct Protection(Option<Status>);

impl Protection {
    pub(crate) async fn before_change(api: &Api) -> Self {
        Self(api.status().await.ok())
    }

    /// Names each required verdict that was "survives", and is another one now.
    pub(crate) async fn warn_of_losses(&self, ui: &mut Ui<'_>, api: &Api) -> Result<(), CliError> {
        if self.protected().next().is_none() {
            return Ok(());
        }
        let Ok(now) = api.status().await else { return Ok(()) };
        for before in self.protected() {
            let now = now.availability.iter().find(|it| it.project == before.project);
            if let Some(loss) = now.and_then(|now| describe_loss(before, now)) {
                ui.say(&format!("warning: {loss}; see `mill status --availability`"))?;
            }
        }
        Ok(())
    }

    /// Warns before a removal that leaves too few managers. The node that answers may be gone afterwards.
    pub(crate) fn warn_of_removal(&self, ui: &mut Ui<'_>, removed: &[NodeName]) -> Result<(), CliError> {
        let nodes = self.0.iter().flat_map(|status| &status.nodes);
        let managers = nodes.filter(|node| node.roles.is_manager() && !removed.contains(&node.name));
        let projects: Vec<&ProjectName> = self.protected().map(|verdict| &verdict.project).collect();
        if projects.is_empty() || managers.count() >= MANAGERS_MIN {
            return Ok(());
        }
        ui.say(&format!(
            "warning: fewer than {MANAGERS_MIN} primaries remain, so there is no automatic failover for {} until you add a node",
            super::join_names(projects, ", ")
        ))
    }

    fn protected(&self) -> impl Iterator<Item = &Verdict> {
        let verdicts = self.0.iter().flat_map(|status| &status.availability);
        verdicts.filter(|verdict| verdict.required && verdict.outcome == FailureOutcome::Survives)
    }
}

fn describe_loss(before: &Verdict, now: &Verdict) -> Option<String> {
    if let Some(cause) = now.causes.first() {
        return Some(format!("{}: {}", now.summary(), cause.reason));
    }
    let survived_zones = before.zones.as_ref().is_some_and(|it| it.required && it.causes.is_empty());
    let zones = now.zones.as_ref().filter(|_| survived_zones)?;
    Some(format!("{}: {}", zones.summary(&now.project), zones.causes.first()?.reason))
}
