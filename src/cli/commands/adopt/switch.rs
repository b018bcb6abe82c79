//! Switches a project from Docker to Mill, or back to Docker if that fails.

use std::time::{Duration, Instant};

use mill_api::allocs::AllocQuery;
use mill_api::deploys::{Deploy, DeployState};
use mill_api::transfers::CANCEL;
use mill_api::{Api, ClientError, Code};
use mill_compose::DockerSocket;
use mill_local::docker::{self, Container};
use mill_local::signal::{SignalKind, signal};
use mill_model::{ProjectName, VolumeId};
use tokio::time::{sleep, timeout};

use super::copies::{Copies, POLL_INTERVAL};
use super::docker_project::{ProjectSource, is_part_of};
use super::journal::{Journal, Stage};
use super::plan::AdoptionPlan;
use super::{images, listeners};
use crate::config_file::Deployment;
use crate::deploy_report::ports;
use crate::error::CliError;
use crate::exit::Exit;
use crate::image::PendingFiles;
use crate::invocation::Invocation;
use crate::project::adoption::SECRET;
use crate::project::down::volumes_of;
use crate::project::{apply, links, server_files, twin};
use crate::readiness::{self, Patience};
use crate::ui::{Ui, count, duration, transfer};
use crate::workload::deployed_spec;
use crate::{follow, variables};

/// The return to Docker waits this long for a daemon that is restarting.
const DAEMON_WAIT: Duration = Duration::from_secs(60);

pub(super) async fn run(
    ui: &mut Ui<'_>,
    api: &Api,
    mut plan: AdoptionPlan,
    patience: Duration,
) -> Result<(), CliError> {
    images::take(ui, api, &mut plan).await?;
    links::record(&mut plan.deployment);
    let mut journal = Journal::new(&plan);
    journal.begin(api, Stage::Copying).await?;

    let attempt = tokio::select! {
        biased;
        () = signalled() => Err(CliError::new(Exit::Interrupted, "interrupted")),
        attempt = Box::pin(start(ui, api, &plan, &mut journal, patience)) => attempt,
    };
    let stopped_at = match attempt {
        Ok(stopped_at) => stopped_at,
        Err(error) => return Err(give_up(ui, api, &journal, error).await),
    };

    journal.begin(api, Stage::Publishing).await.map_err(|error| unfinished(&journal, error))?;
    publish(ui, api, &journal, &mut plan.deployment).await?;
    ui.say(&format!("{} runs on Mill; it was down for {}", journal.project, duration(stopped_at.elapsed())))?;
    explain_next_steps(ui, &journal)
}

/// Finishes an adoption that was interrupted after Mill's containers had become healthy.
pub(super) async fn resume(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    api: &Api,
    journal: &Journal,
    socket: Option<DockerSocket>,
) -> Result<(), CliError> {
    let project = &journal.project;
    check_stopped(journal).await.map_err(|error| error.hint(format!(
"both copies may have new data. Run `mill secret delete {project}/{SECRET}`; then either stop Docker's containers and run `mill up`, or run `mill down -p {project} -v` and adopt again")))?;
    // A deployer can write the journal, so the files that root deploys are those that Docker names.
    let source = ProjectSource::of(project, &containers(project).await?, |it| {
        journal.containers().any(|saved| saved.was_running && saved.id == it.id)
    })?;
    let mut deployment = source.read(invocation, socket).await?;
    deployment.require_state()?;
    deployment.request.images.clone_from(&journal.images);
    links::record(&mut deployment);
    PendingFiles::find(api, &mut deployment).await?.upload(ui, api, &mut deployment).await?;
    publish(ui, api, journal, &mut deployment).await?;
    ui.say(&format!("{project} runs on Mill"))?;
    explain_next_steps(ui, journal)
}

/// Runs the project on Mill without its ports. Returns the time at which Docker's containers began to stop.
async fn start(
    ui: &mut Ui<'_>,
    api: &Api,
    plan: &AdoptionPlan,
    journal: &mut Journal,
    patience: Duration,
) -> Result<Instant, CliError> {
    ui.say(&format!("copying {} while Docker serves", count(plan.storage.copies.len(), "volume")))?;
    let mut copies = Copies::begin(api, plan).await?;
    copies.pass().await?;
    images::unpack(api, plan).await?;
    let bytes = copies.pass().await?;

    let current = containers(&journal.project).await?;
    if let Some(new) = current.iter().find(|it| {
        it.state.running && !journal.containers().any(|saved| saved.was_running && saved.id == it.id)
    }) {
        return Err(started_meanwhile(new));
    }
    let open_ports = listeners::find(plan);
    journal.begin(api, Stage::Switching).await?;
    // After a reboot, both Docker's and Mill's containers would write to the bind mounts.
    on_containers(&["update", "--restart=no"], journal.containers().map(|it| &it.id)).await?;
    ui.say(&format!("copied {}; stopping Docker's containers", transfer(bytes)))?;
    let stopped_at = Instant::now();
    for group in journal.groups.iter().rev() {
        on_containers(&["stop"], group.iter().map(|it| &it.id)).await?;
    }
    journal.starts = containers(&journal.project)
        .await?
        .into_iter()
        .filter(|it| !it.state.running)
        .map(|it| (it.id, it.state.started_at))
        .collect();

    ui.say(&format!("stopped them in {}; copying the last changes", duration(stopped_at.elapsed())))?;
    copies.finish().await?;
    apply::run_steps(ui, api, &plan.deployment, &plan.steps).await?;
    check_stopped(journal).await?;
    let deadline = Instant::now() + patience;
    deploy_unpublished(ui, api, &plan.deployment, patience).await?;
    listeners::wait(api, &open_ports, deadline).await?;
    check_anonymous_volumes(api, plan).await?;
    check_stopped(journal).await?;
    Ok(stopped_at)
}

