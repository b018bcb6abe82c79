//! Implements `mill backup store`, and reads the cluster's state from a store.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{Args, Subcommand};
use mill_api::Api;
use mill_api::backups::{REMOVE_STORE, S3Key, SET_STORE, STORE, Store, StoreRequest};
use mill_api::secrets::Value;
use mill_drivers::backup_file::StateKey;
use mill_drivers::store::{
    self, Location, S3Login, StoreAccess, StoreError, StoreTask, StoreWorkers, Stores as _,
};
use mill_model::text::short_id;
use mill_model::{SecretBox, Timings};

use super::{BYTES_MAX, passphrase, unopened};
use crate::cli::connection::ConnectionArgs;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::secret_input::SecretSource;
use crate::cli::ui::{Terminal, Ui, age};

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
    /// Every node must be able to reach the store. For SFTP, nodes run `ssh` as root. For S3, this command reads
    /// AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_DEFAULT_REGION.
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
            ui.answer(&removed, |_, _| "nothing is backed up from now on\n".to_owned())
        }
    }
}

async fn set(ui: &mut Ui<'_>, api: &Api, args: &SetArgs) -> Result<(), CliError> {
    let (login, file) = (login(ui, &args.location)?, args.passphrase_file.as_deref());
    let typed = passphrase(ui, file)?;
    if file.is_none() && passphrase(ui, None)?.expose() != typed.expose() {
        return Err(CliError::usage("the two passphrases differ").hint("try again"));
    }
    let value = |text: &str| Value::new(SecretBox::new(text.as_bytes().to_vec()));
    let s3 =
        login.map(|login| S3Key { secret: value(&login.secret), id: login.key_id, region: login.region });
    let request = StoreRequest { location: args.location.clone(), passphrase: value(typed.expose()), s3 };
    ui.answer(&api.call(SET_STORE, &(), &request).await?, |store, _| {
        let what = if store.created { "a new repository" } else { "the repository" };
        format!(
            "backups go to {what} at {}\nKeep the passphrase outside the cluster: you need it to \
         restore them if the cluster is lost.\n",
            store.location
        )
    })
}

fn render(store: &Store, terminal: &Terminal) -> String {
    let mut text = format!("store:   {}\nseries:  {}\n", store.location, store.series);
    let last = store.state.last.as_ref().zip(store.state.last_at);
    let last = last.map_or_else(
        || "not saved yet".to_owned(),
        |(id, at)| format!("{}, saved {}", short_id(id), age(at, terminal.now)),
    );
    let _ = writeln!(text, "state:   {last}");
    store.state.failure.iter().fold(text, |text, failure| format!("{text}failure: {failure}\n"))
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

/// Returns the content of a backup of the cluster's state: the one that is named, or the newest if all are of one series.
pub(super) async fn read_state(
    ui: &mut Ui<'_>,
    location: &str,
    named: Option<&str>,
    passphrase: &SecretBox<String>,
) -> Result<SecretBox<Vec<u8>>, CliError> {
    let mut access =
        StoreAccess { location: location.to_owned(), s3: login(ui, location)?, ..StoreAccess::default() };
    access.key = ask(&access, StoreTask::Open { passphrase: passphrase.expose().clone(), may_create: false })
        .await?
        .key;
    let mut states = ask(&access, StoreTask::List).await?.snapshots;
    states.retain(|snapshot| snapshot.label.volume.is_none());
    let newest = states.iter().map(|it| (&it.label.series, it)).fold(
        std::collections::BTreeMap::new(),
        |mut all, (series, it)| {
            all.insert(series, it);
            all
        },
    );
    let chosen = named
        .map_or_else(|| states.last().filter(|_| newest.len() == 1), |named| store::find(&states, named));
    let chosen = chosen.ok_or_else(|| {
        let choices: Vec<String> =
            newest.iter().map(|(series, it)| format!("{} ({series}, {})", short_id(&it.id), it.at)).collect();
        match choices.is_empty() {
            true => CliError::new(Exit::Failed, "the store has no backup of a cluster's state")
                .hint("check the store's location"),
            false => CliError::usage("it isn't clear which backup is meant")
                .because(format!("the newest of each series are {}", choices.join(", ")))
                .hint("name one with `--from`"),
        }
    })?;
    let directory = tempfile::tempdir()
        .map_err(|error| CliError::new(Exit::Failed, "there is no room for the backup").source(&error))?;
    let path: &Path = directory.path();
    ask(&access, StoreTask::Restore { id: chosen.id.clone(), directory: Some(path.to_owned()), size: None })
        .await?;
    StateKey::read(path, passphrase, BYTES_MAX).map_err(|error| unopened(&error))
}

async fn ask(access: &StoreAccess, task: StoreTask) -> Result<store::StoreAnswer, CliError> {
    let workers = StoreWorkers { patience: Timings::default().store_stalled_after };
    workers.run(store::StoreRequest { access: access.clone(), task }, Arc::default()).await.map_err(|error| {
        let hint = if error == StoreError::Passphrase {
            "type it again"
        } else {
            "check that this machine can reach the store"
        };
        CliError::new(Exit::Failed, "the store can't be read").source(&error).hint(hint)
    })
}
