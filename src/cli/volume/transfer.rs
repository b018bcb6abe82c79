//! Implements `mill volume move`, and follows a transfer of any kind to its end.

use std::time::Duration;

use clap::Args;
use mill_api::transfers::{
    BEGIN, GET, Transfer, TransferKind, TransferQuery, TransferRequest, TransferState,
};
use mill_api::{Api, volumes};
use mill_model::text::space;
use mill_model::{Bytes, NodeName, VolumeId};
use tokio::time::{Instant, sleep};

use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::exit::Exit;
use crate::follow::interrupted;
use crate::invocation::Invocation;
use crate::names::VolumeArg;
use crate::ui::{Ui, duration};

/// Interval for looking at the cluster. It is short because a person waits.
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Interval for saying how much is copied.
pub(crate) const PROGRESS_EVERY: Duration = Duration::from_secs(5);

/// Time that services have to become healthy with their new data, as a deploy gives them by default.
const HEALTHY_WITHIN: Duration = mill_model::spec::defaults::UPDATE_DEADLINE;

/// Move a volume and its services to another node
///
/// Copies the files while the services run, stops the services, copies the last changes, and starts them on the new
/// node. A cloud volume is reattached instead of copied. Other volumes that the services need move too. Ctrl-C leaves
/// the move running; use `mill volume cancel` to cancel it.
#[derive(Debug, Args)]
pub(super) struct MoveArgs {
    /// The volume, as `PROJECT/NAME`, or as `NAME` in the project's directory
    volume: VolumeArg,

    /// Destination node (default: that of its standby copy, else the eligible node with the most free memory)
    node: Option<NodeName>,

    /// Volume size on the new node, such as 10G
    #[arg(long)]
    size: Option<Bytes>,

    /// Don't wait for the operation to finish
    #[arg(short, long)]
    detach: bool,

    #[command(flatten)]
    pub(super) reach: ConnectionArgs,
}

pub(crate) const fn request(kind: TransferKind) -> TransferRequest {
    TransferRequest {
        kind,
        node: None,
        size: None,
        backup: None,
        together: false,
        only_new: false,
        clean_task: None,
    }
}

pub(super) async fn move_volume(
    ui: &mut Ui<'_>,
    api: &Api,
    invocation: &Invocation,
    args: &MoveArgs,
) -> Result<(), CliError> {
    let MoveArgs { node, size, .. } = args;
    let id = &args.volume.resolve(invocation)?;
    let volume = api.call(volumes::GET, id, &()).await?;
    if node.as_ref() == Some(&volume.node)
        && size.is_none()
        && !volume.node_removed
        && volume.moving_to.is_none()
    {
        return ui.answer(&volume, |volume, _| format!("{id} is on {} already\n", volume.node));
    }
    if volume.cloud.is_some() {
        if size.is_some() {
            return Err(CliError::usage("a cloud volume keeps its size in a move")
                .hint("a larger `size` in its config enlarges it"));
        }
        let request = volumes::ReleaseRequest { node: node.clone(), force: false };
        return super::release::release(ui, api, id, &request, args.detach).await;
    }
    let begun = api
        .call(BEGIN, id, &TransferRequest { node: node.clone(), size: *size, ..request(TransferKind::Move) })
        .await?;
    if args.detach {
        return ui.answer(&begun, |it, _| format!("{} is being moved to {}\n", names(it), it.to));
    }
    ui.say(&format!("copying {} from {} to {}", names(&begun), volume.node, begun.to))?;
    finish(ui, api, id, begun).await
}

/// Follows a transfer, and answers with its outcome.
pub(super) async fn finish(
    ui: &mut Ui<'_>,
    api: &Api,
    id: &VolumeId,
    begun: Transfer,
) -> Result<(), CliError> {
    let done = follow(ui, api, id, begun).await?;
    ui.answer(&done, |done, _| {
        let gap = done
            .gap_ms
            .map(|gap| format!("; its services were down for {}", duration(Duration::from_millis(gap))));
        let what = match (done.kind, done.volumes.len()) {
            (TransferKind::Move, 1) => "is on",
            (TransferKind::Move, _) => "are on",
            (_, 1) => "has its new data on",
            _ => "have their new data on",
        };
        format!(
            "{} {what} {} ({} copied){}\n",
            names(done),
            done.to,
            space(done.bytes.0),
            gap.unwrap_or_default()
        )
    })
}

