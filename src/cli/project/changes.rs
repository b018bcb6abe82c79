//! Tells the user what a deploy changes.

use mill_api::Api;
use mill_api::deploys::{DIFF, Deploy, DiffKind, ServiceDiff, ServiceOutcome};
use mill_api::plan::{Warning, WarningCode};
use mill_local::git::{self, Ancestry};
use mill_model::Commit;

use crate::config_file::Deployment;
use crate::error::CliError;
use crate::escape;
use crate::ui::Ui;
use crate::workload::deployed_spec;

/// Changed fields that a service's line names.
const FIELDS_SHOWN: usize = 12;

/// Prints the names of the changed fields. Their values could reach the log of a CI job.
pub(super) async fn show(
    ui: &mut Ui<'_>,
    api: &Api,
    deployment: &Deployment,
    deploy: &Deploy,
) -> Result<(), CliError> {
    let is_unchanged = deploy.ended_at.is_some()
        && deploy.services.iter().all(|service| service.outcome == ServiceOutcome::Unchanged);
    if ui.json || is_unchanged {
        return Ok(());
    }
    // The deploy has begun, so a node that can't answer is no reason to fail.
    let Ok(diff) = api.call(DIFF, &deploy.id, &()).await else { return Ok(()) };
    let added = diff.changes.iter().filter(|change| change.kind == DiffKind::Added).count();
    if diff.changes.is_empty() || added == diff.changes.len() && added == deployment.spec.workloads().count()
    {
        return Ok(());
    }

    ui.say("changes:")?;
    for change in &diff.changes {
        ui.say(&format!("  {}", escape::line(&describe(change))))?;
    }
    for change in diff.changes.iter().filter(|change| has_avoidable_downtime(deployment, change)) {
        ui.say(&format!(
            "note: {} is offline during each update; if two containers can use its files at once, add `deploy: {{update_config: {{order: start-first}}}}`",
            change.name
        ))?;
    }
    Ok(())
}

/// Returns a warning if the deploy would undo the deployed commit.
pub(super) async fn older_commit(deployment: &Deployment, deployed: Option<&Commit>) -> Option<Warning> {
    let (own, deployed) = deployment.request.commit.as_ref().zip(deployed)?;
    // The branch of a pull request is often rewritten.
    if own.id == deployed.id || deployment.is_preview() {
        return None;
    }
    let relation = match git::ancestry(&deployment.directory, deployed).await? {
        Ancestry::Contains => return None,
        Ancestry::Older => "is older than",
        Ancestry::Lacks => "doesn't contain",
    };
    let message =
        format!("your commit {own} {relation} the deployed commit {deployed} ({})", deployed.message);
    Some(Warning::new(
        WarningCode::Other,
        escape::line(&message),
        "unless you mean to undo that commit, run `git pull` first",
    ))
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

fn has_avoidable_downtime(deployment: &Deployment, change: &ServiceDiff) -> bool {
    let is_update = change.kind == DiffKind::Changed
        && change.fields.iter().any(|it| it.field == "image" || it.field.starts_with("file"));
    is_update
        && deployment.compose.is_some()
        && deployment.spec.service(&change.name).is_some_and(|service| {
            !service.routes.is_empty()
                && service.replicas == 1
                && service.stops_first()
                && !service.container.has_anonymous_volumes()
        })
}

/// Returns true if there are any.
pub(crate) fn warn_of_removed_passwords(ui: &mut Ui<'_>, deployment: &Deployment) -> Result<bool, CliError> {
    let removed: Vec<String> =
        deployment.compose.iter().flat_map(|project| project.model.removed_passwords()).collect();
    for name in &removed {
        ui.say(&format!("warning: {name} was removed from the env file, so this deploy unsets it\n   hint: `mill secret get {}/{name}` still shows its last value", deployment.spec.name))?;
    }
    Ok(!removed.is_empty())
}

/// Warns of the passwords that a service has from an `env_file`, and loses because this machine's file lacks them. Returns true if there are any.
pub(super) async fn warn_of_absent_passwords(
    ui: &mut Ui<'_>,
    api: &Api,
    deployment: &Deployment,
) -> Result<bool, CliError> {
    let Some(project) = &deployment.compose else { return Ok(false) };
    let absent = &project.model.absent_passwords() - &project.model.removed_passwords();
    if absent.is_empty() {
        return Ok(false);
    }
    let Some(deployed) = deployed_spec(api, &deployment.spec.name).await? else { return Ok(false) };
    let mut loses_any = false;
    for (service, new, _) in deployment.spec.workloads() {
        let old = deployed.workloads().filter(|(name, ..)| *name == service).flat_map(|(_, old, _)| &old.env);
        for name in old
            .map(|it| &it.name)
            .filter(|name| absent.contains(*name) && new.env.iter().all(|it| it.name != **name))
        {
            ui.say(&format!("warning: {service} loses {name}, which this machine's env file lacks\n   hint: `mill secret get {}/{name}` shows its value", deployed.name))?;
            loses_any = true;
        }
    }
    Ok(loses_any)
}
