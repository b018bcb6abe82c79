//! Implements the `mill secret` command.

mod value;
mod variable;
mod which;

use std::fmt::Write as _;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use mill_api::Api;
use mill_api::secrets::{Secret, SecretHistory, SecretSet, SecretUse};

use self::which::WhichArgs;
use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::deploy::follow;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::{Align, Colour, Table, Terminal, Ui, age};

/// Manage secrets
///
/// Reference a secret in `env` as `${secret(db.password)}`, or mount it as a file with
/// `secret "tls.key" path="/run/tls.key"`. A service keeps the version that it was deployed with until the next deploy
/// or `mill secret roll`. A project's secret takes precedence over a shared secret with the same name.
#[derive(Debug, Args)]
pub(crate) struct SecretArgs {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    #[command(alias = "create", alias = "put", alias = "add")]
    Set(SetArgs),
    #[command(alias = "show", alias = "view")]
    Get(GetArgs),
    #[command(alias = "ls")]
    List(ListArgs),
    #[command(alias = "versions")]
    History(OneArgs),
    #[command(alias = "rotate")]
    Roll(RollArgs),
    #[command(alias = "rm", alias = "remove")]
    Delete(DeleteArgs),
    Erase(EraseArgs),
}

/// Create or update a secret
///
/// Prompts for the value on a terminal, and lists the services that use the secret. Running services are updated only
/// with `--roll`.
#[derive(Debug, Args)]
struct SetArgs {
    #[command(flatten)]
    which: WhichArgs,

    /// Secret value; `-` reads stdin verbatim. Other local users can see a value given on the command line
    #[arg(value_name = "VALUE")]
    value: Option<String>,

    /// Read the value verbatim from a file
    #[arg(short, long, value_name = "FILE", conflicts_with = "value")]
    file: Option<PathBuf>,

    /// Start a rolling update of the services that use the secret
    #[arg(long)]
    roll: bool,

    /// With `--roll`, don't wait for the deploy. Follow it later with `mill deploy --attach N`
    #[arg(short, long, requires = "roll")]
    detach: bool,

    #[command(flatten)]
    reach: ConnectionArgs,
}

/// Print a secret's value
///
/// Each read is recorded in the audit log: `mill events --audit`.
#[derive(Debug, Args)]
struct GetArgs {
    #[command(flatten)]
    which: WhichArgs,

    /// Version from `mill secret history` (default: the latest)
    #[arg(long = "version", value_name = "N")]
    number: Option<u32>,

    #[command(flatten)]
    reach: ConnectionArgs,
}

/// List secrets and the services that use them, without values
#[derive(Debug, Args)]
struct ListArgs {
    #[command(flatten)]
    reach: ConnectionArgs,
}

/// List a secret's stored versions, newest first, without values
#[derive(Debug, Args)]
struct OneArgs {
    #[command(flatten)]
    which: WhichArgs,

    #[command(flatten)]
    reach: ConnectionArgs,
}

/// Roll out a secret's latest version to the services that use it
///
/// Starts one deploy per project. Each old replica stops when its replacement is healthy, and a failed deploy is rolled
/// back. Tasks get the new version on their next run.
#[derive(Debug, Args)]
struct RollArgs {
    #[command(flatten)]
    which: WhichArgs,

    /// Don't wait for the deploy. Follow it later with `mill deploy --attach N`
    #[arg(short, long)]
    detach: bool,

    #[command(flatten)]
    reach: ConnectionArgs,
}

/// Delete an unused secret
///
/// Remove the secret from the config and deploy first. Versions used only by earlier deploys are deleted too, so you
/// can no longer roll back to those deploys. A version stays hidden while a backup from its time exists, and returns with
/// a restore of the project.
#[derive(Debug, Args)]
struct DeleteArgs {
    #[command(flatten)]
    which: WhichArgs,

    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    reach: ConnectionArgs,
}

/// Erase the versions of a secret that are kept only for backups
///
/// Needs an admin. The data in those backups may be unreadable afterwards. Backups of the cluster state still have the
/// values until they expire.
#[derive(Debug, Args)]
struct EraseArgs {
    #[command(flatten)]
    which: WhichArgs,

    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    reach: ConnectionArgs,
}

