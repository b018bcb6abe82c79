//! Implements the `mill backup` command.

mod dismiss;
mod now;
mod recovery;
mod restore;
mod schedule;
mod store;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use mill_api::Api;
use mill_api::recovery::Backup;
use mill_local::backup_file::{self, BackupFileError};
use mill_model::limits::BACKUP_BYTES_MAX;
use mill_model::schedule::Schedule;
use mill_model::text::short_id;
use mill_model::{SecretBox, Timestamp};
use serde::Serialize;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::machines::membership::{no_daemon, unanswered};
use crate::storage::volumes::backups;
use crate::ui::Ui;
use crate::ui::command_groups::{CommandGroup, help_template};
use crate::ui::secret_input::SecretSource;

/// Beginning and end of the names that backups in a directory get, with the cluster and the time between them.
const NAME: (&str, &str) = ("mill-", ".backup");

const BYTES_MAX: u64 = BACKUP_BYTES_MAX as u64;

pub(crate) const GROUPS: [CommandGroup; 4] = [
    (
        "Set up",
        &[
            ("store", "Configure where backups of volumes and cluster state are stored"),
            ("schedule", "Show or change when volumes are backed up and backups are verified"),
        ],
    ),
    (
        "Back up",
        &[
            ("now", "Back up all volumes and project directories to the store"),
            ("create", "Back up the cluster state to a file"),
        ],
    ),
    (
        "Check",
        &[
            ("list", "List the backups in the store"),
            ("verify", "Read backups in full, and report the time taken"),
            ("dismiss", "Accept that a volume's backups have shrunk or stopped"),
        ],
    ),
    ("Get data back", &[("restore", "If all nodes are lost: restore the cluster onto this machine")]),
];

const FOOTER: &str = "\
If only a volume or a project is lost, see `mill help volume`.
If most nodes are lost but one has survived, run `mill recover` there.
See `mill help backup COMMAND` for the options of a command.";

/// Back up and restore the cluster state, and manage the backup store
///
/// `create` writes projects, secrets, tokens, certificates and history to a file encrypted with a passphrase. Run
/// `create` and `restore` as root on a node. If a backup store is configured, the cluster saves its state there after
/// each change, with the images that were pushed to it. The store also holds volume backups: see `mill volume backup`.
#[derive(Debug, Args)]
#[command(help_template = help_template(&GROUPS, FOOTER))]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Back up the cluster state to a file
    ///
    /// The file is encrypted with age, so `age --decrypt` can also open it. Store the passphrase separately: the backup
    /// can't be restored without it.
    Create(CreateArgs),
    /// Restore a cluster from a backup onto this machine
    ///
    /// Use this when all nodes are lost, or when the Raft log of the only node is damaged. If a node survives, run
    /// `mill recover` on that node instead.
    ///
    /// The local daemon must not belong to a cluster. The cluster's services start on this machine, and other machines
    /// can then join as usual. The nodes recorded in the backup are removed. If one of them returns, run
    /// `mill clean --data` on it and join it again.
    ///
    /// With `--all`, the restore continues if the command is interrupted. Run the command again to follow it.
    Restore(restore::RestoreArgs),
    Now(now::NowArgs),
    Store(store::StoreArgs),
    Schedule(schedule::ScheduleArgs),
    #[command(alias = "ls")]
    List(backups::ListArgs),
    Verify(backups::VerifyArgs),
    Dismiss(dismiss::DismissArgs),
}

#[derive(Debug, Args)]
struct CreateArgs {
    /// Output file or directory. In a directory, the file is named after the cluster and the time
    file: PathBuf,

    /// Keep only this many of the cluster's newest backups in the directory
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..))]
    keep: Option<u16>,

    /// Read the passphrase from a file instead of prompting; `-` reads stdin [env: MILL_PASSPHRASE]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,

    #[command(flatten)]
    reach: ConnectionArgs,
}

/// Backups that a node writes automatically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupSettings {
    pub directory: PathBuf,
    pub schedule: Schedule,
    /// Number of backups that stay in the directory.
    pub keep: u16,
    pub passphrase_file: PathBuf,
}

/// A backup that was written.
#[derive(Debug, Serialize)]
struct BackupFile {
    file: PathBuf,
    made_at: Timestamp,
}

impl BackupArgs {
    pub(crate) const fn reach(&self) -> &ConnectionArgs {
        match &self.command {
            BackupCommand::Dismiss(args) => &args.reach,
            BackupCommand::Create(args) => &args.reach,
            BackupCommand::Restore(args) => &args.reach,
            BackupCommand::Store(args) => args.reach(),
            BackupCommand::Now(args) => &args.reach,
            BackupCommand::Schedule(args) => &args.reach,
            BackupCommand::List(args) => &args.reach,
            BackupCommand::Verify(args) => &args.reach,
        }
    }
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &BackupArgs) -> Result<(), CliError> {
    let api = invocation.api();
    match &args.command {
        BackupCommand::Create(args) => create(ui, &api.map_err(no_daemon)?, args).await,
        BackupCommand::Restore(args) => restore::run(ui, &api.map_err(no_daemon)?, args).await,
        BackupCommand::Now(args) => now::run(ui, &api?, invocation.project(args.project.as_ref())).await,
        BackupCommand::Store(args) => store::run(ui, &api?, args).await,
        BackupCommand::Schedule(args) => schedule::run(ui, &api?, args).await,
        BackupCommand::List(args) => backups::list(ui, &api?, invocation, args).await,
        BackupCommand::Verify(args) => backups::verify(ui, &api?, invocation, args).await,
        BackupCommand::Dismiss(args) => dismiss::run(ui, &api?, invocation, args).await,
    }
}

