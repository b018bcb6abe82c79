//! Implements `mill backup dismiss`.

use clap::Args;
use mill_api::Api;
use mill_api::backups::DISMISS;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::source::name_args::VolumeArg;
use crate::ui::Ui;

/// Accept that a volume's backups have shrunk or stopped
///
/// Needs an admin. The problem ends, and the last good backup expires like any other.
#[derive(Debug, Args)]
pub(super) struct DismissArgs {
    /// The volume, as `PROJECT/NAME` or `NAME`
    volume: VolumeArg,

    #[command(flatten)]
    pub(super) reach: ConnectionArgs,
}

pub(super) async fn run(
    ui: &mut Ui<'_>,
    api: &Api,
    invocation: &Invocation,
    args: &DismissArgs,
) -> Result<(), CliError> {
    let id = args.volume.resolve(invocation)?;
    let answer = api.call(DISMISS, &id, &()).await?;
    ui.answer(&answer, |_, _| format!("dismissed the backup problems of {id}\n"))
}
