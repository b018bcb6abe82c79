//! Stores the syncs that a volume's node sends to its standby copy.

use std::io;

use mill_drivers_storage::volumes::StandbyCopy;
use mill_drivers_system::error_chain;
use mill_drivers_system::files::off_thread;
use mill_model::VolumeId;
use mill_rpc::v1::standby_request::Kind as Request;
use mill_rpc::v1::standby_response::Kind as Answer;
use mill_rpc::v1::{StandbyRequest, StandbyResponse};
use mill_volume::{OperationError, OperationResult, Reply, StandbyTarget};
use tonic::{Code, Status};

use super::receive::inventory;
use crate::member::MemberContext;
use crate::volumes::Connection;
use crate::volumes::service::Streams;

/// `start` has the copy and the serial of the first sync.
pub(super) async fn keep(
    node: &MemberContext,
    id: &VolumeId,
    start: (StandbyTarget, u64),
    connection: Option<Box<Connection>>,
) -> OperationResult {
    let Some(Connection::Standby(mut streams)) = connection.map(|boxed| *boxed) else {
        return Ok(Reply::Done);
    };
    match serve(node, id, start, &mut streams).await {
        Err(status) if status.code() == Code::FailedPrecondition => {
            drop(streams.answers.send(Err(status.clone())).await);
            Err(OperationError::failed(status.message()))
        }
        // The other node reports a broken connection.
        _ => Ok(Reply::Done),
    }
}

async fn serve(
    node: &MemberContext,
    id: &VolumeId,
    (StandbyTarget { copy, committed }, mut serial): (StandbyTarget, u64),
    Streams { requests, answers, .. }: &mut Streams<StandbyRequest, StandbyResponse>,
) -> Result<(), Status> {
    let failed = |error: &dyn std::error::Error| {
        Status::failed_precondition(format!(
            "{} can't store {id}: {}",
            node.identity.name,
            error_chain(error)
        ))
    };
    let answer = async |kind| {
        let sent = answers.send(Ok(StandbyResponse { kind: Some(kind) })).await;
        sent.map_err(|_| Status::cancelled("the caller has disconnected"))
    };
    let volumes = &*node.outside.drivers.volumes;
    let mut standby = volumes.open_standby(id, copy, committed).await.map_err(|error| failed(&error))?;
    for part in inventory(standby.data().to_owned()).await.map_err(|error| failed(&error))? {
        answer(Answer::Inventory(part.into())).await?;
    }
    answer(Answer::Done(true)).await?;
    while let Some(StandbyRequest { kind: Some(request) }) = requests.message().await? {
        let is_applied = matches!(request, Request::Apply(_));
        let is_answered = is_applied || matches!(request, Request::Seal(_));
        let work = move || execute(&mut standby, serial, request).map(|()| standby);
        standby = off_thread(work).await.flatten().map_err(|error| failed(&error))?;
        serial += u64::from(is_applied);
        if is_answered {
            answer(Answer::Done(true)).await?;
        }
    }
    Ok(())
}

fn execute(standby: &mut StandbyCopy, serial: u64, request: Request) -> io::Result<()> {
    match request {
        Request::Changes(changes) => standby.write(serial, &changes),
        Request::EndPass(_) => standby.end_pass(),
        Request::Seal(_) => standby.seal(serial),
        Request::Apply(_) => standby.settle(Some(serial)),
        Request::Open(_) => Err(io::Error::other("the copy is open already")),
    }
}
