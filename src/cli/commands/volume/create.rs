//! Implements `mill volume create`, and creates the volumes that hold a project's local data.

use std::io::Cursor;

use clap::Args;
use mill_api::Api;
use mill_api::transfers::{BEGIN, TransferRequest, UploadQuery};
use mill_local::tree::archive;
use mill_model::{Bytes, NodeName};

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::name_args::VolumeArg;
use crate::storage::volumes::seeds::{new_volume, volumes_after_deletion};
use crate::storage::volumes::transfer::follow;
use crate::storage::volumes::upload::upload;
use crate::ui::Ui;

/// A tar archive without entries: its two end blocks.
const EMPTY_ARCHIVE: [u8; 1024] = [0; 1024];

/// Create an empty volume
///
/// A deploy creates the volumes that it needs, except those that a Compose file marks as `external`. The project needn't
/// exist. The command succeeds without a change if the volume exists.
#[derive(Debug, Args)]
pub(super) struct CreateArgs {
    /// The volume, as `PROJECT/NAME`, or as `NAME` in the project's directory
    volume: VolumeArg,

    /// Volume size, such as 10G (default: no limit)
    #[arg(long)]
    size: Option<Bytes>,

    /// Node for the volume (default: that of the project's other volumes, else the eligible node with the most free memory)
    #[arg(long)]
    node: Option<NodeName>,

    #[command(flatten)]
    pub(super) reach: ConnectionArgs,
}

pub(super) async fn run(
    ui: &mut Ui<'_>,
    api: &Api,
    invocation: &Invocation,
    args: &CreateArgs,
) -> Result<(), CliError> {
    let id = &args.volume.resolve(invocation)?;
    crate::ui::target_line::announce(ui, Some(&id.project))?;
    let volumes = volumes_after_deletion(api, id).await?;
    if !volumes.iter().any(|volume| volume.id() == *id) {
        // A service's volumes must be on one node.
        let sibling = volumes.iter().find(|volume| volume.id().project == id.project && !volume.node_removed);
        let node = args.node.clone().or_else(|| Some(sibling?.node.clone()));
        let request = TransferRequest { size: args.size, ..new_volume(node) };
        let begun = api.call(BEGIN, id, &request).await?;
        let query = UploadQuery { allow_empty: true, ..UploadQuery::default() };
        let failed = |error| CliError::new(Exit::Failed, format!("{id} wasn't created")).source(&error);
        upload(api, id, query, archive::read(Cursor::new(EMPTY_ARCHIVE)), failed).await?;
        follow(ui, api, id, begun).await?;
    }
    let volume = api.clone().consistent().call(mill_api::volumes::GET, id, &()).await?;
    ui.answer(&volume, |volume, _| format!("{id} is on {}\n", volume.node))
}
