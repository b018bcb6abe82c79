//! Implements `mill backup restore`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use mill_api::backups::STORE;
use mill_api::daemon::DaemonState;
use mill_api::recovery::{Backup, Restoration, RestoreRequest, RestoreVolumes};
use mill_api::{Api, ClientError};
use mill_model::{NodeName, Timestamp};
use tokio::time::{Instant, sleep};

use super::{decode, passphrase, read, recovery, store};
use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::exit::Exit;
use crate::machines::membership::{unanswered, warn_of};
use crate::ui::{Terminal, Ui};

/// Time that a restored node has to lead its cluster.
const LEADS_WITHIN: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
pub(super) struct RestoreArgs {
    /// Backup file written by `mill backup create`
    #[arg(required_unless_present = "store")]
    file: Option<PathBuf>,

    /// Restore from a backup store instead of a file. Use the location given to `mill backup store set`
    #[arg(long, value_name = "LOCATION", conflicts_with = "file")]
    store: Option<String>,

    /// Also restore all volumes and project directories, and wait until the services run
    #[arg(long, requires = "store")]
    all: bool,

    /// Test the restore beside a running cluster. Implies `--all` with `--store`
    ///
    /// The restored cluster never writes to the store, runs scheduled tasks, sends notifications or orders certificates.
    /// Its containers do run with their real secrets, and can reach outside services.
    #[arg(long)]
    rehearse: bool,

    /// Backup of the cluster state to restore (default: the latest). With `--all`, volumes get the backups of that time,
    /// unless this machine's disk has their data
    #[arg(long, value_name = "BACKUP", requires = "store")]
    from: Option<String>,

    /// Node name (default: the daemon's `name` setting, or the hostname)
    #[arg(long)]
    name: Option<NodeName>,

    /// Address of this node for other nodes and for published ports
    #[arg(long, value_name = "ADDRESS")]
    advertise: Option<std::net::IpAddr>,

    /// Read the passphrase from a file instead of prompting; `-` reads stdin [env: MILL_PASSPHRASE]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,

    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,

    #[command(flatten)]
    pub(super) reach: ConnectionArgs,
}

impl RestoreArgs {
    const fn restores_volumes(&self) -> bool {
        self.all || self.rehearse && self.store.is_some()
    }

    fn question(&self, backup: &Backup) -> String {
        let source = format!("from the backup taken on {} at {}", backup.node, backup.made_at);
        if self.rehearse {
            format!(
                "Rehearse a restore on this machine {source}? Its containers will run with their real secrets."
            )
        } else {
            format!(
                "Restore the cluster on this machine {source}? If any old nodes are still running, you will have two clusters."
            )
        }
    }
}

pub(super) async fn run(ui: &mut Ui<'_>, api: &Api, args: &RestoreArgs) -> Result<(), CliError> {
    let daemon = api.daemon().await.map_err(unanswered)?;
    if daemon.state != DaemonState::Idle {
        return resume(ui, api, args, &daemon.data_dir).await;
    }
    let passphrase = passphrase(ui, args.passphrase_file.as_deref())?;
    let access = match &args.store {
        Some(location) => Some(store::open(ui, location, &passphrase, args.rehearse).await?),
        None => None,
    };
    let (backup, as_of) = match (&access, &args.file) {
        (Some(access), _) => {
            let state = store::read_state(ui, access, args.from.as_deref(), &passphrase).await?;
            (decode(&state.content)?, state.as_of)
        }
        (None, file) => (read(file.as_deref().unwrap_or(Path::new("")), &passphrase)?, None),
    };
    ui.confirm(&args.question(&backup), args.yes)?;
    let state_time = backup.made_at;
    let request = RestoreRequest {
        backup,
        name: args.name.clone(),
        advertise: args.advertise,
        volumes: args.restores_volumes().then_some(RestoreVolumes { as_of }),
        rehearse: args.rehearse,
    };
    let restored = api.restore(&request).await.map_err(unanswered)?;
    warn_of(ui, args.advertise)?;
    leads(api).await?;
    let adopted = match access {
        Some(access) => store::adopt(api, access, &passphrase).await,
        None => Ok(()),
    };
    if args.restores_volumes() {
        return finish(ui, api, &restored, state_time, adopted).await;
    }
    if let Err(error) = adopted {
        ui.say(&format!(
            "warning: {}; the cluster keeps the store's former location until `mill backup store set`",
            error.message
        ))?;
    }
    ui.answer(&restored, |restored, terminal| {
        render(restored, terminal)
            + "`mill volume list` shows the volumes that wait for their machines, or for `mill volume restore`.\n"
    })
}