/// Waits until a transfer is done and its services are healthy, and tells of each stage.
pub(crate) async fn follow(
    ui: &mut Ui<'_>,
    api: &Api,
    id: &VolumeId,
    mut transfer: Transfer,
) -> Result<Transfer, CliError> {
    let mut interrupted = std::pin::pin!(interrupted());
    let (mut said, mut said_at) = (None, Instant::now());
    let mut was_done = false;
    loop {
        // This comes before the wait for the services, which may never become healthy with the new data.
        if transfer.state == TransferState::Done && !was_done {
            was_done = true;
            super::replaced::explain_undo(ui, api, id, &transfer).await?;
        }
        let stage = match transfer.state {
            TransferState::Failed | TransferState::Cancelled => return Err(failure(&transfer)),
            TransferState::Done if transfer.starting.is_empty() => return Ok(transfer),
            TransferState::Done => Some(format!("starting {} on {}", list(&transfer.starting), transfer.to)),
            _ if transfer.reason.is_some() => {
                transfer.reason.as_ref().map(|reason| format!("waiting: {reason}"))
            }
            TransferState::Paused => Some("stopping the services that use the volume".to_owned()),
            TransferState::Copying | TransferState::Copied => None,
        };
        if stage != said || stage.is_none() && said_at.elapsed() >= PROGRESS_EVERY {
            ui.say(&stage.clone().unwrap_or_else(|| format!("{} copied", space(transfer.bytes.0))))?;
            (said, said_at) = (stage, Instant::now());
        }
        if let Some(service) = transfer.starting.first().filter(|_| said_at.elapsed() >= HEALTHY_WITHIN) {
            return Err(CliError::new(
                Exit::Failed,
                format!("{id} has its data on {}, but {service} isn't healthy", transfer.to),
            )
            .hint(format!("`mill why {}/{service}` says why", transfer.project)));
        }
        let look = async {
            sleep(LOOK_EVERY).await;
            api.call(GET, id, &TransferQuery { id: Some(transfer.id) }).await
        };
        tokio::select! {
            answer = look => match answer {
                Ok(now) => transfer = now,
                Err(error) if error.is_transient() => {}
                Err(error) => return Err(error.into()),
            },
            () = &mut interrupted => return Err(detached(id, was_done)),
        }
    }
}

/// Describes what is left after Ctrl-C. A transfer that is done can't be cancelled, although its services are still starting.
fn detached(id: &VolumeId, is_done: bool) -> CliError {
    if is_done {
        return CliError::new(Exit::Interrupted, format!("stopped waiting for the services of {id}"))
            .because("the operation is complete, and they are starting")
            .hint("`mill status` shows their health");
    }
    CliError::new(Exit::Interrupted, "the operation continues in the background")
        .hint(format!("`mill volume list` shows where {id} is; until the operation is complete, `mill volume cancel {id}` cancels it"))
}

pub(crate) fn failure(transfer: &Transfer) -> CliError {
    let (what, hint) = match transfer.kind {
        _ if transfer.failover => {
            ("didn't fail over", "the volume still belongs to its old node; fix the cause and try again")
        }
        TransferKind::Move => {
            ("wasn't moved", "the volume is still on its original node, with all of its data")
        }
        TransferKind::Restore => ("wasn't restored", "the volume's data is unchanged"),
        TransferKind::Import => ("wasn't imported", "the volume's data is unchanged"),
        TransferKind::Verify => (
            "can't be restored from this backup",
            "fix the cause; if data is missing or damaged, `mill volume backup VOLUME` sends it again",
        ),
    };
    CliError::new(Exit::Failed, format!("{} {what}", names(transfer)))
        .because(transfer.reason.as_deref().unwrap_or("it was cancelled"))
        .hint(hint)
}

pub(super) fn names(transfer: &Transfer) -> String {
    list(&transfer.volumes.iter().map(|name| VolumeId::new(&transfer.project, name)).collect::<Vec<_>>())
}

fn list(names: &[impl ToString]) -> String {
    names.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
