//! Implements the `mill volume` command.

pub(super) mod backups;
pub(super) mod create;
mod failover;
mod import;
pub(crate) mod move_volume;
mod release;
pub(crate) mod replaced;
mod restore_all;
mod whole_project;

use clap::{Args, Subcommand};
use mill_api::transfers::{CANCEL, TransferKind, TransferRequest};
use mill_api::volumes::{GET, RELEASE, RESET, ReleaseRequest};
use mill_api::{Api, ClientError, Code};
use mill_model::VolumeId;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::source::name_args::VolumeArg;
use crate::storage::volumes::{self, recovery};
use crate::ui::Ui;
use crate::ui::command_groups::{CommandGroup, help_template};
use crate::ui::render::volumes::list;

pub(crate) const GROUPS: [CommandGroup; 5] = [
    (
        "Inspect",
        &[
            ("list", "List volumes, with their backups and second copies"),
            ("backups", "List the backups that `restore` can use"),
            ("replaced", "List or delete the former data that `revert` can bring back"),
        ],
    ),
    (
        "Create and move",
        &[
            ("create", "Create an empty volume"),
            ("import", "Fill a volume from a directory, a tar archive or a Docker volume"),
            ("move", "Move a volume and its services to another node, or change its size"),
            ("cancel", "Cancel a move, restore, import or backup"),
        ],
    ),
    ("Protect", &[("backup", "Back up a volume now")]),
    (
        "Get data back",
        &[
            ("revert", "After a deletion, reset, import or restore: undo it within 24 hours"),
            ("restore", "If the data is lost or damaged: restore it from a backup"),
            ("failover", "If the node or its disk has failed: use the standby copy or mirror"),
            ("release", "If a cloud volume is stuck on a node: attach it to another one"),
            ("confirm", "If the node has booted without a leader: start the services anyway"),
        ],
    ),
    (
        "Discard data",
        &[
            ("reset", "Start a volume's services with an empty volume"),
            ("delete", "Delete a volume and its data"),
        ],
    ),
];

const FOOTER: &str = "\
If all nodes are lost, start with `mill backup restore`.
See `mill help volume COMMAND` for the options of a command.";

/// Manage persistent volumes
#[derive(Debug, Args)]
#[command(help_template = help_template(&GROUPS, FOOTER))]
pub(crate) struct VolumeArgs {
    #[command(subcommand)]
    command: VolumeCommand,
}

#[derive(Debug, Subcommand)]
enum VolumeCommand {
    /// List persistent volumes
    #[command(alias = "ls")]
    List(ListArgs),
    Create(create::CreateArgs),
    Move(move_volume::MoveArgs),
    Failover(failover::FailoverArgs),
    /// Start a volume's services on a node that has booted without reaching a leader
    ///
    /// Run it on the volume's node, and only if the volume wasn't failed over or restored elsewhere. Otherwise its services
    /// serve outdated data, and their writes are lost when the node reconnects.
    ///
    /// It also keeps data that is older than its standby copy, after a disk was restored from a snapshot. The next sync then replaces that copy.
    Confirm(PromptArgs),
    Release(release::ReleaseArgs),
    Import(import::ImportArgs),
    /// Back up a volume now
    ///
    /// Uses the volume's `backup` settings, including `keep`. Without these settings, its containers are paused briefly,
    /// and only the default schedule deletes earlier backups. The other volumes that its services write to are saved at the same instant.
    /// Ctrl-C leaves the backup running; use `mill volume cancel` to cancel it.
    Backup(OneArgs),
    Backups(volumes::backups::ListArgs),
    Restore(backups::RestoreArgs),
    Revert(replaced::RevertArgs),
    Replaced(replaced::ReplacedArgs),
    /// Cancel a move, restore, import or backup
    ///
    /// The volume keeps its current data and node. A backup schedule continues at its next time.
    Cancel(OneArgs),
    /// Delete a persistent volume and its data
    ///
    /// Fails while a service's config references the volume. For a day, `mill volume revert` can bring it back,
    /// unless it is a cloud volume.
    #[command(alias = "rm", alias = "remove")]
    Delete(PromptArgs),
    /// Discard a volume's data so that its services start with an empty volume
    ///
    /// Use this when the volume's data is missing, or after `mill remove NODE` when its node is permanently lost. Otherwise
    /// stop the volume's services first. A standby copy is discarded too. For a day, `mill volume revert` can undo it.
    Reset(ResetArgs),
}

