//! Implements the `mill env` commands.

mod list;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use mill_compose::{Variables, quote_value};
use mill_model::ProjectName;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::{SourceArgs, variables};
use crate::ui::failure::draw;
use crate::ui::{self, Ui, count};

/// Variables with this prefix select the files and the project, which are needed to find the stored ones.
const COMPOSE_PREFIX: &str = "COMPOSE_";

/// Manage environments and their variables
///
/// Variables that are stored in the cluster override those of `.env`, so every machine deploys the same values, and CI
/// needs no `.env`. They are encrypted, and take effect with the next deploy.
#[derive(Debug, Args)]
pub(crate) struct EnvArgs {
    #[command(subcommand)]
    command: EnvCommand,
}

#[derive(Debug, Subcommand)]
enum EnvCommand {
    /// List the Compose file's environments, and their previews in the cluster
    #[command(alias = "ls")]
    List(ProjectArgs),
    /// List the variables that are stored for an environment
    Show {
        /// Also print their values, in a form that `mill env import` reads
        #[arg(long)]
        values: bool,

        #[command(flatten)]
        target: ProjectArgs,
    },
    /// Store variables in the cluster
    Set {
        /// Variables to store. A name without a value takes this shell's, which keeps it off the command line
        #[arg(required = true, value_name = "NAME[=VALUE]")]
        variables: Vec<String>,

        #[command(flatten)]
        target: ProjectArgs,
    },
    /// Store the variables of a file in the cluster, keeping the others
    Import {
        /// File in the format of `.env`
        #[arg(value_name = "FILE", default_value = ".env")]
        env_file: PathBuf,

        #[command(flatten)]
        target: ProjectArgs,
    },
    /// Delete stored variables
    Unset {
        /// Names of the variables
        #[arg(required = true, value_name = "NAME")]
        variables: Vec<String>,

        #[command(flatten)]
        target: ProjectArgs,
    },
}

#[derive(Debug, Args)]
struct ProjectArgs {
    #[command(flatten)]
    source: SourceArgs,

    #[command(flatten)]
    reach: ConnectionArgs,
}

impl EnvArgs {
    pub(crate) const fn reach(&self) -> &ConnectionArgs {
        match &self.command {
            EnvCommand::List(target)
            | EnvCommand::Show { target, .. }
            | EnvCommand::Set { target, .. }
            | EnvCommand::Import { target, .. }
            | EnvCommand::Unset { target, .. } => &target.reach,
        }
    }
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &EnvArgs) -> Result<(), CliError> {
    // Values pass through this process: a crash must not write them to a disk.
    mill_local::host::forbid_core_dumps();
    match &args.command {
        EnvCommand::List(target) => list::run(ui, invocation, target).await,
        EnvCommand::Show { values, target } => show(ui, invocation, target, *values).await,
        EnvCommand::Set { variables, target } => {
            let variables = variables.iter().map(|text| parse_variable(text)).collect::<Result<_, _>>()?;
            store(ui, invocation, target, variables).await
        }
        EnvCommand::Import { env_file, target } => import(ui, invocation, target, env_file).await,
        EnvCommand::Unset { variables, target } => unset(ui, invocation, target, variables).await,
    }
}

impl ProjectArgs {
    fn project(&self, invocation: &Invocation) -> Result<ProjectName, CliError> {
        if let Some(project) = self.source.project() {
            return Ok(project.clone());
        }
        let project = self.source.compose_files(invocation)?.read()?.project();
        project.ok_or_else(|| CliError::usage("the project has no name").hint("add `-p NAME`"))
    }
}

fn parse_variable(text: &str) -> Result<(String, String), CliError> {
    let (name, value) =
        text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value.to_owned())));
    if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || "_.-[]".contains(c)) {
        // The text may be a password.
        return Err(
            CliError::usage("an argument doesn't begin with a variable's name").hint("write `NAME=VALUE`")
        );
    }
    if name.starts_with(COMPOSE_PREFIX) {
        return Err(CliError::usage(format!("`{name}` can't be stored"))
            .because("it is needed before connecting to the cluster")
            .hint("set it in the shell or in `.env`"));
    }
    let value = value.or_else(|| std::env::var(name).ok());
    let value = value.ok_or_else(|| {
        CliError::usage(format!("`{name}` isn't set in this shell"))
            .hint(format!("export it, or write `{name}=VALUE`"))
    })?;
    Ok((name.to_owned(), value))
}

async fn show(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    target: &ProjectArgs,
    has_values: bool,
) -> Result<(), CliError> {
    let project = target.project(invocation)?;
    let (_, variables) = variables::newest(&invocation.api()?, &project).await?;
    if variables.is_empty() {
        ui.say(&format!("no variables are stored for {project}; `mill env import` stores those of `.env`"))?;
    }
    if has_values {
        let line = |(name, value): (&String, &String)| format!("{name}={}\n", quote_value(value));
        return ui.answer(&variables, |variables, _| variables.iter().map(line).collect());
    }
    ui.answer(&Vec::from_iter(variables.keys()), |names, _| {
        names.iter().map(|name| format!("{name}\n")).collect()
    })
}

async fn import(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    target: &ProjectArgs,
    path: &Path,
) -> Result<(), CliError> {
    let files = target.source.compose(invocation);
    let (mut variables, warnings) =
        mill_compose::read_variables(&files.request, path, &files.disk).map_err(|findings| {
            CliError::usage(format!("{} can't be imported", path.display()))
                .findings(findings)
                .hint("fix the errors above; nothing was changed")
        })?;
    if !warnings.diagnostics.list.is_empty() {
        ui.say(&draw(&warnings, &ui.talk_terminal))?;
    }
    for (name, _) in variables.extract_if(.., |name, _| name.starts_with(COMPOSE_PREFIX)) {
        ui.say(&format!(
            "warning: {name} isn't stored, because it is needed before connecting to the cluster"
        ))?;
    }
    store(ui, invocation, target, variables).await
}

async fn store(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    target: &ProjectArgs,
    variables: Variables,
) -> Result<(), CliError> {
    let project = target.project(invocation)?;
    ui::target_line::announce(ui, Some(&project))?;
    let names: Vec<String> = variables.keys().cloned().collect();
    let add = |stored: &mut Variables| {
        stored.extend(variables.clone());
        Ok(())
    };
    variables::change(&invocation.api()?, &project, add).await?;
    report(ui, "stored", &names)
}

async fn unset(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    target: &ProjectArgs,
    names: &[String],
) -> Result<(), CliError> {
    let project = target.project(invocation)?;
    ui::target_line::announce(ui, Some(&project))?;
    let remove = |stored: &mut Variables| {
        if let Some(unknown) = names.iter().find(|name| !stored.contains_key(*name)) {
            return Err(CliError::new(
                Exit::Refused,
                format!("{project} has no stored variable `{unknown}`"),
            )
            .hint("`mill env show` lists them; nothing was changed"));
        }
        stored.retain(|name, _| !names.contains(name));
        Ok(())
    };
    variables::change(&invocation.api()?, &project, remove).await?;
    report(ui, "deleted", names)
}

fn report(ui: &mut Ui<'_>, verb: &str, names: &[String]) -> Result<(), CliError> {
    ui.answer_with_hints(&names, |names, _| {
        format!("{verb} {}; `mill up` deploys the change\n", count(names.len(), "variable"))
    })
}