async fn create(ui: &mut Ui<'_>, api: &Api, args: &CreateArgs) -> Result<(), CliError> {
    let is_directory = args.file.is_dir();
    if args.keep.is_some() && !is_directory {
        return Err(CliError::usage(format!("{} isn't a directory", args.file.display()))
            .because("`--keep` needs a directory to remove older backups from")
            .hint("name a directory that exists, or leave out `--keep`"));
    }
    let passphrase = passphrase(ui, args.passphrase_file.as_deref())?;
    let written = write(api, &args.file, &passphrase, args.keep).await?;
    ui.answer(&written, |written, _| format!("written to {}\n", written.file.display()))
}

/// Writes a backup into a file, or into a directory, in which the newest `keep` stay.
async fn write(
    api: &Api,
    place: &Path,
    passphrase: &SecretBox<String>,
    keep: Option<u16>,
) -> Result<BackupFile, CliError> {
    let backup = api.backup().await.map_err(unanswered)?;
    let content = SecretBox::new(
        serde_json::to_vec(&backup)
            .map_err(|error| CliError::new(Exit::Failed, "failed to serialise the backup").source(&error))?,
    );
    let file =
        if place.is_dir() { place.join(name_at(&backup.cluster, backup.made_at)) } else { place.to_owned() };
    backup_file::write(&file, passphrase, content.expose()).map_err(|error| unwritten(&error))?;
    if let Some(keep) = keep {
        backup_file::remove_old(place, keep.into(), |name| is_backup(&backup.cluster, name))
            .map_err(|error| unwritten(&error))?;
    }
    Ok(BackupFile { file, made_at: backup.made_at })
}

/// Returns true for the names that backups of this cluster get in a directory.
pub fn is_backup(cluster: &str, name: &str) -> bool {
    name.starts_with(&format!("{}{}-", NAME.0, short_id(cluster))) && name.ends_with(NAME.1)
}

/// Writes a backup as a node's settings say.
pub async fn write_scheduled(socket: &Path, settings: &BackupSettings) -> Result<(), CliError> {
    let BackupSettings { directory, keep, passphrase_file, .. } = settings;
    // One that is missing may be a file system that isn't mounted. A new directory would fill the disk below it.
    if !directory.is_dir() {
        let missing = format!("there is no directory {}", directory.display());
        return Err(CliError::new(Exit::Failed, missing).hint("create or mount the directory"));
    }
    let passphrase = SecretBox::new(passphrase_source(None).read_file(passphrase_file)?);
    write(&Api::local(socket), directory, &passphrase, Some(*keep)).await.map(drop)
}

fn passphrase(ui: &mut Ui<'_>, file: Option<&Path>) -> Result<SecretBox<String>, CliError> {
    passphrase_source(file).get(ui).map(SecretBox::new)
}

const fn passphrase_source(file: Option<&Path>) -> SecretSource<'_> {
    let (option, variable) = ("--passphrase-file", "MILL_PASSPHRASE");
    SecretSource { what: "passphrase", file, option, variable }
}

fn read(file: &Path, passphrase: &SecretBox<String>) -> Result<Backup, CliError> {
    decode(&backup_file::read(file, passphrase, BYTES_MAX).map_err(|error| unopened(&error))?)
}

fn unopened(error: &BackupFileError) -> CliError {
    let hint = match error {
        BackupFileError::Passphrase { .. } => "type it again",
        BackupFileError::Damaged { .. } => "use an earlier backup",
        BackupFileError::Io { .. } => "check the file's path and permissions",
        BackupFileError::NoBackup { .. } | BackupFileError::TooLarge { .. } => {
            "`mill backup create` makes one"
        }
    };
    CliError::new(Exit::Failed, "the backup can't be opened").source(error).hint(hint)
}

fn decode(content: &SecretBox<Vec<u8>>) -> Result<Backup, CliError> {
    serde_json::from_slice(content.expose()).map_err(|error| {
        CliError::new(Exit::Failed, "failed to parse the backup")
            .because(format!("line {}, column {}", error.line(), error.column()))
            .hint("install the version of mill that made it, or a later one")
    })
}

fn unwritten(error: &BackupFileError) -> CliError {
    CliError::new(Exit::Failed, "the backup wasn't written")
        .source(error)
        .hint("check the free disk space and the directory's permissions")
}

/// Name of a backup in a directory, such as `mill-c0ffee12-2026-11-21T11-59-48.backup`.
fn name_at(cluster: &str, made_at: Timestamp) -> String {
    let time: String = made_at.to_string().chars().take(19).collect();
    format!("{}{}-{}{}", NAME.0, short_id(cluster), time.replace(':', "-"), NAME.1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures;

    #[test]
    fn names_of_backups_have_their_cluster_and_sort_by_their_time() {
        let name = name_at("c0ffee1234", fixtures::NOW);
        assert_eq!(name, "mill-c0ffee12-2026-11-21T12-00-00.backup");
        assert!(is_backup("c0ffee1234", &name) && !is_backup("decade5678", &name));
        assert!(!is_backup("c0ffee1234", "mill-2026-11-21T12-00-00.backup"), "it may be another cluster's");
    }

    /// The file was written by the first version that makes backups.
    #[test]
    fn first_backups_stay_readable() {
        let file = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/formats/backup-1.age"));
        let backup = read(file, &SecretBox::new("golden".to_owned())).unwrap();
        assert_eq!((backup.version, backup.cluster.as_str(), backup.node.as_str()), (1, "c0ffee", "node-1"));
        assert_eq!(backup.state.bytes().expose(), b"\x00\xffstate");
    }
}