/// Follows the restore of all volumes.
async fn finish(
    ui: &mut Ui<'_>,
    api: &Api,
    restored: &Restoration,
    state_time: Timestamp,
    adopted: Result<(), CliError>,
) -> Result<(), CliError> {
    // A person needs these facts also if a volume or a service fails. A script gets one document: them, or the error.
    if !ui.json {
        ui.answer(restored, render)?;
    }
    for workload in &restored.repinned {
        ui.say(&format!("{workload} is pinned to {} instead of its old node", restored.node))?;
    }
    adopted.map_err(without_store)?;
    let followed = recovery::follow(ui, api, Some(state_time)).await;
    for task in &restored.due_tasks {
        ui.say(&format!(
            "warning: the restored data is from before the last run of {task}; deploy {} again to repeat that task",
            task.project
        ))?;
    }
    followed?;
    if ui.json { ui.answer(restored, render) } else { Ok(()) }
}

/// Continues a restore of all volumes whose command was interrupted.
async fn resume(ui: &mut Ui<'_>, api: &Api, args: &RestoreArgs, data_dir: &Path) -> Result<(), CliError> {
    let is_running = async || {
        let recovery = api.call(STORE, &(), &()).await.ok().and_then(|store| store.recovery);
        // A rehearsal must not pass for a real restore, nor the reverse.
        recovery
            .is_some_and(|it| (it.awaits_store || !it.pending.is_empty()) && it.rehearsal == args.rehearse)
    };
    let location = match &args.store {
        Some(location) if args.restores_volumes() && is_running().await => location,
        _ => {
            return Err(CliError::new(Exit::Failed, "this machine belongs to a cluster already")
                .because(format!("its data is in {}", data_dir.display()))
                .hint(
                    "`mill status` shows it. If it is lost or damaged, stop the daemon, run `mill clean --data`, and \
                     start the daemon again",
                ));
        }
    };
    let passphrase = passphrase(ui, args.passphrase_file.as_deref())?;
    let access = store::open(ui, location, &passphrase, args.rehearse).await?;
    store::adopt(api, access, &passphrase).await.map_err(without_store)?;
    ui.say("continuing the restore; `mill token list` shows the tokens that are valid again")?;
    recovery::follow(ui, api, None).await
}

fn without_store(error: CliError) -> CliError {
    let hint = error.hint.as_deref().unwrap_or("fix the cause");
    CliError {
        message: format!("the cluster's state is restored, but its volumes aren't: {}", error.message),
        hint: Some(format!("{hint}; then run this command again")),
        ..error
    }
}

/// Waits until the node leads.
async fn leads(api: &Api) -> Result<(), CliError> {
    let begun = Instant::now();
    loop {
        match api.daemon().await {
            Ok(daemon) if daemon.state == DaemonState::Member => return Ok(()),
            Err(ClientError::Refused(refused)) => return Err(ClientError::Refused(refused).into()),
            _ if begun.elapsed() >= LEADS_WITHIN => {
                return Err(CliError::new(
                    Exit::Failed,
                    "the backup is restored, but the node isn't the leader yet",
                )
                .because(format!("timed out after {} s", LEADS_WITHIN.as_secs()))
                .hint("check `mill doctor` and the daemon's log"));
            }
            _ => sleep(Duration::from_millis(200)).await,
        }
    }
}

fn render(restored: &Restoration, _: &Terminal) -> String {
    let removed: Vec<&str> = restored.removed.iter().map(NodeName::as_str).collect();
    let tokens: Vec<String> = restored.tokens.iter().map(ToString::to_string).collect();
    format!(
        "{} is the cluster's only node, at {}\nremoved: {}\ntokens valid at the new address: {}\n\
         If one of them was revoked after the backup, `mill token revoke` it again. Join tokens are revoked: \
         `mill token create --join` lets other machines join.\n",
        restored.node,
        restored.url,
        removed.join(", "),
        tokens.join(", ")
    )
}
