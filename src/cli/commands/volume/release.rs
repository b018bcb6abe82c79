//! Implements `mill volume release`, and `move` and `cancel` for cloud volumes.

use clap::Args;
use mill_api::Api;
use mill_api::volumes::{GET, RELEASE, ReleaseRequest, Volume};
use mill_model::{NodeName, VolumeId};
use tokio::time::{Instant, sleep};

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::name_args::VolumeArg;
use crate::storage::volumes::transfer::LOOK_EVERY;
use crate::ui::signals::interrupted;
use crate::ui::{Ui, duration};

/// Detach a cloud volume now and attach it to another node
///
/// Without this command, a volume fails over automatically when its node has been down for 30 seconds and the provider
/// confirms the detach.
#[derive(Debug, Args)]
pub(super) struct ReleaseArgs {
    /// The volume, as `PROJECT/NAME`, or as `NAME` in the project's directory
    volume: VolumeArg,

    /// Destination node (default: the eligible node with the most free memory)
    node: Option<NodeName>,

    /// Don't wait for the provider to confirm the detach. Use only if you are sure that the old node is powered off
    #[arg(long)]
    force: bool,

    /// Skip the confirmation of `--force`
    #[arg(short, long)]
    yes: bool,

    /// Don't wait for the operation to finish
    #[arg(short, long)]
    detach: bool,

    #[command(flatten)]
    pub(super) reach: ConnectionArgs,
}

pub(super) async fn run(
    ui: &mut Ui<'_>,
    api: &Api,
    invocation: &Invocation,
    args: &ReleaseArgs,
) -> Result<(), CliError> {
    let ReleaseArgs { node, force, yes, detach, .. } = args;
    let id = &args.volume.resolve(invocation)?;
    let volume = api.call(GET, id, &()).await?;
    if *force && volume.cloud.is_some() && !volume.deleted {
        ui.confirm(
            &format!(
                "If {} still writes to {id}, that may corrupt the volume. Is that node off?",
                volume.node
            ),
            *yes,
        )?;
    }
    release(ui, api, id, &ReleaseRequest { node: node.clone(), force: *force }, *detach).await
}

/// Gives the volume to a node, and waits until that has mounted it.
pub(super) async fn release(
    ui: &mut Ui<'_>,
    api: &Api,
    id: &VolumeId,
    request: &ReleaseRequest,
    detach: bool,
) -> Result<(), CliError> {
    let (begun, mut volume) = (Instant::now(), api.call(RELEASE, id, request).await?);
    let to = volume.moving_to.clone().unwrap_or_else(|| volume.node.clone());
    if volume.deleted {
        return ui.answer(&volume, |_, _| format!("unregistered {id}; delete it at the provider\n"));
    }
    if detach {
        return ui.answer(&volume, |_, _| format!("{id} is being moved to {to}\n"));
    }
    let (mut interrupted, mut said) = (std::pin::pin!(interrupted()), None);
    while let Some(stage) = stage(&volume) {
        if said.replace(stage.clone()).as_ref() != Some(&stage) {
            ui.say(&stage)?;
        }
        let look = async {
            sleep(LOOK_EVERY).await;
            api.call(GET, id, &()).await
        };
        tokio::select! {
            answer = look => match answer {
                Ok(now) => volume = now,
                Err(error) if error.is_transient() => {}
                Err(error) => return Err(error.into()),
            },
            () = &mut interrupted => {
                return Err(CliError::new(Exit::Interrupted, "the operation continues in the background")
                    .hint(format!("`mill volume list` shows where {id} is; `mill volume cancel {id}` cancels the move until the volume is detached")));
            }
        }
    }
    if volume.node != to {
        return Err(CliError::new(Exit::Failed, format!("{id} is on {}, not on {to}", volume.node))
            .because("the move was cancelled, or one of the two nodes changed its state")
            .hint("`mill nodes` shows which are up"));
    }
    ui.answer(&volume, |_, _| format!("{id} is on {to} after {}\n", duration(begun.elapsed())))
}

fn stage(volume: &Volume) -> Option<String> {
    let cloud = volume.cloud.as_ref()?;
    let waits = format!("waiting for {}", cloud.waits_for.as_ref()?);
    Some(cloud.trouble.iter().fold(waits, |waits, trouble| format!("{waits}: {trouble}")))
}
