//! Implements `mill backup store`, and reads the cluster's state from a store.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{Args, Subcommand};
use mill_api::Api;
use mill_api::backups::{REMOVE_STORE, S3Key, SET_STORE, STORE, Store, StoreRequest};
use mill_api::secrets::Value;
use mill_local::backup_file::{BackupFileError, StateKey};
use mill_local::store::{
    self, CLIENT_RETRY_TIME, Location, S3Login, StoreAccess, StoreError, StoreTask, StoreWorkers, Stores as _,
};
use mill_model::backup::{Snapshot, find};
use mill_model::text::short_id;
use mill_model::{SecretBox, Timestamp, Timings};
use tempfile::TempDir;

use super::{BYTES_MAX, passphrase, schedule, unopened};
use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::secret_input::{self, SecretSource};
use crate::ui::{Terminal, Ui, age};

/// Configure where backups of volumes and cluster state are stored
#[derive(Debug, Args)]
pub(super) struct StoreArgs {
    #[command(subcommand)]
    command: StoreCommand,
}

#[derive(Debug, Subcommand)]
enum StoreCommand {
    /// Set the backup store, creating a repository if needed
    ///
    /// The repository uses restic's format, so `restic` can open it with the passphrase. Keep the passphrase safe: the
    /// cluster doesn't store it, and you need it to restore backups after the cluster is lost.
    ///
    /// Every node must be able to reach the store. For SFTP, nodes run `ssh` as root: each needs a key that the server
    /// accepts, and the server's host key in `/root/.ssh/known_hosts`. For S3, this command reads
    /// AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_DEFAULT_REGION.
    ///
    /// On a terminal, the command offers a nightly schedule for all volumes and written project directories.
    Set(SetArgs),
    /// Show the backup store and the last backup of the cluster state
    Show(ConnectionArgs),
    /// Stop using the backup store, without deleting its backups
    #[command(alias = "rm", alias = "delete")]
    Remove(ConnectionArgs),
}

#[derive(Debug, Args)]
struct SetArgs {
    /// `/DIRECTORY`, `sftp:USER@HOST:/DIRECTORY` or `s3:https://HOST/BUCKET/PREFIX`
    location: String,

    /// Set the default backup schedule without asking: `nightly`, `never`, or a cron expression
    #[arg(long)]
    schedule: Option<String>,

    /// Read the passphrase from a file instead of prompting; `-` reads stdin [env: MILL_PASSPHRASE]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,

    #[command(flatten)]
    reach: ConnectionArgs,
}

impl StoreArgs {
    pub(super) const fn reach(&self) -> &ConnectionArgs {
        match &self.command {
            StoreCommand::Set(args) => &args.reach,
            StoreCommand::Show(reach) | StoreCommand::Remove(reach) => reach,
        }
    }
}

pub(super) async fn run(ui: &mut Ui<'_>, api: &Api, args: &StoreArgs) -> Result<(), CliError> {
    match &args.command {
        StoreCommand::Set(args) => set(ui, api, args).await,
        StoreCommand::Show(_) => ui.answer(&api.call(STORE, &(), &()).await?, render),
        StoreCommand::Remove(_) => {
            let removed = api.call(REMOVE_STORE, &(), &()).await?;
            ui.answer(&removed, |_, _| {
                "removed the backup store; no more backups are written to it\n".to_owned()
            })
        }
    }
}

async fn set(ui: &mut Ui<'_>, api: &Api, args: &SetArgs) -> Result<(), CliError> {
    let (login, file) = (login(ui, &args.location)?, args.passphrase_file.as_deref());
    let typed = passphrase(ui, file)?;
    if file.is_none() && passphrase(ui, None)?.expose() != typed.expose() {
        return Err(CliError::usage("the two passphrases differ").hint("try again"));
    }
    let request = request(&args.location, login, &typed);
    let previous = api.call(STORE, &(), &()).await.ok();
    let store = api.call(SET_STORE, &(), &request).await?;
    if let Some(previous) = previous.filter(|previous| previous.location != store.location) {
        ui.say(&format!(
            "note: earlier backups stay in {}, and Mill no longer lists them; `mill backup now` saves all volumes to the new store",
            previous.location
        ))?;
    }
    store.problems.iter().try_for_each(|problem| ui.say(&format!("warning: {problem}")))?;
    let store = schedule::offer(ui, api, store, args.schedule.as_deref()).await?;
    ui.answer(&store, |store, _| {
        let what = if store.created { "a new repository" } else { "the repository" };
        format!(
            "backups go to {what} at {}\n{}Keep the passphrase outside the cluster: you need it to \
         restore backups if the cluster is lost.\n",
            store.location,
            store.schedule.as_ref().map(schedule::render).unwrap_or_default()
        )
    })
}

