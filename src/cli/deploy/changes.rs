//! Tells the user what a deploy that has begun changes.

use mill_api::Api;
use mill_api::deploys::{DIFF, Deploy, DiffKind, ServiceDiff, ServiceOutcome};

use crate::error::CliError;
use crate::ui::{Ui, escape};

/// Changed fields that a service's line names.
const FIELDS_SHOWN: usize = 12;

/// Prints the names of the changed fields. Their values could reach the log of a CI job.
pub(super) async fn show(ui: &mut Ui<'_>, api: &Api, deploy: &Deploy) -> Result<(), CliError> {
    let is_unchanged = deploy.ended_at.is_some()
        && deploy.services.iter().all(|service| service.outcome == ServiceOutcome::Unchanged);
    if ui.json || is_unchanged {
        return Ok(());
    }
    // The deploy has begun, so a node that can't answer is no reason to fail.
    let Ok(diff) = api.call(DIFF, &deploy.id, &()).await else { return Ok(()) };
    diff.changes.iter().try_for_each(|change| ui.say(&escape::line(&describe(change))))
}

fn describe(ServiceDiff { name, kind, fields }: &ServiceDiff) -> String {
    match kind {
        DiffKind::Added => format!("+ {name}"),
        DiffKind::Removed => format!("- {name}"),
        DiffKind::Changed => {
            let names: Vec<&str> =
                fields.iter().take(FIELDS_SHOWN).map(|change| change.field.as_str()).collect();
            match fields.len() - names.len() {
                0 => format!("~ {name}: {}", names.join(", ")),
                more => format!("~ {name}: {} and {more} more", names.join(", ")),
            }
        }
    }
}
