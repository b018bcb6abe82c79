//! Implements `mill adopt`, which takes over running Docker Compose projects, and gives them back.
//!
//! # Why
//! - **Docker's data counts until Mill's containers are healthy.** Those get no routes or ports before, so a return to Docker loses
//!   no request that a client saw confirmed.
//! - **An attempt that didn't get so far is undone, never continued.** Docker may have run since, which makes any copy outdated.

mod copies;
mod differences;
mod directories;
mod docker_project;
mod engine;
mod images;
mod inputs;
mod jobs;
mod listeners;
mod member;
mod neighbours;
mod plan;
mod records;
mod storage;
mod switch;
#[cfg(test)]
mod tests;
mod undo;
mod waits;

use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::time::Duration;

use clap::Args;
use mill_api::Api;
use mill_local::docker::DockerError;
use mill_model::adoption::AdoptionStage;
use mill_model::{NodeName, ProjectName};
use mill_project::subjects::twin;

use self::plan::AdoptionPlan;
use self::records::{Records, listed};
use self::undo::ReturnPlan;
use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::deploy::review::{self, Review};
use crate::error::CliError;
use crate::exit::Exit;
use crate::machines::{self, SshArgs};
use crate::source::SourceArgs;
use crate::source::names::parse_project;
use crate::ui::Ui;

/// The stages at which an attempt is undone.
const BEFORE_PUBLISHING: [AdoptionStage; 2] = [AdoptionStage::Copying, AdoptionStage::Switching];

/// Take over running Docker Compose projects
///
/// Uses the server's Compose files and `.env`, and the images and data of the running containers. Copies the data while
/// Docker still serves, then stops Docker's containers and starts Mill's. If those don't become healthy, Docker's start
/// again. Docker keeps its containers and volumes, but can't start the project while Mill runs it. After an
/// interruption, run the command again.
///
/// Name all projects that share a network or a volume. Requires root on the node. From another machine, it connects with SSH.
#[derive(Debug, Args)]
pub(crate) struct AdoptArgs {
    /// Docker's projects, as `docker compose ls` shows them (default: the current directory's)
    #[arg(value_name = "PROJECT", value_parser = parse_project)]
    names: Vec<ProjectName>,

    /// Return the projects to Docker, with their present data
    #[arg(long, conflicts_with = "docker_socket")]
    undo: bool,

    /// Only delete the record of an adoption, so that neither Mill nor Docker is kept from starting the projects
    #[arg(long, conflicts_with_all = ["undo", "docker_socket", "dry_run"])]
    forget: bool,

    /// Show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,

    /// Run services that mount Docker's socket without it, or leave them out
    #[arg(long, value_name = "CHOICE", value_parser = ["drop-mount", "drop-service"])]
    docker_socket: Option<String>,

    /// Time for the new containers to become healthy, after which an adoption starts Docker's again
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
    let mut projects: BTreeSet<ProjectName> = args.names.iter().cloned().collect();
    if projects.is_empty() {
        projects.extend(SourceArgs::default().whose(invocation)?);
    }
    let first = args.names.first().or(projects.first()).ok_or_else(|| {
        CliError::usage("which project?")
            .because("there is no Compose file here")
            .hint("specify a project from `docker compose ls`")
    })?;
    crate::ui::target_line::announce(ui, Some(first))?;

    let adopt = async |ui: &mut Ui<'_>| {
        if args.forget {
            forget(ui, &invocation.api()?.consistent(), &projects, args.yes).await
        } else if invocation.connection().is_on_node() {
            Box::pin(on_node(ui, invocation, args, &projects)).await
        } else {
            Box::pin(over_ssh(ui, invocation, args, &projects)).await
        }
    };
    crate::ui::stderr::on_stderr(ui, adopt).await?;
    let is_adopted = !args.dry_run && !args.undo && !args.forget;
    ui.answer(&serde_json::json!({"project": first, "projects": projects, "adopted": is_adopted}), |_, _| {
        String::new()
    })
}

impl AdoptArgs {
    fn patience(&self) -> Duration {
        Duration::from_secs(self.wait_timeout.into())
    }

    fn question(&self, projects: &BTreeSet<ProjectName>) -> String {
        let (old, new) = if self.undo { ("Mill", "Docker") } else { ("Docker", "Mill") };
        format!("Stop {old}'s containers and run {} with {new}?", listed(projects))
    }
}

