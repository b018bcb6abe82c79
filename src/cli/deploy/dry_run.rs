//! Prints a plan instead of applying it.

use mill_compose::{LocalMount, MountKind};
use mill_model::names::VolumeName;
use mill_project::subjects::mounts;
use mill_project::{Action, Audience, Deployment, Finding, Plan, Step};

use super::{follow, review};
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::{Ui, escape, render};

const KEEPS_MAPPED_MODE: &str = "this project stays in mapped mode; to give its containers their own network, as Docker does, \
    add `x-mill: {network: private}` at the top of the file";

const KEEPS_STRICT_LIFECYCLE: &str = "deployed services keep the strict lifecycle, and are restarted when their checks fail; \
    for Docker's behaviour, add `x-mill: {lifecycle: docker}` at the top of the file";

/// Prints the plan, and fails if it would be refused.
pub(crate) fn print(ui: &mut Ui<'_>, mut plan: Plan) -> Result<(), CliError> {
    review::require_request(ui, &mut plan)?;
    // A parser expects one document.
    if ui.json {
        review::require_no_refusal(&plan)?;
    }
    let action = |finding: &Finding, audience| finding.kind.level().action(audience);
    let own = || {
        let printable = plan.findings.iter().filter(|it| action(it, Audience::Terminal) != Action::Refuse);
        printable.filter(|finding| !finding.is_from_cluster)
    };
    review::print(ui, own())?;

    let Some(mut forecast) = plan.forecast.clone() else { return review::require_no_refusal(&plan) };
    follow::say_warnings(
        ui,
        &forecast.warnings.iter().filter(|it| !has_drawn(&plan, it)).cloned().collect::<Vec<_>>(),
    )?;
    forecast
        .warnings
        .extend(own().filter(|it| action(it, Audience::Terminal) >= Action::Warn).map(Finding::to_warning));
    ui.answer_with_hints(&forecast, render::plan::render)?;
    print_steps(ui, &forecast.back_up_first, &plan.steps)?;
    explain_defaults(ui, &plan.deployment)?;

    review::require_no_refusal(&plan)?;
    if plan.findings.iter().any(|finding| action(finding, Audience::Script) == Action::RequireYes) {
        ui.say("this deploy needs confirmation: on a terminal, or with `--yes`")?;
    }
    if !forecast.is_refused() {
        return Ok(());
    }
    // The document has the reasons.
    if ui.json {
        return Err(CliError::new(Exit::Refused, ""));
    }
    Err(CliError::new(Exit::Refused, format!("{} can't be deployed right now", forecast.project))
        .because("some replicas can't be scheduled, as shown above")
        .hint("change the file or add capacity; nothing was changed"))
}

fn has_drawn(plan: &Plan, warning: &mill_api::plan::Warning) -> bool {
    warning.diagnostic.as_ref().is_some_and(|it| plan.deployment.warnings.diagnostics.list.contains(it))
}

fn print_steps(ui: &mut Ui<'_>, backups: &[VolumeName], steps: &[Step]) -> Result<(), CliError> {
    let backups = backups.iter().map(|name| format!("back up the volume {name}"));
    let lines: Vec<String> = backups.chain(steps.iter().flat_map(Step::describe)).collect();
    if !lines.is_empty() {
        ui.say("before the deploy:")?;
    }
    lines.iter().try_for_each(|line| ui.say(&format!("  {}", escape::line(line))))
}

/// Prints the kind of each mounted path with its reason, and the defaults that the project keeps from an earlier version.
fn explain_defaults(ui: &mut Ui<'_>, deployment: &Deployment) -> Result<(), CliError> {
    let all = mounts::local_mounts(deployment);
    if let Some(width) = all.iter().map(|mount| mount.source.chars().count()).max() {
        ui.say("mounts:")?;
        for LocalMount { source, kind, reason, .. } in all {
            let effect = match kind {
                MountKind::Content => "uploaded with each deploy",
                MountKind::Data => "copied once into a volume",
                MountKind::Host => "mounted from the node",
            };
            ui.say(&format!(
                "  {:width$}  {:7}  {effect}, because {reason}",
                escape::line(source),
                kind.word()
            ))?;
        }
    }

    let Some(project) = &deployment.compose else { return Ok(()) };
    if project.conversion.keeps_mapped_mode {
        ui.say(KEEPS_MAPPED_MODE)?;
    }
    if project.conversion.keeps_strict_lifecycle {
        ui.say(KEEPS_STRICT_LIFECYCLE)?;
    }
    Ok(())
}
