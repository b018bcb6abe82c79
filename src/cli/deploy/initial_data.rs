//! Fills the volumes of a new environment from the backups of another one.

use mill_api::Api;
use mill_api::names::in_mill;
use mill_api::transfers::{BEGIN, TransferKind, TransferRequest};
use mill_model::VolumeId;
use mill_model::text::short_id;
use mill_project::Deployment;
use mill_project::subjects::data::InitialData;

use crate::error::CliError;
use crate::storage::volumes::{self, seeds};
use crate::ui::Ui;

/// Restores into the volumes that don't exist, on the nodes that their services will get.
pub(super) async fn restore(
    ui: &mut Ui<'_>,
    api: &Api,
    data: &InitialData,
    deployment: &Deployment,
) -> Result<(), CliError> {
    for (name, backup) in &data.backups {
        let id = &VolumeId::new(&deployment.spec.name, name);
        if seeds::volumes_after_deletion(api, id).await?.iter().any(|volume| volume.id() == *id) {
            ui.say(&format!("the volume {id} exists, and keeps its data"))?;
            continue;
        }
        let mut users = deployment.spec.volume_users().filter_map(|user| {
            Some((user.name, user.container.persistent_volumes().find(|mount| mount.name == *name)?))
        });
        let Some((user, mount)) = users.next() else { continue };
        let plan = deployment.forecast(api).await?;
        let mut places = plan
            .services
            .iter()
            .filter(|service| service.name == *user)
            .flat_map(|service| &service.placements);

        let request = TransferRequest {
            node: places.next().map(|place| place.node.clone()),
            size: mount.size(),
            backup: Some(backup.id.clone()),
            only_new: true,
            clean_task: deployment.environment().and_then(|it| in_mill(it.clean_task.as_ref()?).parse().ok()),
            ..volumes::transfer::request(TransferKind::Restore)
        };
        let begun = api.call(BEGIN, id, &request).await?;
        ui.say(&format!("restoring the backup {} from {} into {id}", short_id(&backup.id), backup.at))?;
        volumes::transfer::follow(ui, api, id, begun)
            .await
            .map_err(|error| error.if_interrupted("nothing was deployed"))?;
    }
    Ok(())
}
