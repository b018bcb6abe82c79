//! Implements the `mill registry` command.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use mill_api::Api;
use mill_api::registries::{RegistryInfo, SetRegistry};
use mill_model::RegistryHost;

use crate::connection::ConnectionArgs;
use crate::connection::shell::CONFIG_FILE;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::secret_input::SecretSource;
use crate::ui::{Align, Table, Terminal, Ui, age, ahead};

/// Manage credentials for image registries
#[derive(Debug, Args)]
pub(crate) struct RegistryArgs {
    #[command(subcommand)]
    command: RegistryCommand,
}

#[derive(Debug, Subcommand)]
enum RegistryCommand {
    /// Log the cluster in to a registry
    ///
    /// Prompts for the password without echoing it. The credentials are encrypted with the cluster's key. Every node
    /// uses them for all images from that registry.
    Login(LoginArgs),
    /// Remove the credentials for a registry
    #[command(alias = "rm", alias = "remove", alias = "delete")]
    Logout(LogoutArgs),
    /// List registries with stored credentials, without passwords
    #[command(alias = "ls")]
    List(ListArgs),
}

#[derive(Debug, Args)]
struct LoginArgs {
    /// Registry host, as written in image names: `ghcr.io`, `registry.example.com:5000`, `docker.io`
    host: RegistryHost,

    /// Registry username. Omit to be prompted
    #[arg(short, long)]
    user: Option<String>,

    /// Read the password from stdin [env: MILL_REGISTRY_PASSWORD]
    #[arg(long)]
    password_stdin: bool,

    /// Read the password from a file
    #[arg(long, value_name = "FILE", conflicts_with = "password_stdin")]
    password_file: Option<PathBuf>,

    #[command(flatten)]
    reach: ConnectionArgs,
}

#[derive(Debug, Args)]
struct LogoutArgs {
    /// Host of the registry
    host: RegistryHost,

    #[command(flatten)]
    reach: ConnectionArgs,
}

#[derive(Debug, Args)]
struct ListArgs {
    #[command(flatten)]
    reach: ConnectionArgs,
}

impl RegistryArgs {
    pub(crate) const fn reach(&self) -> &ConnectionArgs {
        match &self.command {
            RegistryCommand::Login(args) => &args.reach,
            RegistryCommand::Logout(args) => &args.reach,
            RegistryCommand::List(args) => &args.reach,
        }
    }
}

pub(crate) async fn run(ui: &mut Ui<'_>, api: &Api, args: &RegistryArgs) -> Result<(), CliError> {
    match &args.command {
        RegistryCommand::Login(args) => login(ui, api, args).await,
        RegistryCommand::Logout(args) => {
            api.delete_registry(&args.host).await?;
            match ui.json {
                true => ui.answer(&serde_json::json!({}), |_, _| String::new()),
                false => ui.say(&format!("removed the credentials for {}", args.host)),
            }
        }
        RegistryCommand::List(_) => {
            ui.list(&api.registries().await?, "no credentials; `mill registry login HOST` adds them", list)
        }
    }
}

async fn login(ui: &mut Ui<'_>, api: &Api, args: &LoginArgs) -> Result<(), CliError> {
    let user = match &args.user {
        Some(user) => user.clone(),
        None => ask_user(ui)?,
    };
    let file = if args.password_stdin { Some(Path::new("-")) } else { args.password_file.as_deref() };
    let (option, variable) = ("--password-stdin", "MILL_REGISTRY_PASSWORD");
    let password = SecretSource { what: "password", file, option, variable }.get(ui)?;
    let set = api.set_registry(&SetRegistry { host: args.host.clone(), user, password }).await?;
    if ui.json {
        return ui.answer(&set, |_, _| String::new());
    }
    ui.say(&format!("images from {} are now pulled as `{}`", set.host, set.user))?;
    match set.expires_at {
        Some(at) => ui.say(&format!(
            "warning: this password expires {}; `credential-helpers` in {CONFIG_FILE} lets each node renew its own credentials",
            ahead(at, set.set_at)
        )),
        None => Ok(()),
    }
}

fn ask_user(ui: &mut Ui<'_>) -> Result<String, CliError> {
    let Some(input) = &mut ui.asks else {
        return Err(CliError::usage("a user name is required")
            .because("there is no terminal to prompt for it")
            .hint("pass `--user NAME`"));
    };
    write!(ui.talk, "User: ")?;
    ui.talk.flush()?;
    let mut user = String::new();
    input.read_line(&mut user)?;
    match user.trim() {
        "" => Err(CliError::new(Exit::Usage, "a user name is required")
            .because("none was typed")
            .hint("`--user NAME`")),
        user => Ok(user.to_owned()),
    }
}

fn list(all: &[RegistryInfo], terminal: &Terminal) -> String {
    let heads = ["REGISTRY", "USER", "SET", "BY", "PASSWORD"].map(|head| (head, Align::Left));
    let mut table = Table::new(heads);
    for registry in all {
        let row = table.row().cell(registry.host.as_str()).cell(&registry.user);
        let row = row.cell(age(registry.set_at, terminal.now)).cell(&registry.set_by);
        row.cell(match registry.expires_at {
            Some(at) if at <= terminal.now => "expired".to_owned(),
            Some(at) => format!("expires {}", ahead(at, terminal.now)),
            None => "-".to_owned(),
        });
    }
    table.render(terminal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{fixtures, golden};

    #[test]
    fn registries_are_listed_without_passwords() {
        golden::check("registries", &list(&fixtures::registries(), &fixtures::terminal()));
    }
}