impl SecretArgs {
    pub(crate) const fn reach(&self) -> &ConnectionArgs {
        match &self.what {
            What::Set(args) => &args.reach,
            What::Get(args) => &args.reach,
            What::List(args) => &args.reach,
            What::History(args) => &args.reach,
            What::Roll(args) => &args.reach,
            What::Delete(args) => &args.reach,
            What::Erase(args) => &args.reach,
        }
    }
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &SecretArgs) -> Result<(), CliError> {
    let api = &invocation.api()?;
    // Values pass through this process: a crash must not write them to a disk.
    mill_local::host::forbid_core_dumps();
    match &args.what {
        What::Set(args) => set(ui, api, invocation, args).await,
        What::Get(args) => get(ui, api, invocation, args).await,
        What::List(_) => list(ui, api).await,
        What::History(args) => {
            let secret = args.which.known(invocation, &api.secrets().await?)?;
            let history = api.secret_history(&secret).await?;
            ui.answer(&history, render_history)
        }
        What::Roll(args) => {
            let secret = args.which.known(invocation, &api.secrets().await?)?;
            roll(ui, api, &secret, args.detach).await
        }
        What::Delete(args) => delete(ui, api, invocation, args).await,
        What::Erase(args) => erase(ui, api, invocation, args).await,
    }
}

async fn set(ui: &mut Ui<'_>, api: &Api, invocation: &Invocation, args: &SetArgs) -> Result<(), CliError> {
    let secret = args.which.to_set(invocation, &api.secrets().await?)?;
    crate::ui::target_line::announce(ui, secret.scope.project())?;
    let value = match (&args.value, &args.file) {
        (Some(text), _) if text == "-" => value::from_stdin()?,
        (Some(text), _) => {
            ui.say(
                "warning: other local users can see a value on the command line; use `-` or `--file`, \
             or omit the value to be prompted",
            )?;
            value::of_text(text)?
        }
        (None, Some(file)) => value::from_file(file)?,
        (None, None) => value::asked_for(ui, &secret)?,
    };
    // If the command is interrupted between the two, the next deploy sets the secret.
    variable::update(ui, api, &secret, &value).await?;
    let done = api.set_secret(&secret, value).await?;
    for warning in &done.warnings {
        let hint = warning.hint.as_ref().map(|hint| format!(" ({hint})")).unwrap_or_default();
        ui.say(&format!("warning: {}{hint}", warning.message))?;
    }
    match (args.roll, ui.json) {
        // What follows is a stream of lines.
        (true, true) => ui.line(&done, |_, _| String::new())?,
        _ => ui.answer(&done, |done, _| render_set(done, args.roll))?,
    }
    match args.roll {
        true => roll(ui, api, &secret, args.detach).await,
        false => Ok(()),
    }
}

async fn get(ui: &mut Ui<'_>, api: &Api, invocation: &Invocation, args: &GetArgs) -> Result<(), CliError> {
    let secrets = api.secrets().await?;
    // A version of a deleted secret may be kept for a backup.
    let secret = match args.number {
        Some(_) => args.which.to_set(invocation, &secrets)?,
        None => args.which.known(invocation, &secrets)?,
    };
    let value = api.secret_value(&secret, args.number).await?;
    if ui.json {
        return ui.answer(&value, |_, _| String::new());
    }
    ui.data.write_all(value.bytes().expose())?;
    // A prompt behind it would hide whether there is one in the value.
    if ui.data_terminal.width.is_some() && !value.bytes().expose().ends_with(b"\n") {
        writeln!(ui.data)?;
    }
    ui.data.flush()?;
    Ok(())
}

async fn list(ui: &mut Ui<'_>, api: &Api) -> Result<(), CliError> {
    let secrets = api.secrets().await?;
    if secrets.is_empty() {
        ui.say("no secrets; `mill secret set NAME` sets one")?;
    }
    ui.answer(&secrets, |secrets, terminal| render(secrets, terminal))
}

async fn delete(
    ui: &mut Ui<'_>,
    api: &Api,
    invocation: &Invocation,
    args: &DeleteArgs,
) -> Result<(), CliError> {
    let secret = args.which.known(invocation, &api.secrets().await?)?;
    crate::ui::target_line::announce(ui, secret.scope.project())?;
    ui.confirm(&format!("Delete all versions of the secret {secret}?"), args.yes)?;
    let deleted = api.delete_secret(&secret).await?;
    ui.answer(&deleted, |deleted, _| format!("deleted {}\n", deleted.secret))
}

async fn erase(
    ui: &mut Ui<'_>,
    api: &Api,
    invocation: &Invocation,
    args: &EraseArgs,
) -> Result<(), CliError> {
    let secret = args.which.to_set(invocation, &api.secrets().await?)?;
    crate::ui::target_line::announce(ui, secret.scope.project())?;
    ui.confirm(&format!("Erase the versions of {secret} that backups may need?"), args.yes)?;
    let erased = api.erase_secret(&secret).await?;
    ui.answer(&erased, |erased, _| {
        format!("erased {} of {secret}\n", crate::ui::count(erased.versions.len(), "version"))
    })
}

