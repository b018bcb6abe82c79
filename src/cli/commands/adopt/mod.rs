//! Implements `mill adopt`, which takes over a running Docker Compose project.
//!
//! # Why
//! - **Docker's data counts until Mill's containers are healthy.** Those get no routes or ports before, so a return to Docker loses
//!   no request that a client saw confirmed.
//! - **An attempt that didn't get so far is undone, never continued.** Docker may have run since, which makes any copy outdated.

mod copies;
mod differences;
mod docker_project;
mod images;
mod journal;
mod listeners;
mod plan;
mod storage;
mod switch;
#[cfg(test)]
mod tests;

use std::fs::{File, TryLockError};

use clap::Args;
use mill_compose::DockerSocket;
use mill_local::docker::DockerError;
use mill_model::ProjectName;

use self::docker_project::RunningProject;
use self::journal::{Journal, Stage};
use self::plan::AdoptionPlan;
use crate::config_file::SourceArgs;
use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::exit::Exit;
use crate::invocation::Invocation;
use crate::machines::{self, SshArgs};
use crate::names::parse_project;
use crate::project::policy::Audience;
use crate::project::review::{self, Review};
use crate::ui::Ui;

/// Take over a running Docker Compose project
///
/// Uses the server's Compose files and `.env`, and the images and data of the running containers. Copies the data while
/// Docker still serves, then stops Docker's containers and starts Mill's. If those don't become healthy, Docker's start
/// again. Nothing of Docker's is deleted. After an interruption, run the command again.
///
/// Requires root on the node. From another machine, it connects with SSH.
#[derive(Debug, Args)]
pub(crate) struct AdoptArgs {
    /// Docker's project, as `docker compose ls` shows it (default: the current directory's)
    #[arg(value_name = "PROJECT", value_parser = parse_project)]
    name: Option<ProjectName>,

    /// Show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,

    /// Run services that mount Docker's socket without it, or leave them out
    #[arg(long, value_name = "CHOICE", value_parser = ["drop-mount", "drop-service"])]
    docker_socket: Option<String>,

    /// Time for Mill's containers to become healthy, after which Docker's start again
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    wait_timeout: u32,

    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    ssh: SshArgs,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &AdoptArgs) -> Result<(), CliError> {
    let project = match &args.name {
        Some(name) => Some(name.clone()),
        None => SourceArgs::default().whose(invocation)?,
    };
    let project = project.ok_or_else(|| {
        CliError::usage("which project?")
            .because("there is no Compose file here")
            .hint("specify a project from `docker compose ls`")
    })?;
    crate::ui::target_line::announce(ui, Some(&project))?;

    let adopt = async |ui: &mut Ui<'_>| {
        if invocation.connection().is_on_node() {
            Box::pin(on_node(ui, invocation, args, &project)).await
        } else {
            Box::pin(over_ssh(ui, invocation, args, &project)).await
        }
    };
    crate::ui::stderr::on_stderr(ui, adopt).await?;
    ui.answer(&serde_json::json!({"project": project, "adopted": !args.dry_run}), |_, _| String::new())
}

async fn on_node(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &AdoptArgs,
    project: &ProjectName,
) -> Result<(), CliError> {
    let api = if args.dry_run {
        invocation.api()?
    } else {
        crate::membership::connect(ui, invocation, args.yes).await?
    };
    let api = api.consistent();
    let node = api.daemon().await?.node;
    let _lock = lock(project)?;
    let socket = args.docker_socket.as_deref().and_then(DockerSocket::from_word);

    if let Some(journal) = Journal::load(&api, project).await? {
        journal.check_node(&node)?;
        ui.say(&journal.describe_interruption())?;
        if args.dry_run {
            return Ok(());
        }
        if journal.stage == Stage::Publishing {
            return Box::pin(switch::resume(ui, invocation, &api, &journal, socket)).await;
        }
        switch::undo(&api, &journal).await?;
    }

    plan::check_new(&api, project).await?;
    let docker = RunningProject::find(project).await?;
    let plan = Box::pin(AdoptionPlan::make(invocation, &api, docker, node, socket)).await?;
    plan.deployment.draw_warnings(ui)?;
    if args.dry_run {
        return review::print(ui, &plan.findings);
    }
    Review::new(Audience::of(ui, args.yes), question(project)).accept(ui, &plan.findings)?;
    let timeout = std::time::Duration::from_secs(args.wait_timeout.into());
    Box::pin(switch::run(ui, &api, plan, timeout)).await
}

/// Runs this command on the node, first for its plan.
async fn over_ssh(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &AdoptArgs,
    project: &ProjectName,
) -> Result<(), CliError> {
    let node = plan::only_node(&invocation.api()?, project).await?;
    let remote = machines::RemoteMill::connect(ui, invocation, &args.ssh, &node).await?;
    let timeout = args.wait_timeout.to_string();
    let mut words = vec!["adopt", project.as_str(), "--wait-timeout", &timeout];
    words.extend(args.docker_socket.iter().flat_map(|choice| ["--docker-socket", choice]));

    if args.dry_run || !args.yes {
        remote.run(ui, &[&words[..], &["--dry-run"]].concat()).await?;
    }
    if args.dry_run {
        return Ok(());
    }
    ui.confirm(&question(project), args.yes)?;
    ui.say(&format!("adopting {project} on {node}; that continues if this connection ends"))?;
    remote.run(ui, &[&words[..], &["--yes"]].concat()).await
}

fn question(project: &ProjectName) -> String {
    format!("Stop Docker's containers and run {project} with Mill?")
}

/// A second command would take the first one's work for an interrupted attempt, and undo it.
fn lock(project: &ProjectName) -> Result<File, CliError> {
    let path = format!("/run/mill-adopt-{project}.lock");
    let failed = |error| {
        CliError::new(Exit::Failed, format!("{path} can't be locked"))
            .source(&error)
            .hint("run the command as root")
    };
    let file = File::create(&path).map_err(failed)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            Err(CliError::new(Exit::Refused, format!("{project} is being adopted by another command"))
                .hint("wait for that command to finish"))
        }
        Err(TryLockError::Error(error)) => Err(failed(error)),
    }
}

impl From<DockerError> for CliError {
    fn from(error: DockerError) -> Self {
        Self::new(Exit::Failed, "a request to Docker failed")
            .source(&error)
            .hint("check that `sudo docker ps` works on the node, and run the command again")
    }
}