async fn on_node(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &AdoptArgs,
    projects: &BTreeSet<ProjectName>,
) -> Result<(), CliError> {
    let api = if args.dry_run || args.undo {
        invocation.api()?
    } else {
        machines::membership::connect(ui, invocation, args.yes).await?
    };
    let api = &api.consistent();
    let node = api.daemon().await?.node;
    let _locks = projects.iter().map(lock).collect::<Result<Vec<_>, _>>()?;
    let records = Records::load(api, projects).await?;
    if args.undo {
        require_records(&records, projects)?;
        records.check_scope(api, &node, "mill adopt --undo").await?;
        return Box::pin(give_back(ui, api, args, records)).await;
    }

    if let Some((project, adoption)) = records.at(&[AdoptionStage::Returning]).all.first_key_value() {
        return Err(CliError::new(Exit::Refused, format!("{project} is being returned to Docker"))
            .hint(format!("to finish that, run `{}`", adoption.undo_command(project))));
    }
    let publishing = records.at(&[AdoptionStage::Publishing]);
    let interrupted = if publishing.is_empty() { records.at(&BEFORE_PUBLISHING) } else { publishing.clone() };
    if !interrupted.is_empty() {
        interrupted.check_scope(api, &node, "mill adopt").await?;
        let next = if publishing.is_empty() {
            "it is undone, and starts over"
        } else {
            "Mill has the data, and only the ports remain to be opened"
        };
        ui.say(&format!("an earlier adoption of {} was interrupted; {next}", interrupted.listed()))?;
        if args.dry_run {
            return Ok(());
        }
        if publishing.is_empty() {
            switch::abort(api, &interrupted, args.patience()).await??;
        } else {
            Box::pin(switch::resume(ui, invocation, api, publishing, args.docker_socket.as_deref())).await?;
            return require_records(&interrupted, projects);
        }
    }

    let plan = Box::pin(AdoptionPlan::make(invocation, api, projects, args.docker_socket.as_deref())).await?;
    plan.deployments().try_for_each(|(_, deployment)| ui.draw_warnings(&deployment.warnings))?;
    if args.dry_run {
        return review::print(ui, &plan.findings);
    }
    Review::new(ui.audience(args.yes), args.question(projects)).accept(ui, &plan.findings)?;
    Box::pin(switch::run(ui, api, plan, args.patience())).await
}

/// Returns projects to Docker from whichever stage they are at.
async fn give_back(ui: &mut Ui<'_>, api: &Api, args: &AdoptArgs, records: Records) -> Result<(), CliError> {
    let unfinished = records.at(&BEFORE_PUBLISHING);
    let returned = records.at(&[AdoptionStage::Returned]);
    let adopted = records.at(&[AdoptionStage::Publishing, AdoptionStage::Adopted, AdoptionStage::Returning]);
    if let Some(project) = adopted.all.keys().find(|project| records.journals.contains(*project)) {
        return Err(CliError::new(
            Exit::Refused,
            format!("Mill 0.3 has begun the adoption of {project}, and hasn't recorded its volumes"),
        )
        .hint(format!("finish it with `mill adopt {project}`")));
    }

    let mut plan = None;
    let mut findings = vec![];
    if !adopted.is_empty() {
        findings.append(&mut plan.insert(ReturnPlan::make(api, adopted).await?).findings);
    }
    for rest in [&unfinished, &returned].into_iter().filter(|rest| !rest.is_empty()) {
        ui.say(&format!(
            "Docker has the newest data of {}; its containers only have to start",
            rest.listed()
        ))?;
    }
    if args.dry_run {
        return review::print(ui, &findings);
    }
    let projects = records.all.keys().cloned().collect();
    Review::new(ui.audience(args.yes), args.question(&projects)).accept(ui, &findings)?;

    if !unfinished.is_empty() {
        switch::abort(api, &unfinished, args.patience()).await??;
    }
    if let Some(plan) = plan {
        plan.run(ui, api, args.patience()).await?;
    }
    if returned.is_empty() { Ok(()) } else { undo::start(api, &returned, args.patience()).await }
}

