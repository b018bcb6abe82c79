//! Sends a request to the cloud provider.

use mill_drivers_system::error_chain;
use mill_volume::{CloudOperation, ErrorKind, OperationError, OperationResult, Reply};
use tracing::info;

use super::failed;
use crate::credentials::account;
use crate::member::MemberContext;

pub(super) async fn execute(node: &MemberContext, operation: CloudOperation) -> OperationResult {
    let drivers = &node.outside.drivers;
    let account = account(&node.cluster(), &*drivers.seal).map_err(failed)?;
    let cloud = &*drivers.cloud;
    let answer = match operation {
        CloudOperation::FindByName(name) => {
            cloud.volumes(&account, Some(&name)).await.map(|mut found| Reply::Listing(found.pop()))
        }
        CloudOperation::FindById(id) => cloud.volume(&account, &id).await.map(Reply::Listing),
        CloudOperation::Create { name, size, near } => {
            info!(volume = name, %size, "asking the provider for a new volume");
            cloud.create(&account, &name, size, &near).await.map(|created| Reply::Listing(Some(created)))
        }
        CloudOperation::Change(volume, change) => {
            info!(volume = volume.name, ?change, "asking the provider");
            cloud.change(&account, &volume, change).await.map(|()| Reply::Done)
        }
    };
    answer.map_err(|error| {
        OperationError::new(
            error.retry_after().map_or(ErrorKind::Failed, ErrorKind::Throttled),
            error_chain(&error),
        )
    })
}
