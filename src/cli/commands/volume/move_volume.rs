//! Implements `mill volume move`, and follows a transfer of any kind to its end.

use clap::Args;
use mill_api::transfers::{BEGIN, TransferKind, TransferRequest};
use mill_api::{Api, volumes};
use mill_model::text::space;
use mill_model::{Bytes, NodeName};

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::name_args::VolumeArg;
use crate::storage::volumes::transfer::{finish, names, request};
use crate::ui::Ui;

/// Move a volume and its services to another node, or change its size
///
/// Copies the files while the services run, stops the services, copies the last changes, and starts them on the new
/// node. A cloud volume is reattached instead of copied, and a move to a mirror's node copies nothing.
/// Other volumes that the services need move too. Ctrl-C leaves
/// the move running; use `mill volume cancel` to cancel it.
///
/// To give a volume a size or to shrink it, name its present node and pass `--size`.
#[derive(Debug, Args)]
pub(crate) struct MoveArgs {
    /// The volume, as `PROJECT/NAME`, or as `NAME` in the project's directory
    volume: VolumeArg,

    /// Destination node (default: that of its mirror or standby copy, else the eligible node with the most free memory)
    node: Option<NodeName>,

    /// Size of the volume after the move, such as 10G
    #[arg(long)]
    size: Option<Bytes>,

    /// Don't wait for the operation to finish
    #[arg(short, long)]
    detach: bool,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn move_volume(
    ui: &mut Ui<'_>,
    api: &Api,
    invocation: &Invocation,
    args: &MoveArgs,
) -> Result<(), CliError> {
    let MoveArgs { node, size, .. } = args;
    let id = &args.volume.resolve(invocation)?;
    let volume = api.call(volumes::GET, id, &()).await?;
    if node.as_ref() == Some(&volume.node)
        && size.is_none_or(|size| Some(size) == volume.size.nonzero())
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
    if node.as_ref() == Some(&volume.node)
        && let (Some(size), Some(used)) = (*size, volume.used)
        && size < used
    {
        return Err(CliError::new(Exit::Refused, format!("a size of {size} is too small for {id}"))
            .because(format!("it has {} of data", space(used.0)))
            .hint("choose a size with room for the data to grow"));
    }
    let begun = api
        .call(BEGIN, id, &TransferRequest { node: node.clone(), size: *size, ..request(TransferKind::Move) })
        .await?;
    if args.detach {
        return ui.answer(&begun, |it, _| format!("{} is being moved to {}\n", names(it), it.to));
    }
    match size {
        Some(size) if begun.to == volume.node => ui.say(&format!("copying {id} into a volume of {size}"))?,
        _ => ui.say(&format!("copying {} from {} to {}", names(&begun), volume.node, begun.to))?,
    }
    finish(ui, api, id, begun).await
}
