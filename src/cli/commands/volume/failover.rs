//! Implements `mill volume failover` and `confirm`.

use std::time::Duration;

use clap::Args;
use mill_api::Api;
use mill_api::standbys::{CONFIRM, FAIL_OVER, FailoverPreview, PREVIEW};
use mill_model::VolumeId;

use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::name_args::VolumeArg;
use crate::ui::{Ui, duration};
use crate::volumes::transfer::{follow, names};

/// Start a volume's services on its standby copy, after its node or its disk has failed
///
/// Shows how much time is lost, and asks. Volumes that are synced together fail over together. If the old node returns,
/// it stops the old containers and sets their data aside. While the node is up and has the data, use `mill volume move`, which loses nothing.
#[derive(Debug, Args)]
pub(super) struct FailoverArgs {
    /// The volume, as `PROJECT/NAME`, or as `NAME` in the project's directory
    volume: VolumeArg,

    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    pub(super) reach: ConnectionArgs,
}

pub(super) async fn run(
    ui: &mut Ui<'_>,
    api: &Api,
    invocation: &Invocation,
    args: &FailoverArgs,
) -> Result<(), CliError> {
    let id = &args.volume.resolve(invocation)?;
    let preview = api.call(PREVIEW, id, &()).await?;
    explain(id, &preview).iter().try_for_each(|line| ui.say(line))?;
    ui.confirm(&format!("Fail over to {}?", preview.to), args.yes)?;
    let begun = api.call(FAIL_OVER, id, &()).await?;
    let done = follow(ui, api, id, begun).await?;
    ui.answer(&done, |done, _| {
        let verb = if done.volumes.len() == 1 { "is" } else { "are" };
        format!("{} {verb} on {} now\n", names(done), done.to)
    })
}

pub(super) async fn confirm(ui: &mut Ui<'_>, api: &Api, id: &VolumeId, yes: bool) -> Result<(), CliError> {
    let question = format!(
        "If {id} has failed over, or this node was restored from a snapshot, its data here is outdated, and may replace a newer standby copy. Start its services?"
    );
    ui.confirm(&question, yes)?;
    let volume = api.call(CONFIRM, id, &()).await?;
    ui.line(&volume, |volume, _| format!("the services of {id} may start on {}", volume.node))
}

fn explain(id: &VolumeId, preview: &FailoverPreview) -> Vec<String> {
    let FailoverPreview { from, to, synced_at, .. } = preview;
    let volumes: Vec<String> =
        preview.volumes.iter().map(|name| VolumeId::new(&id.project, name).to_string()).collect();
    let mut lines = vec![
        format!("{to} has the data of {} as of {synced_at}", volumes.join(", ")),
        format!(
            "about {} of writes will be lost, and more if {from} still serves clients; they stay on its disk",
            duration(Duration::from_millis(preview.lost_ms))
        ),
    ];
    if preview.may_still_run {
        lines.push(format!(
            "warning: only the daemon of {from} is down. Its containers still accept writes until that starts again or the machine is shut down"
        ));
    }
    lines
}