async fn forget(
    ui: &mut Ui<'_>,
    api: &Api,
    projects: &BTreeSet<ProjectName>,
    yes: bool,
) -> Result<(), CliError> {
    let records = Records::load(api, projects).await?;
    require_records(&records, projects)?;
    ui.say("warning: afterwards Docker and Mill can both start a project, each with its own copy of the volumes, and `--undo` no longer works")?;
    for path in records.all.values().flat_map(|adoption| &adoption.paths) {
        ui.say(&format!("warning: both would mount {path}; two databases on the same files corrupt them"))?;
    }
    let shared: BTreeSet<_> = records.all.values().flat_map(|adoption| &adoption.shared_volumes).collect();
    for (name, path) in shared {
        ui.say(&format!("warning: the Compose files must then mount {path} in place of the volume {name}"))?;
    }
    ui.confirm(&format!("Forget the adoption of {}?", records.listed()), yes)?;
    records.delete(api).await?;
    ui.say(&format!(
        "forgot the adoption of {}; any block on Docker's networks ends in a few seconds",
        records.listed()
    ))?;

    let stopped = records.at(&[AdoptionStage::Switching]);
    if !stopped.is_empty() {
        ui.say(&format!(
            "to start Docker's containers, run `mill down`, and on their node `{}`",
            stopped.docker_commands().join("; ")
        ))?;
    }
    Ok(())
}

/// Runs this command on the node, first for its plan.
async fn over_ssh(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &AdoptArgs,
    projects: &BTreeSet<ProjectName>,
) -> Result<(), CliError> {
    let node = only_node(&invocation.api()?, projects, args.undo).await?;
    let remote = machines::RemoteMill::connect(ui, invocation, &args.ssh, &node).await?;
    let timeout = args.wait_timeout.to_string();
    let mut words = vec!["adopt", "--wait-timeout", &timeout];
    words.extend(projects.iter().map(ProjectName::as_str));
    words.extend(args.docker_socket.iter().flat_map(|choice| ["--docker-socket", choice]));
    words.extend(args.undo.then_some("--undo"));

    if args.dry_run || !args.yes {
        remote.run(ui, &[&words[..], &["--dry-run"]].concat()).await?;
    }
    if args.dry_run {
        return Ok(());
    }
    ui.confirm(&args.question(projects), args.yes)?;
    ui.say(&format!("switching {} on {node}; that continues if this connection ends", listed(projects)))?;
    remote.run(ui, &[&words[..], &["--yes"]].concat()).await
}

/// Returns the node whose Docker has the projects.
async fn only_node(api: &Api, projects: &BTreeSet<ProjectName>, is_undo: bool) -> Result<NodeName, CliError> {
    let records = Records::load(api, projects).await?;
    if is_undo {
        require_records(&records, projects)?;
    }
    if let Some(adoption) = records.all.values().find(|it| is_undo || it.stage.is_unfinished()) {
        return Ok(adoption.node.clone());
    }

    let mut nodes = BTreeSet::new();
    for project in projects {
        plan::check_new(api, project).await?;
        nodes.extend(
            twin::find(api, project)
                .await?
                .into_iter()
                .filter(|found| found.running > 0)
                .map(|found| found.node),
        );
    }
    let names = listed(projects);
    match (nodes.pop_first(), nodes.is_empty()) {
        (Some(only), true) => Ok(only),
        (Some(_), false) => {
            Err(CliError::new(Exit::Refused, format!("Docker runs {names} on several nodes"))
                .hint("run the command on the node that has the right data"))
        }
        (None, _) => Err(CliError::new(Exit::Refused, format!("no node's Docker runs {names}"))
            .hint("`docker compose ls` on the server lists them; `mill node add USER@HOST` makes it a node")),
    }
}

fn require_records(records: &Records, projects: &BTreeSet<ProjectName>) -> Result<(), CliError> {
    let Some(project) = projects.iter().find(|project| !records.all.contains_key(*project)) else {
        return Ok(());
    };
    Err(CliError::new(Exit::Refused, format!("the cluster has no record that {project} was adopted"))
        .hint("check the name. If Mill 0.3 has adopted it, `mill down` and `docker compose up -d` return to Docker's earlier data"))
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
            Err(CliError::new(Exit::Refused, format!("{project} is being switched by another command"))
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