#[derive(Debug, Args)]
struct ListArgs {
    #[command(flatten)]
    reach: ConnectionArgs,
}

#[derive(Debug, Args)]
struct PromptArgs {
    /// The volume, as `PROJECT/NAME`, or as `NAME` in the project's directory
    volume: VolumeArg,

    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    reach: ConnectionArgs,
}

#[derive(Debug, Args)]
struct OneArgs {
    /// The volume, as `PROJECT/NAME`, or as `NAME` in the project's directory
    volume: VolumeArg,

    #[command(flatten)]
    reach: ConnectionArgs,
}

#[derive(Debug, Args)]
struct ResetArgs {
    #[command(flatten)]
    target: PromptArgs,

    /// Restore this backup instead of starting empty, like `mill volume restore`
    #[arg(long, value_name = "BACKUP")]
    from: Option<String>,
}

impl VolumeArgs {
    /// The cluster that it asks.
    pub(crate) const fn reach(&self) -> &ConnectionArgs {
        match &self.command {
            VolumeCommand::List(args) => &args.reach,
            VolumeCommand::Create(args) => &args.reach,
            VolumeCommand::Move(args) => &args.reach,
            VolumeCommand::Failover(args) => &args.reach,
            VolumeCommand::Release(args) => &args.reach,
            VolumeCommand::Import(args) => &args.reach,
            VolumeCommand::Backup(args) | VolumeCommand::Cancel(args) => &args.reach,
            VolumeCommand::Backups(args) => &args.reach,
            VolumeCommand::Restore(args) => &args.reach,
            VolumeCommand::Revert(args) => &args.reach,
            VolumeCommand::Replaced(args) => &args.reach,
            VolumeCommand::Confirm(args)
            | VolumeCommand::Delete(args)
            | VolumeCommand::Reset(ResetArgs { target: args, .. }) => &args.reach,
        }
    }
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &VolumeArgs) -> Result<(), CliError> {
    let api = &invocation.api()?;
    match &args.command {
        VolumeCommand::List(_) => {
            ui.list(&api.volumes().await?, "no volumes; add `volume` to a service's config", list)
        }
        VolumeCommand::Delete(args) => delete(ui, api, &args.volume.resolve(invocation)?, args.yes).await,
        VolumeCommand::Create(args) => create::run(ui, api, invocation, args).await,
        VolumeCommand::Move(args) => move_volume::move_volume(ui, api, invocation, args).await,
        VolumeCommand::Failover(args) => failover::run(ui, api, invocation, args).await,
        VolumeCommand::Confirm(args) => {
            failover::confirm(ui, api, &args.volume.resolve(invocation)?, args.yes).await
        }
        VolumeCommand::Release(args) => release::run(ui, api, invocation, args).await,
        VolumeCommand::Import(args) => import::run(ui, api, invocation, args).await,
        VolumeCommand::Backup(args) => {
            volumes::backups::back_up(ui, api, &args.volume.resolve(invocation)?).await
        }
        VolumeCommand::Backups(args) => volumes::backups::list(ui, api, invocation, args).await,
        VolumeCommand::Restore(args) => backups::run(ui, api, invocation, args).await,
        VolumeCommand::Revert(args) => replaced::revert(ui, api, invocation, args).await,
        VolumeCommand::Replaced(args) => replaced::run(ui, api, invocation, args).await,
        VolumeCommand::Cancel(args) => cancel(ui, api, &args.volume.resolve(invocation)?).await,
        VolumeCommand::Reset(ResetArgs { target, from: backup @ Some(_) }) => {
            let request = TransferRequest {
                backup: backup.clone(),
                together: true,
                ..volumes::transfer::request(TransferKind::Restore)
            };
            backups::restore(ui, api, &target.volume.resolve(invocation)?, request, target.yes).await
        }
        VolumeCommand::Reset(ResetArgs { target, from: None }) => {
            reset(ui, api, &target.volume.resolve(invocation)?, target.yes).await
        }
    }
}

