//! Sends the data of a volume to the node that it moves to.

use mill_drivers_storage::tree::sync::Original;
use mill_drivers_system::error_chain;
use mill_drivers_system::files::off_thread;
use mill_model::{Timestamp, VolumeId};
use mill_rpc::v1::mirror_request::Kind;
use mill_rpc::v1::{MirrorRequest, MirrorResponse};
use mill_volume::{OperationError, OperationResult, Reply};
use tonic::{Code, Status};

use super::storage;
use crate::member::MemberContext;
use crate::volumes::Connection;
use crate::volumes::service::Streams;

pub(super) async fn execute(
    node: &MemberContext,
    id: &VolumeId,
    stamp: Option<Timestamp>,
    was_synced: bool,
    connection: Option<Box<Connection>>,
) -> OperationResult {
    let Some(Connection::Mirror(mut connection)) = connection.map(|boxed| *boxed) else {
        return Ok(Reply::Done);
    };
    let Err(status) = serve(node, id, stamp, was_synced, &mut connection).await else {
        return Ok(Reply::Done);
    };
    drop(connection.answers.send(Err(status.clone())).await);
    // The receiver reports a broken connection, and hangs up when a move is cancelled.
    if status.code() == Code::FailedPrecondition {
        Err(OperationError::failed(status.message()))
    } else {
        Ok(Reply::Done)
    }
}

async fn serve(
    node: &MemberContext,
    id: &VolumeId,
    stamp: Option<Timestamp>,
    was_synced: bool,
    Streams { requests, answers, .. }: &mut Streams<MirrorRequest, MirrorResponse>,
) -> Result<(), Status> {
    let failed = |error: &dyn std::error::Error| {
        Status::failed_precondition(format!("{} can't read {id}: {}", node.identity.name, error_chain(error)))
    };
    storage::require(node, id).await.map_err(|error| failed(&error))?;
    let volumes = &*node.outside.drivers.volumes;
    let opened =
        if was_synced { volumes.open_for_sync(id, stamp, true).await } else { volumes.open(id, stamp).await };
    let mounted = opened.map_err(|error| failed(&error))?;
    let mut original = Original::at(&mounted.path).map_err(|error| failed(&error))?;
    while let Some(request) = requests.message().await? {
        let is_last = match request.kind {
            Some(Kind::Inventory(part)) => {
                original.learn(&part).map_err(|error| failed(&error))?;
                continue;
            }
            Some(Kind::Pass(is_last)) => is_last,
            _ => return Err(Status::invalid_argument("this is neither an inventory nor a pass")),
        };
        let mut begins = Some(node.now());
        loop {
            let now = begins.take();
            let step = move || {
                now.map_or(Ok(()), |now| original.begin_pass(now, is_last))?;
                Ok((original.next_batch()?, original))
            };
            let (batch, back) = off_thread(step).await.flatten().map_err(|error| failed(&error))?;
            original = back;
            if batch.ends_pass {
                storage::require(node, id).await.map_err(|error| failed(&error))?;
            }
            answers
                .send(Ok(MirrorResponse { changes: batch.changes.into() }))
                .await
                .map_err(|_| Status::cancelled("the caller has disconnected"))?;
            if batch.ends_pass {
                break;
            }
        }
    }
    Ok(())
}