async fn deploy_unpublished(
    ui: &mut Ui<'_>,
    api: &Api,
    deployment: &Deployment,
    patience: Duration,
) -> Result<(), CliError> {
    let begun = Instant::now();
    let mut request = deployment.request.clone();
    request.unpublished = true;
    let deploy = api.deploy(&request).await.map_err(|error| deployment.refused(error))?;
    let followed =
        timeout(patience, follow::follow(ui, api, &deploy, std::future::pending())).await.ok().transpose()?;

    let services = readiness::services_of(&deployment.spec, |_| true);
    let rest = Some(patience.saturating_sub(begun.elapsed()));
    readiness::wait(ui, api, &services, Patience { timeout: rest, fails_if_unhealthy: true }).await?;
    followed.ok_or_else(|| {
        CliError::new(Exit::Failed, format!("the deploy didn't finish within {}", duration(patience)))
    })
}

/// Only the cluster knows whether a service keeps the volumes of its image.
async fn check_anonymous_volumes(api: &Api, plan: &AdoptionPlan) -> Result<(), CliError> {
    let deployed = deployed_spec(api, &plan.deployment.spec.name).await?;

    for copy in plan.storage.copies.values() {
        let Some(owner) = &copy.owner else { continue };

        let Some(service) = deployed.as_ref().and_then(|spec| spec.service(&owner.service)) else { continue };
        let is_kept = service.container.options.anonymous_volumes.iter().any(|it| it.path == owner.path);
        let is_empty = std::fs::read_dir(&copy.source).is_ok_and(|mut entries| entries.next().is_none());
        if !is_empty && !is_kept {
            return Err(CliError::new(Exit::Failed, format!("{} wouldn't have its data in {}", owner.service, owner.path))
.because("it gets no anonymous volume there; remove `order: start-first`, `canary` or `keep-image-volumes` from the service"));
        }
    }
    Ok(())
}

/// Opens the ports and routes, and stores the variables for deploys from other machines.
async fn publish(
    ui: &mut Ui<'_>,
    api: &Api,
    journal: &Journal,
    deployment: &mut Deployment,
) -> Result<(), CliError> {
    let mut choices = deployment.choices().cloned().unwrap_or_default();
    choices.skips_env_file = true;
    deployment.choose(choices);
    let variables = deployment
        .compose
        .as_ref()
        .map(|project| project.model.local_variables().values.clone())
        .unwrap_or_default();

    let steps = async {
        if !variables.is_empty() {
            variables::add(api, &journal.project, &variables).await?;
        }
        let deploy = api.deploy(&deployment.request).await.map_err(|error| deployment.refused(error))?;
        await_success(api, deploy).await?;
        ports::check(ui, api, &deployment.spec).await?;
        server_files::record(
            api,
            deployment,
            &journal.source.directory,
            &journal.source.files,
            &journal.source.env_files,
        )
        .await?;
        journal.delete(api).await
    };
    Box::pin(steps).await.map_err(|error| unfinished(journal, error))
}

/// Removes all that an attempt has created in Mill, and restores Docker's containers. It prints nothing: the terminal may be gone.
pub(super) async fn undo(api: &Api, journal: &Journal) -> Result<(), CliError> {
    let project = &journal.project;
    if twin::is_deployed(api, project).await? {
        await_success(api, api.undeploy(project).await?).await?;
    }
    if journal.stage != Stage::Copying {
        await_no_containers(api, journal).await?;
        restart_docker(journal).await?;
    }

    for name in &journal.volumes {
        match api.call(CANCEL, &VolumeId::new(project, name), &()).await {
            Err(ClientError::Refused(refusal)) if matches!(refusal.code, Code::NotFound | Code::Conflict) => {
            }
            cancelled => _ = cancelled?,
        }
    }
    // The project had no volumes before. Of a directory, this deletes only the record.
    let (directories, volumes) = volumes_of(api, project).await?;
    for volume in volumes.iter().chain(&directories) {
        api.delete_volume(volume).await?;
    }
    journal.delete(api).await
}

