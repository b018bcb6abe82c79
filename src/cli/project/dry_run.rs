//! Prints what a deploy would do.

use mill_api::Api;

use super::mounts;
use crate::config_file::Deployment;
use crate::error::CliError;
use crate::exit::Exit;
use crate::image::PendingBuilds;
use crate::render::plan::render;
use crate::ui::Ui;

const KEEPS_MAPPED_MODE: &str = "this project stays in mapped mode; to give its containers their own network, as Docker does, \
    add `x-mill: {network: private}` at the top of the file";

const KEEPS_STRICT_LIFECYCLE: &str = "deployed services keep the strict lifecycle, and are restarted when their checks fail; \
    for Docker's behaviour, add `x-mill: {lifecycle: docker}` at the top of the file";

/// Prints the plan of a deploy, and fails if it would be refused.
pub(crate) async fn show(
    ui: &mut Ui<'_>,
    api: &Api,
    deployment: &Deployment,
    builds: &PendingBuilds,
) -> Result<(), CliError> {
    let mut plan = api.plan(&deployment.request).await.map_err(|error| deployment.refused(error))?;
    builds.explain(&mut plan);
    deployment.locate_warnings(&mut plan.warnings);
    let drawn = &deployment.warnings.diagnostics.list;
    let new = plan.warnings.iter().filter(|it| it.diagnostic.as_ref().is_none_or(|it| !drawn.contains(it)));
    crate::follow::say_warnings(ui, &new.cloned().collect::<Vec<_>>())?;
    ui.answer_with_hints(&plan, render)?;
    mounts::explain(ui, deployment)?;
    if deployment.compose.as_ref().is_some_and(|project| project.conversion.keeps_mapped_mode) {
        ui.say(KEEPS_MAPPED_MODE)?;
    }
    if deployment.compose.as_ref().is_some_and(|project| project.conversion.keeps_strict_lifecycle) {
        ui.say(KEEPS_STRICT_LIFECYCLE)?;
    }
    if !plan.is_refused() {
        return Ok(());
    }
    // The document has the reasons, and a parser expects nothing after it.
    if ui.json {
        return Err(CliError::new(Exit::Refused, ""));
    }
    Err(CliError::new(Exit::Refused, format!("{} can't be deployed right now", plan.project))
        .because("some replicas can't be scheduled, as shown above")
        .hint("change the file or add capacity; nothing was changed"))
}
