//! The last word on a deploy.

use std::collections::BTreeSet;
use std::time::Duration;

use mill_api::allocs::AllocQuery;
use mill_api::deploys::{Action, Deploy};
use mill_api::progress::{FailedService, Outcome};
use mill_api::services::Service;
use mill_api::{Api, ClientError};

use super::board::Board;
use crate::error::{Because, CliError};
use crate::exit::Exit;
use crate::ui::duration;
use mill_model::{Phase, RunAction};

/// The last line of a deploy that did what it was asked to, or why it didn't.
pub(crate) fn outcome(deploy: &Deploy, board: &Board) -> Result<String, CliError> {
    let (project, id) = (&deploy.project, deploy.id);
    let Some((outcome, took)) = board.finished() else {
        return Err(CliError::new(Exit::Failed, format!("the result of deploy {project} #{id} is unknown"))
            .because("its progress ended without an outcome")
            .hint(format!("`mill inspect '#{id}'` shows its status")));
    };
    match outcome {
        Outcome::Succeeded => Ok(done(deploy, board, *took)),
        Outcome::Failed { services, not_rolled_back, completed_tasks } => {
            let kept =
                not_rolled_back.iter().map(|name| format!("{name} keeps its new version, which didn't fail"));
            let ran =
                completed_tasks.iter().map(|name| format!("the task {name} has run, which can't be undone"));
            Err(kept.chain(ran).fold(failed(deploy, board, services), CliError::because))
        }
        Outcome::Cancelled if board.rollback_failed => Err(CliError::new(
            Exit::Failed,
            format!("deploy {project} #{id} was cancelled, but its rollback failed"),
        )
        .because("the previous version isn't healthy")
        .hint(format!("`mill inspect '#{id}'` shows the service and the reason"))),
        Outcome::Cancelled => {
            let error = CliError::new(Exit::Failed, format!("deploy {project} #{id} was cancelled"))
                .because("it was cancelled, and its changes were rolled back")
                .hint(format!(
                    "`mill events` shows who cancelled it; `mill history {project}` shows the current deploy"
                ));
            Err(CliError { cancelled: true, ..error })
        }
        Outcome::Replaced { by } => {
            Err(CliError::new(Exit::Failed, format!("deploy {project} #{id} was replaced by #{by}"))
                .because("the later deploy cancelled it")
                .hint(format!("`mill deploy --attach {by}` follows it")))
        }
    }
}

/// Adds the services that were rolled back and are healthy now. After a first deploy there are none.
pub(super) async fn with_previous_version(
    error: CliError,
    api: &Api,
    deploy: &Deploy,
    board: &Board,
) -> CliError {
    if board.rolled_back.is_empty() || !matches!(board.finished(), Some((Outcome::Failed { .. }, _))) {
        return error;
    }
    let mut services = api.services().await.unwrap_or_default();
    services.retain(|service| {
        service.workload.project == deploy.project
            && board.rolled_back.contains(&service.workload.name)
            && service.deploy < deploy.id
            && service.healthy > 0
    });
    let describe = |Service { workload, healthy, wanted, .. }: &Service| {
        format!("{} runs its previous version, with {healthy} of {wanted} replicas healthy", workload.name)
    };
    services.iter().map(describe).fold(error, CliError::because)
}

/// Describes the replicas that a successful deploy has left on nodes that are down. A stop-first update finishes without them.
pub(super) async fn lost_replicas(api: &Api, deploy: &Deploy) -> Result<Vec<String>, ClientError> {
    if matches!(deploy.action, Action::Undeploy) {
        return Ok(vec![]);
    }
    let query = AllocQuery { project: Some(deploy.project.clone()), service: None, all: false };
    let mut lost = api.allocs(&query).await?;
    lost.retain(|alloc| alloc.phase == Phase::Lost);
    if lost.is_empty() {
        return Ok(vec![]);
    }

    let mut warnings = vec![];
    for service in api.services().await?.iter().filter(|service| service.deploy == deploy.id) {
        let Service { workload, healthy, wanted, .. } = service;
        if healthy < wanted
            && let Some(alloc) = lost.iter().find(|alloc| alloc.workload == *workload)
        {
            warnings.push(format!(
                "{workload} has {healthy} of {wanted} replicas healthy, because {} is down; see `mill why {workload}`",
                alloc.node
            ));
        }
    }
    Ok(warnings)
}