/// Mill's containers must not write to a bind mount beside Docker's.
async fn await_no_containers(api: &Api, journal: &Journal) -> Result<(), CliError> {
    let query = AllocQuery { project: Some(journal.project.clone()), ..AllocQuery::default() };
    let begun = Instant::now();
    while let Some(alloc) = api
        .allocs(&query)
        .await?
        .into_iter()
        .find(|alloc| alloc.node == journal.node && !alloc.phase.is_terminal())
    {
        if begun.elapsed() > DAEMON_WAIT {
            return Err(CliError::new(Exit::Failed, format!("Mill's container {} hasn't stopped", alloc.id))
                .hint(format!("`mill inspect {}` shows why", alloc.id)));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn restart_docker(journal: &Journal) -> Result<(), CliError> {
    let current = containers(&journal.project).await?;
    let mut result = Ok(());
    for saved in journal.containers() {
        let Some(container) = current.iter().find(|it| it.id == saved.id) else { continue };
        let restore = async {
            docker::run(&["update", &saved.restart.option(), &saved.id]).await?;
            // The engine finishes a stop even if its client was killed, and would ignore a start meanwhile.
            let may_be_stopping = container.state.running && container.state.started_at == saved.started_at;
            if saved.was_running {
                docker::run(&[if may_be_stopping { "restart" } else { "start" }, &saved.id]).await?;
            }
            Ok::<_, CliError>(())
        };
        result = result.and(restore.await);
    }
    result
}

async fn give_up(ui: &mut Ui<'_>, api: &Api, journal: &Journal, error: CliError) -> CliError {
    let project = &journal.project;
    let _ = ui.say("undoing the adoption");
    let begun = Instant::now();
    let undone = loop {
        match undo(api, journal).await {
            Err(error) if error.exit == Exit::Unreachable && begun.elapsed() < DAEMON_WAIT => {
                sleep(POLL_INTERVAL * 10).await;
            }
            undone => break undone,
        }
    };
    let error = error.context(format!("{project} wasn't adopted"));
    match undone {
        Ok(()) => error.hint(format!("Docker runs it as before; to try again, run `mill adopt {project}`")),
        Err(cause) => {
            error.because(format!("the rollback to Docker failed: {}", cause.in_a_line())).hint(format!(
                "run `mill adopt {project}` again; or, once Mill's containers have stopped, `{}`",
                journal.docker_commands().join("; ")
            ))
        }
    }
}

fn unfinished(journal: &Journal, error: CliError) -> CliError {
    let project = &journal.project;
    error
        .context(format!("Mill runs {project}, but clients may not reach it"))
        .hint(format!("fix the cause, and run `mill adopt {project}` again"))
}

fn explain_next_steps(ui: &mut Ui<'_>, journal: &Journal) -> Result<(), CliError> {
    ui.say(&format!("deploy it from now on with `mill up {}`", journal.source.options()))?;
    ui.say("disable any systemd unit, cron job or CI step that runs `docker compose up` for it")?;
    ui.say("Docker keeps its containers and volumes. To return to them, without the volumes' newer data, run on the node:")?;
    ui.say(&format!("  mill down -p {}", journal.project))?;
    journal.docker_commands().iter().try_for_each(|command| ui.say(&format!("  {command}")))
}

async fn await_success(api: &Api, mut deploy: Deploy) -> Result<(), CliError> {
    while !deploy.state.is_over() {
        sleep(POLL_INTERVAL).await;
        deploy = api.deploy_status(deploy.id).await?;
    }
    if deploy.state == DeployState::Succeeded {
        return Ok(());
    }
    Err(CliError::new(Exit::Failed, format!("deploy #{} didn't succeed", deploy.id))
        .hint("`mill history` shows why"))
}

/// Fails if one of Docker's containers has run since they were stopped. The copies would lack its writes.
async fn check_stopped(journal: &Journal) -> Result<(), CliError> {
    let current = containers(&journal.project).await?;
    let started = current.iter().find(|it| journal.starts.get(&it.id) != Some(&it.state.started_at));
    started.map_or(Ok(()), |container| Err(started_meanwhile(container)))
}

fn started_meanwhile(container: &Container) -> CliError {
    CliError::new(
        Exit::Failed,
        format!(
            "Docker's container {} was started meanwhile, perhaps by a systemd unit or a cron job",
            container.name()
        ),
    )
}

async fn containers(project: &ProjectName) -> Result<Vec<Container>, CliError> {
    Ok(docker::containers().await?.into_iter().filter(|it| is_part_of(it, project)).collect())
}

async fn on_containers<'a>(
    command: &[&'a str],
    ids: impl Iterator<Item = &'a String>,
) -> Result<(), CliError> {
    let arguments: Vec<&str> = command.iter().copied().chain(ids.map(String::as_str)).collect();
    docker::run(&arguments).await?;
    Ok(())
}

/// Waits for Ctrl-C, SIGTERM or the end of the terminal. Each would otherwise leave the project down.
async fn signalled() {
    let receive = async |kind| match signal(kind) {
        Ok(mut signal) => _ = signal.recv().await,
        Err(_) => std::future::pending().await,
    };
    tokio::select! {
        () = receive(SignalKind::interrupt()) => {}
        () = receive(SignalKind::terminate()) => {}
        () = receive(SignalKind::hangup()) => {}
    }
}