fn request(location: &str, login: Option<S3Login>, passphrase: &SecretBox<String>) -> StoreRequest {
    let value = |text: &str| Value::new(SecretBox::new(text.as_bytes().to_vec()));
    let s3 =
        login.map(|login| S3Key { secret: value(&login.secret), id: login.key_id, region: login.region });
    StoreRequest { location: location.to_owned(), passphrase: value(passphrase.expose()), s3 }
}

/// Points a restored cluster to the store that it came from. The store may have moved, or have new credentials.
pub(super) async fn adopt(
    api: &Api,
    access: StoreAccess,
    passphrase: &SecretBox<String>,
) -> Result<(), CliError> {
    let request = request(&access.location, access.s3, passphrase);
    api.call(SET_STORE, &(), &request).await.map(drop).map_err(CliError::from)
}

fn render(store: &Store, terminal: &Terminal) -> String {
    let mut text = format!("store:   {}\nseries:  {}\n", store.location, store.series);
    let last = store.state.last.as_ref().zip(store.state.last_at);
    let last = last.map_or_else(
        || "not saved yet".to_owned(),
        |(id, at)| format!("{}, saved {}", short_id(id), age(at, terminal.now)),
    );
    let _ = writeln!(text, "state:   {last}");
    text.extend(store.schedule.as_ref().map(schedule::render));
    text.extend(store.verified_at.map(|at| format!("         last run {}\n", age(at, terminal.now))));
    store
        .state
        .failure
        .iter()
        .chain(&store.problems)
        .fold(text, |text, failure| format!("{text}failure: {failure}\n"))
}

/// The access key for a bucket. `None` for other stores.
fn login(ui: &mut Ui<'_>, location: &str) -> Result<Option<S3Login>, CliError> {
    let location = location.parse().map_err(|error| {
        CliError::usage("invalid backup store location")
            .source(&error)
            .hint("a directory must be an absolute path")
    })?;
    if !matches!(location, Location::S3 { .. }) {
        return Ok(None);
    }
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let missing = |name: &str| {
        CliError::usage(format!("{name} isn't set"))
            .because("a bucket needs an access key")
            .hint("set it in the environment")
    };
    let key_id = variable("AWS_ACCESS_KEY_ID").ok_or_else(|| missing("AWS_ACCESS_KEY_ID"))?;
    let source =
        SecretSource { what: "secret access key", file: None, option: "", variable: "AWS_SECRET_ACCESS_KEY" };
    let secret = source.get(ui).map_err(|_| missing(source.variable))?;
    let region = variable("AWS_DEFAULT_REGION")
        .or_else(|| variable("AWS_REGION"))
        .unwrap_or_else(|| "us-east-1".to_owned());
    Ok(Some(S3Login { key_id, secret, region }))
}

/// Opens a store without a cluster.
pub(super) async fn open(
    ui: &mut Ui<'_>,
    location: &str,
    passphrase: &SecretBox<String>,
    is_read_only: bool,
) -> Result<StoreAccess, CliError> {
    let mut access = StoreAccess {
        location: location.to_owned(),
        s3: login(ui, location)?,
        is_read_only,
        ..StoreAccess::default()
    };
    let task = StoreTask::Open { passphrase: passphrase.expose().clone(), may_create: false };
    access.key = ask(&access, task).await?.key;
    Ok(access)
}

/// A backup of the cluster's state.
pub(super) struct SavedState {
    pub(super) content: SecretBox<Vec<u8>>,
    /// Its time, if its cluster has saved a later state.
    pub(super) as_of: Option<Timestamp>,
}

/// Reads the state that is named, or the newest if that is beyond doubt.
pub(super) async fn read_state(
    ui: &mut Ui<'_>,
    access: &StoreAccess,
    named: Option<&str>,
    passphrase: &SecretBox<String>,
) -> Result<SavedState, CliError> {
    let store::StoreAnswer { snapshots: mut states, damage, .. } = ask(access, StoreTask::List).await?;
    states.retain(Snapshot::is_state);
    let newest: BTreeMap<&str, &Snapshot> = states.iter().map(|it| (it.series.as_str(), it)).collect();
    let chosen = named.map_or_else(|| latest(&states), |named| find(&states, named));
    let chosen = chosen.ok_or_else(|| {
        let choices: Vec<String> =
            newest.iter().map(|(series, it)| format!("{} ({series}, {})", short_id(&it.id), it.at)).collect();
        match choices.is_empty() {
            true => CliError::new(Exit::Failed, "the store has no backup of a cluster's state")
                .hint("check the store's location"),
            false => CliError::usage("the choice of backup is ambiguous")
                .because(format!("the newest of each series are {}", choices.join(", ")))
                .hint("name one with `--from`"),
        }
    })?;
    if let Some(damage) = damage.first() {
        ui.say(&format!("warning: {damage}, and may have been a newer backup"))?;
    }
    // A first attempt with an old backup saves its state as the newest.
    if let Some(earlier) = states.iter().rfind(|it| named.is_none() && it.series != chosen.series) {
        ui.say(&format!(
            "warning: the store also has the states of an earlier cluster. If you have since restored an old backup, \
             use `--from {}`: that cluster's last state, from {}",
            short_id(&earlier.id),
            earlier.at
        ))?;
    }
    ui.say(&format!("reading the cluster's state from {}", chosen.at))?;

    let directory = temporary()?;
    let path: &Path = directory.path();
    let task = StoreTask::Restore { id: chosen.id.clone(), directory: Some(path.to_owned()), size: None };
    ask(access, task).await.map_err(|error| {
        match states.iter().rfind(|it| it.at < chosen.at && it.series == chosen.series) {
            Some(earlier) => {
                error.hint(format!("`--from {}` restores the state of {}", short_id(&earlier.id), earlier.at))
            }
            None => error,
        }
    })?;
    Ok(SavedState {
        content: decrypt_state(ui, path, passphrase)?,
        as_of: newest.get(chosen.series.as_str()).filter(|newest| newest.id != chosen.id).map(|_| chosen.at),
    })
}