async fn roll(
    ui: &mut Ui<'_>,
    api: &Api,
    secret: &mill_model::SecretId,
    detach: bool,
) -> Result<(), CliError> {
    crate::ui::target_line::announce(ui, secret.scope.project())?;
    let rolled = api.roll_secret(secret).await?;
    if rolled.deploys.is_empty() && rolled.refused.is_empty() {
        ui.say(&format!("everything that uses {secret} runs with its newest version"))?;
    }
    let mut result = Ok(());
    for deploy in &rolled.deploys {
        // The others go on, whatever became of one.
        result = result.and(follow::begun(ui, api, deploy, detach).await);
    }
    for refused in rolled.refused {
        let mut error =
            CliError::new(Exit::Refused, format!("{secret} is set, but its rollout is incomplete"));
        error = error.because(refused.message);
        if let Some(hint) = refused.hint {
            error = error.because(hint);
        }
        result = result.and(Err(error.hint(format!("then `mill secret roll {secret}`"))));
    }
    result
}

fn users(used_by: &[SecretUse]) -> String {
    let user = |user: &SecretUse| match user.version {
        Some(version) => format!("{} (v{version})", user.workload),
        None => format!("{} (not yet)", user.workload),
    };
    used_by.iter().map(user).collect::<Vec<_>>().join(", ")
}

fn render_set(done: &SecretSet, roll: bool) -> String {
    let Secret { secret, version, used_by, .. } = &done.secret;
    let mut text = format!("{secret} has version {version}\n");
    let _ = match used_by.is_empty() {
        true => writeln!(text, "nothing uses it"),
        false => writeln!(text, "used by {}", users(used_by)),
    };
    if !roll && used_by.iter().any(|user| user.version != Some(*version)) {
        let _ = writeln!(
            text,
            "running services are unchanged until the next deploy or `mill secret roll {secret}`"
        );
    }
    text
}

fn render(secrets: &[Secret], terminal: &Terminal) -> String {
    if secrets.is_empty() {
        return String::new();
    }
    let mut table = Table::new([
        ("SECRET", Align::Left),
        ("SCOPE", Align::Left),
        ("VERSION", Align::Right),
        ("SET", Align::Left),
        ("BY", Align::Left),
        ("USED BY", Align::Left),
    ])
    .spare(&["BY", "SCOPE"]);
    for secret in secrets {
        let behind = secret.used_by.iter().any(|user| user.version != Some(secret.version));
        table
            .row()
            .cell(secret.secret.to_string())
            .cell(secret.secret.scope.to_string())
            .cell(format!("v{}", secret.version))
            .cell(age(secret.set_at, terminal.now))
            .cell(secret.by.clone().unwrap_or_default())
            .painted(if behind { Colour::Yellow } else { Colour::Green }, users(&secret.used_by));
    }
    table.render(terminal)
}

fn render_history(history: &SecretHistory, terminal: &Terminal) -> String {
    let mut table = Table::new([
        ("VERSION", Align::Right),
        ("SET", Align::Left),
        ("BY", Align::Left),
        ("USED BY", Align::Left),
        ("DEPLOYS", Align::Left),
    ])
    .spare(&["BY"]);
    for version in &history.versions {
        let used_by: Vec<String> = version.used_by.iter().map(ToString::to_string).collect();
        let deploys: Vec<String> = version.deploys.iter().map(|deploy| format!("#{deploy}")).collect();
        table
            .row()
            .cell(format!("v{}", version.version))
            .cell(age(version.set_at, terminal.now))
            .cell(version.by.clone().unwrap_or_default())
            .cell(used_by.join(", "))
            .cell(deploys.join(", "));
    }
    table.render(terminal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{fixtures, golden};

    #[test]
    fn secrets_are_listed_with_who_uses_them_and_who_is_behind() {
        golden::check("secrets", &render(&fixtures::secrets(), &fixtures::terminal()));
        golden::check("secret_history", &render_history(&fixtures::secret_history(), &fixtures::terminal()));
    }

    #[test]
    fn setting_one_says_what_it_touches() {
        let done = |secret: Secret| SecretSet { secret, warnings: vec![] };
        let secrets = fixtures::secrets();
        let said: Vec<String> = secrets.into_iter().map(|secret| render_set(&done(secret), false)).collect();
        golden::check("secret_set", &said.join("--\n"));
    }
}
