//! Implements `mill volume failover` and `confirm`.

use std::time::Duration;

use clap::Args;
use mill_api::nodes::NodeState;
use mill_api::standbys::{CONFIRM, FAIL_OVER, FailoverPreview, PREVIEW};
use mill_api::transfers::Transfer;
use mill_api::volumes::Volume;
use mill_api::{Api, ClientError};
use mill_model::{NodeName, ProjectName, VolumeId};

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::name_args::{VolumeOrAll, VolumeSelection};
use crate::storage::volumes::transfer::{follow, names};
use crate::ui::{Ui, count, duration};

/// Start a volume's services on its standby copy, after its node or its disk has failed
///
/// Shows how much time is lost, and asks. Volumes that are synced together fail over together. If the old node returns,
/// it stops the old containers and sets their data aside. While the node is up and has the data, use `mill volume move`, which loses nothing.
///
/// A mirror fails over automatically. It needs this command only after a second failure, which `mill status` then names.
///
/// `--all` fails over every volume of a project whose node is down or whose data is missing.
#[derive(Debug, Args)]
pub(super) struct FailoverArgs {
    #[command(flatten)]
    volumes: VolumeOrAll,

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
    let id = &match args.volumes.resolve(invocation)? {
        VolumeSelection::One(id) => id,
        VolumeSelection::All(project) => return fail_over_project(ui, api, &project, args.yes).await,
    };
    let preview = api.call(PREVIEW, id, &()).await?;
    explain(id, &preview).iter().try_for_each(|line| ui.say(line))?;
    ui.confirm(&format!("Fail over to {}?", preview.to), args.yes)?;
    let begun = api.call(FAIL_OVER, id, &()).await?;
    let done = follow(ui, api, id, begun).await?;
    ui.answer(&done, |done, _| arrival(done))
}

/// Begins all failovers before it waits for one, so that an interruption leaves none out.
async fn fail_over_project(
    ui: &mut Ui<'_>,
    api: &Api,
    project: &ProjectName,
    yes: bool,
) -> Result<(), CliError> {
    let mut groups: Vec<(VolumeId, FailoverPreview)> = vec![];
    let mut left = vec![];
    for id in lost_volumes(api, project).await? {
        if groups.iter().any(|(_, preview)| preview.volumes.contains(&id.name)) {
            continue;
        }
        match api.call(PREVIEW, &id, &()).await {
            Ok(preview) => groups.push((id, preview)),
            Err(refused @ ClientError::Refused(_)) => left.push(CliError::from(refused).in_a_line()),
            Err(error) => return Err(error.into()),
        }
    }

    let mut done = vec![];
    if !groups.is_empty() {
        groups.iter().flat_map(|(id, preview)| explain(id, preview)).try_for_each(|line| ui.say(&line))?;
        left.iter().try_for_each(|line| ui.say(&format!("warning: {line}")))?;
        ui.confirm(&format!("Fail {project} over?"), yes)?;
        let mut begun = vec![];
        for (id, _) in &groups {
            begun.push((id, api.call(FAIL_OVER, id, &()).await?));
        }
        for (id, transfer) in begun {
            done.push(follow(ui, api, id, transfer).await?);
        }
        ui.answer(&done, |all, _| all.iter().map(arrival).collect())?;
    }
    if left.is_empty() {
        return Ok(());
    }
    let error = CliError::new(Exit::Failed, format!("{project} still lacks {}", count(left.len(), "volume")));
    Err(left
        .into_iter()
        .fold(error, CliError::because)
        .hint("`mill volume failover VOLUME` names the remedy for each"))
}

/// Lists the volumes that the project mounts, and that their nodes can't provide. Cloud volumes move automatically.
async fn lost_volumes(api: &Api, project: &ProjectName) -> Result<Vec<VolumeId>, CliError> {
    let nodes = api.nodes().await?;
    let is_up =
        |name: &NodeName| nodes.iter().any(|node| node.name == *name && node.state != NodeState::Down);
    let mut volumes = api.volumes().await?;
    volumes.retain(|it| it.project == *project && !it.deleted && it.cloud.is_none() && it.used_by.is_some());
    volumes.retain(|it| it.missing || it.node_removed || !is_up(&it.node));
    if volumes.is_empty() {
        return Err(CliError::new(Exit::Refused, format!("no volume of {project} needs a failover"))
            .hint("`mill volume list` shows the volumes; `mill volume move` moves one whose node is up"));
    }
    Ok(volumes.iter().map(Volume::id).collect())
}

fn arrival(done: &Transfer) -> String {
    let verb = if done.volumes.len() == 1 { "is" } else { "are" };
    format!("{} {verb} on {} now\n", names(done), done.to)
}

pub(super) async fn confirm(ui: &mut Ui<'_>, api: &Api, id: &VolumeId, yes: bool) -> Result<(), CliError> {
    let question = format!(
        "If {id} has failed over, or this node was restored from a snapshot, its data here is outdated, and may replace a newer copy. Start its services?"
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
    if preview.undoes_restore {
        lines.push(
            "warning: this data is from before the last restore, revert or import. Repeat that after the failover".to_owned(),
        );
    }
    if preview.may_still_run {
        lines.push(format!(
            "warning: only the daemon of {from} is down. Its containers still accept writes until that starts again or the machine is shut down"
        ));
    }
    lines
}