/// A state has the passphrase with which its store was set. restic may have changed the repository's since.
fn decrypt_state(
    ui: &mut Ui<'_>,
    directory: &Path,
    passphrase: &SecretBox<String>,
) -> Result<SecretBox<Vec<u8>>, CliError> {
    const CAUSE: &str = "the passphrase opens the store, but this state was saved with an earlier one";

    let mut content = StateKey::read(directory, passphrase, BYTES_MAX);
    if matches!(content, Err(BackupFileError::Passphrase { .. })) && ui.asks.is_some() {
        ui.say(CAUSE)?;
        let earlier = SecretBox::new(secret_input::typed(ui, "earlier passphrase")?);
        content = StateKey::read(directory, &earlier, BYTES_MAX);
    }
    content.map_err(|error| match error {
        BackupFileError::Passphrase { .. } => CliError::new(Exit::Failed, "the cluster's state can't be opened")
            .because(CAUSE)
            .hint("run the command on a terminal, and enter the passphrase of the last `mill backup store set` when it asks for the earlier one"),
        error => unopened(&error),
    })
}

/// Returns the newest state, if each other series is of the same cluster and had ended before its series began. Else one of
/// them may be another cluster's, or a test beside a running original.
fn latest(states: &[Snapshot]) -> Option<&Snapshot> {
    let newest = states.last()?;
    let (cluster, begun) = series_parts(&newest.series).unzip();
    let is_predecessor = |other: &Snapshot| {
        series_parts(&other.series)
            .is_some_and(|(other_cluster, _)| Some(other_cluster) == cluster && Some(other.at) < begun)
    };
    states.iter().all(|other| other.series == newest.series || is_predecessor(other)).then_some(newest)
}

/// A series is named after its cluster and the second in which it began.
fn series_parts(series: &str) -> Option<(&str, Timestamp)> {
    let (cluster, second) = series.rsplit_once('-')?;
    Some((cluster, Timestamp(second.parse::<u64>().ok()?.checked_mul(1000)?)))
}

fn temporary() -> Result<TempDir, CliError> {
    tempfile::tempdir()
        .map_err(|error| CliError::new(Exit::Failed, "a temporary directory can't be created").source(&error))
}

async fn ask(access: &StoreAccess, task: StoreTask) -> Result<store::StoreAnswer, CliError> {
    let cache = temporary()?;
    let workers =
        StoreWorkers { patience: Timings::default().store_stalled_after, cache: cache.path().to_owned() };
    let request = store::StoreRequest { access: access.clone(), task, retry_time: CLIENT_RETRY_TIME };
    workers.run(request, Arc::default()).await.map_err(|error| {
        let hint = if error == StoreError::Passphrase {
            "type it again"
        } else {
            "check that this machine can reach the store"
        };
        CliError::new(Exit::Failed, "the store can't be read").source(&error).hint(hint)
    })
}

#[cfg(test)]
mod tests {
    use mill_model::Bytes;
    use mill_model::backup::Subject;

    use super::*;

    #[test]
    fn newest_state_is_the_default_only_if_its_series_has_succeeded_the_others() {
        let state = |(series, second): (&str, u64)| Snapshot {
            id: String::new(),
            series: series.to_owned(),
            subject: Subject::State { images: [].into() },
            at: Timestamp(second * 1000),
            written_by: None,
            bytes: Bytes(0),
        };
        for (states, is_chosen) in [
            ([("a-1", 5), ("a-1", 20)], true),
            ([("a-1", 5), ("a-10", 20)], true),
            ([("a-1", 15), ("a-10", 20)], false),
            ([("a-10", 15), ("a-1", 20)], false),
            ([("b-1", 5), ("a-10", 20)], false),
        ] {
            assert_eq!(latest(&states.map(state)).is_some(), is_chosen, "{states:?}");
        }
    }
}