async fn delete(ui: &mut Ui<'_>, api: &Api, volume: &VolumeId, yes: bool) -> Result<(), CliError> {
    let question = match directory_of(api, volume).await {
        Some(directory) => format!("Unregister {volume}? The files in {directory} are kept."),
        None => format!("Delete the volume {volume} and all data in it?"),
    };
    ui.confirm(&question, yes)?;
    let deleted = api.delete_volume(volume).await?;
    match ui.json {
        true => ui.answer(&deleted, |_, _| String::new()),
        false if deleted.directory.is_some() => ui.say(&format!("unregistered {volume}; its files are kept")),
        false if deleted.recoverable => {
            ui.say(&format!("deleted the volume {volume}"))?;
            recovery::DeletedData::from(&deleted).explain(ui)
        }
        false if deleted.cloud.is_some() => recovery::DeletedData::from(&deleted).explain(ui),
        false => ui.say(&format!("{} removes the data of {volume}", deleted.node)),
    }
}

async fn reset(ui: &mut Ui<'_>, api: &Api, id: &VolumeId, yes: bool) -> Result<(), CliError> {
    let question = match directory_of(api, id).await {
        Some(directory) => {
            format!("Start the services of {id} with whatever {directory} holds on their node?")
        }
        None => format!("Discard all data in the volume {id}?"),
    };
    ui.confirm(&question, yes)?;
    let reset = api.call(RESET, id, &()).await?;
    if ui.json {
        return ui.answer(&reset, |_, _| String::new());
    }
    if reset.recoverable {
        ui.say(&format!("{id} will be empty when it is next mounted"))?;
        return recovery::DeletedData::from(&reset).explain(ui);
    }
    let fate = match (&reset.cloud, reset.node_removed) {
        _ if reset.directory.is_some() => return ui.say(&format!("no service waits for {id} any more")),
        (Some(_), _) => "the provider will delete the data".to_owned(),
        (None, true) => format!("{} keeps its files if it rejoins", reset.node),
        (None, false) => format!("{} removes the data", reset.node),
    };
    ui.say(&format!("{id} will be empty when it is next mounted; {fate}"))
}

/// The path of a volume that is the source of a bind mount. The command's own request reports any error.
async fn directory_of(api: &Api, id: &VolumeId) -> Option<String> {
    api.call(GET, id, &()).await.ok()?.directory
}

async fn cancel(ui: &mut Ui<'_>, api: &Api, id: &VolumeId) -> Result<(), CliError> {
    // A volume that is being imported may not exist yet.
    let volume = api.call(GET, id, &()).await.ok();
    if let Some(volume) = volume.as_ref().filter(|it| it.cloud.is_some() && it.moving_to.is_some()) {
        let request = ReleaseRequest { node: Some(volume.node.clone()), force: false };
        let stays = api.call(RELEASE, id, &request).await?;
        return ui.answer(&stays, |_, _| format!("{id} stays on {}\n", stays.node));
    }
    let has_backup = volume.and_then(|it| it.backup).is_some_and(|it| it.requested || it.running.is_some());
    match api.call(CANCEL, id, &()).await {
        Err(ClientError::Refused(refused)) if refused.code == Code::NotFound && has_backup => {
            let cancelled = api.call(mill_api::backups::CANCEL, id, &()).await?;
            ui.answer(&cancelled, |_, _| format!("the backup of {id} is cancelled\n"))
        }
        cancelled => ui.answer(&cancelled?, |_, _| format!("{id} is unchanged\n")),
    }
}
