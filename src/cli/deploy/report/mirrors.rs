//! Tells the user whether a deployed project's volumes have their second copy.

use std::time::Duration;

use mill_api::Api;
use mill_api::deploys::Deploy;
use mill_api::plan::WarningCode;
use mill_model::{ProjectSpec, ServiceSpec};

use crate::deploy::readiness::{self, Patience};
use crate::error::CliError;
use crate::storage::volumes::mirrors::{STALLED_AFTER, wait_or_warn};
use crate::ui::Ui;

/// Waits for a first mirror. One that is catching up after a failure doesn't hold up a deploy.
pub(crate) async fn wait(
    ui: &mut Ui<'_>,
    api: &Api,
    spec: &ProjectSpec,
    deploy: &Deploy,
) -> Result<(), CliError> {
    if !spec.services.iter().any(ServiceSpec::requires_high_availability) {
        return Ok(());
    }
    let is_first = deploy.warnings.iter().any(|warning| warning.code == WarningCode::FirstMirror);
    let stalled_after = if is_first { STALLED_AFTER } else { Duration::ZERO };
    wait_or_warn(ui, api, stalled_after, |volume| volume.project == spec.name).await?;

    // A volume that got its size has restarted its services.
    let has_volume = |it: &ServiceSpec| {
        it.container.persistent_volumes().next().is_some()
            || !it.container.options.anonymous_volumes.is_empty()
    };
    let restarted = readiness::services_of(spec, |it| is_first && has_volume(it));
    readiness::wait(ui, api, &restarted, Patience::default()).await
}