fn done(deploy: &Deploy, board: &Board, took: Duration) -> String {
    let (project, id) = (&deploy.project, deploy.id);
    let took = duration(took);
    let mut text = match &deploy.action {
        action if let Some((action, services)) = action.run_state() => {
            let verb = match action {
                RunAction::Stop => "stopped",
                RunAction::Start => "started",
                RunAction::Restart => "restarted",
            };
            let names: Vec<String> = services.iter().map(|name| format!("{project}/{name}")).collect();
            format!("{verb} {} as #{id} in {took}", names.join(", "))
        }
        Action::Deploy if !board.changed() => format!("{project} is up to date: nothing changed"),
        Action::Deploy => format!("deployed {project} #{id} in {took}"),
        Action::Rollback { to } if !board.changed() => format!(
            "{project} already runs the config of #{to}: nothing changed\n\
             `mill history {project}` lists the earlier deploys, and `mill rollback {project} --to N` selects one"
        ),
        Action::Rollback { to } => format!("rolled back {project} to #{to} as #{id} in {took}"),
        Action::Scale { service, replicas, .. } => {
            format!("scaled {project}/{service} to {replicas} as #{id} in {took}")
        }
        Action::Restart { service, .. } => format!("restarted {project}/{service} as #{id} in {took}"),
        Action::Undeploy => format!("undeployed {project} in {took}"),
        Action::Roll { secret } => format!("rolled {secret} out in {project} as #{id} in {took}"),
    };
    for gap in gaps(board) {
        text.push_str(&format!("\n{gap}"));
    }
    text
}

/// Returns the gaps without a healthy replica that stop-first has caused (docs/reference/guarantees.md P3).
fn gaps(board: &Board) -> impl Iterator<Item = String> {
    let said =
        |(service, gap): &(_, Duration)| format!("{service} had no healthy replica for {}", duration(*gap));
    board.gaps().iter().map(said)
}

fn failed(deploy: &Deploy, board: &Board, services: &[FailedService]) -> CliError {
    let (project, id) = (&deploy.project, deploy.id);
    let names: Vec<&str> = services.iter().map(|service| service.name.as_str()).collect();
    let message = format!("deploy {project} #{id} failed for {}", names.join(", "));
    let mut error = CliError::new(Exit::Failed, message);
    for service in services {
        let last = board.failure(&service.name);
        let mut reason = format!("{}: {}", service.name, service.reason);
        if let Some(last) = last {
            let alloc = last.alloc.as_ref().map(|alloc| format!("{alloc} ")).unwrap_or_default();
            let times = match last.attempt {
                0 | 1 => String::new(),
                attempts => format!(", attempt {attempts}"),
            };
            let detail = format!("{alloc}{}{times}", last.failure);
            if !service.reason.contains(&last.failure.to_string()) {
                reason.push_str(&format!(" ({detail})"));
            }
        }
        let log_tail = last.map(|last| last.log_tail.clone()).unwrap_or_default();
        error.because.push(Because { reason, log_tail });
    }
    // A dependency with Docker's lifecycle is left running, and isn't among the failed services.
    let running: BTreeSet<_> = board.failing().filter(|name| !names.contains(&name.as_str())).collect();
    for (name, last) in running.iter().filter_map(|name| Some((name, board.failure(name)?))) {
        error
            .because
            .push(Because { reason: format!("{name}: {}", last.failure), log_tail: last.log_tail.clone() });
    }
    for gap in gaps(board) {
        error = error.because(gap);
    }
    let hint = services.iter().find_map(|service| service.hint.clone()).unwrap_or_else(|| {
        // A service that was skipped for its dependency has no logs.
        let listed = || services.iter().map(|service| &service.name);
        let mut candidates =
            listed().filter(|name| board.failure(name).is_some()).chain(running).chain(listed());
        let first = candidates.next().map_or_else(String::new, |name| format!("/{name}"));
        format!("check the logs with `mill logs {project}{first} --all`, fix the cause and deploy again")
    });
    error.hint(hint)
}
