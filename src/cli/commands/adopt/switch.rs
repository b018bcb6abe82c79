//! Switches projects from Docker to Mill, or back to Docker if that fails.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use mill_api::deploys::DeployRequest;
use mill_api::transfers::CANCEL;
use mill_api::{Api, ClientError, Code};
use mill_model::adoption::{AdoptionStage, ComposeSource};
use mill_model::{ProjectName, VolumeId};
use mill_project::Deployment;
use mill_project::cluster::deployed_spec;
use mill_project::subjects::links;
use tokio::time::{sleep, timeout};

use super::copies::Copies;
use super::docker_project::{is_service_of, source_of, up_command};
use super::inputs::{self, Inputs};
use super::member::Member;
use super::plan::AdoptionPlan;
use super::records::Records;
use super::waits::{DAEMON_WAIT, await_success, undeploy, unless_signalled};
use super::{directories, engine, images, listeners};
use crate::connection::invocation::Invocation;
use crate::deploy::down::volumes_of;
use crate::deploy::readiness::{self, Patience};
use crate::deploy::report::ports;
use crate::deploy::{apply, follow};
use crate::error::CliError;
use crate::exit::Exit;
use crate::storage::image::prebuilt::upload_missing_files;
use crate::storage::volumes::directory_import::POLL_INTERVAL;
use crate::ui::{Ui, count, duration, transfer};

pub(super) async fn run(
    ui: &mut Ui<'_>,
    api: &Api,
    mut plan: AdoptionPlan,
    patience: Duration,
) -> Result<(), CliError> {
    for member in &mut plan.members {
        let Some(deployment) = &mut member.deployment else { continue };
        images::take(ui, api, &plan.node, &member.docker, deployment).await?;
        let secret_links = links::of_secrets(deployment);
        links::record(deployment, &secret_links);
    }
    let mut records = plan.records();
    records.begin(api, AdoptionStage::Copying).await?;

    let stopped_at = match unless_signalled(Box::pin(start(ui, api, &plan, &mut records, patience))).await {
        Ok(stopped_at) => stopped_at,
        Err(error) => return Err(give_up(ui, api, &records, patience, error).await),
    };

    let deployments: Vec<_> = plan.members.into_iter().filter_map(|member| member.deployment).collect();
    let commands = deploy_commands(&records, &deployments);
    publish(ui, api, &mut records, deployments).await?;
    ui.say(&format!("Mill runs {}; the downtime was {}", records.listed(), duration(stopped_at.elapsed())))?;
    explain_next_steps(ui, api, &records, &commands).await?;
    if !plan.jobs.is_empty() {
        let places: Vec<&str> = plan.jobs.iter().map(|job| job.place.as_str()).collect();
        ui.say(&format!("warning: change these jobs now, as shown above: {}", places.join(", ")))?;
    }
    Ok(())
}

/// Finishes an adoption that was interrupted after Mill's containers had become healthy.
pub(super) async fn resume(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    api: &Api,
    mut records: Records,
    socket: Option<&str>,
) -> Result<(), CliError> {
    let names = records.names();
    engine::check_stopped(&records).await.map_err(|error| {
        error.hint(format!(
            "both copies may have new data. Run `mill adopt --forget {names}`; then either stop Docker's containers and run `mill up`, or run `mill down -v` and adopt again"
        ))
    })?;

    let mut deployments = vec![];
    for project in records.start_order() {
        let Some(adoption) = records.all.get(project) else { continue };
        let mut source = adoption.source.clone();
        let is_journal = records.journals.contains(project);
        if is_journal {
            // A deployer can write a journal, so the files that root deploys are those that Docker names.
            let mut containers = engine::containers(&records).await?;
            containers.retain(|it| is_service_of(it, project));
            let named = source_of(project, &containers, |it| {
                adoption.containers.iter().any(|saved| saved.was_running && saved.id == it.id)
            })?;
            source = ComposeSource { docker_socket: socket.map(str::to_owned), ..named };
        }
        let Some(draft) = Box::pin(inputs::read(invocation, &source, &BTreeMap::new())).await? else {
            continue;
        };
        let mut deployment = draft.require_state()?;
        deployment.request.images.clone_from(&adoption.images);
        let secret_links = links::of_secrets(&deployment);
        links::record(&mut deployment, &secret_links);
        upload_missing_files(ui, api, &mut deployment).await?;
        if let Some(files) = deployment.compose.as_ref().filter(|_| is_journal) {
            Inputs::of(invocation, files, &source).await?.store(api, project).await?;
        }
        deployments.push(deployment);
    }
    let commands = deploy_commands(&records, &deployments);
    publish(ui, api, &mut records, deployments).await?;
    ui.say(&format!("Mill runs {}", records.listed()))?;
    explain_next_steps(ui, api, &records, &commands).await
}

/// Removes all that an attempt has created in Mill, and starts Docker's containers again. It prints nothing: the terminal may be gone.
///
/// The inner error says that Docker's containers don't run as before, although the attempt is undone.
pub(super) async fn abort(
    api: &Api,
    records: &Records,
    patience: Duration,
) -> Result<Result<(), CliError>, CliError> {
    undeploy(api, records).await?;
    let stopped = records.at(&[AdoptionStage::Switching]);
    let started = if stopped.is_empty() { Ok(()) } else { engine::start(&stopped, patience).await };

    for (project, adoption) in &records.all {
        for name in adoption.volumes.keys() {
            match api.call(CANCEL, &VolumeId::new(project, name), &()).await {
                Err(ClientError::Refused(refusal))
                    if matches!(refusal.code, Code::NotFound | Code::Conflict) => {}
                cancelled => _ = cancelled?,
            }
        }
        // The project had no volumes before. Of a directory, this deletes only the record.
        let (directories, volumes) = volumes_of(api, project).await?;
        for volume in volumes.iter().chain(&directories) {
            api.delete_volume(volume).await?;
        }
        for directory in adoption.shared_volumes.values() {
            directories::remove(Path::new(directory))?;
        }
    }
    records.delete(api).await?;
    Ok(started)
}

/// Runs the projects on Mill without their ports. Returns the time at which Docker's containers began to stop.
async fn start(
    ui: &mut Ui<'_>,
    api: &Api,
    plan: &AdoptionPlan,
    records: &mut Records,
    patience: Duration,
) -> Result<Instant, CliError> {
    let volumes = plan.members.iter().map(|member| member.storage.copies.len()).sum();
    ui.say(&format!("copying {} while Docker serves", count(volumes, "volume")))?;
    let mut copies = Copies::begin(api, plan).await?;
    copies.pass().await?;
    for (_, deployment) in plan.deployments() {
        images::unpack(api, &plan.node, deployment).await?;
    }
    let bytes = copies.pass().await?;

    engine::check_unchanged(records).await?;
    let open_ports: Vec<_> =
        plan.deployments().flat_map(|(member, it)| listeners::find(&member.docker, it)).collect();
    records.begin(api, AdoptionStage::Switching).await?;
    ui.say(&format!("copied {}; stopping Docker's containers", transfer(bytes)))?;
    let stopped_at = Instant::now();
    engine::stop(records).await?;

    ui.say(&format!("stopped them in {}; copying the last changes", duration(stopped_at.elapsed())))?;
    copies.finish().await?;
    for volume in plan.shared_volumes.values() {
        directories::copy(&volume.source, Path::new(&volume.target)).await?;
    }
    for (member, deployment) in plan.deployments() {
        apply::run_steps(ui, api, deployment, &member.steps).await?;
    }
    engine::check_stopped(records).await?;

    let deadline = Instant::now() + patience;
    deploy_unpublished(ui, api, plan, patience).await?;
    listeners::wait(api, &open_ports, deadline).await?;
    for (member, _) in plan.deployments() {
        check_anonymous_volumes(api, member).await?;
    }
    engine::check_stopped(records).await?;
    for (member, _) in plan.deployments() {
        member.inputs.store(api, &member.project).await?;
    }
    Ok(stopped_at)
}

/// Begins all deploys before it waits for one, because the projects may need each other.
async fn deploy_unpublished(
    ui: &mut Ui<'_>,
    api: &Api,
    plan: &AdoptionPlan,
    patience: Duration,
) -> Result<(), CliError> {
    let begun = Instant::now();
    let rest = || patience.saturating_sub(begun.elapsed());
    let mut deploys = vec![];
    for (_, deployment) in plan.deployments() {
        deploys.push((
            deployment,
            api.deploy(&deployment.request).await.map_err(|error| deployment.refused(error))?,
        ));
    }

    for (deployment, deploy) in deploys {
        let followed = timeout(rest(), follow::follow(ui, api, &deploy, std::future::pending()))
            .await
            .ok()
            .transpose()?;
        let services = readiness::services_of(&deployment.spec, |_| true);
        readiness::wait(ui, api, &services, Patience { timeout: Some(rest()), fails_if_unhealthy: true })
            .await?;
        followed.ok_or_else(|| {
            CliError::new(Exit::Failed, format!("the deploy didn't finish within {}", duration(patience)))
        })?;
    }
    Ok(())
}

/// Only the cluster knows whether a service keeps the volumes of its image.
async fn check_anonymous_volumes(api: &Api, member: &Member) -> Result<(), CliError> {
    let deployed = deployed_spec(api, &member.project).await?;
    for copy in member.storage.copies.values() {
        let Some(owner) = &copy.owner else { continue };
        let Some(service) = deployed.as_ref().and_then(|spec| spec.service(&owner.service)) else { continue };

        let is_kept = service.container.options.anonymous_volumes.iter().any(|it| it.path == owner.path);
        let is_empty = std::fs::read_dir(&copy.source).is_ok_and(|mut entries| entries.next().is_none());
        if !is_empty && !is_kept {
            let reason = "it gets no anonymous volume there; remove `order: start-first`, `canary` or `keep-image-volumes` from the service";
            return Err(CliError::new(
                Exit::Failed,
                format!("{} wouldn't have its data in {}", owner.service, owner.path),
            )
            .because(reason));
        }
    }
    Ok(())
}

/// Opens the ports and routes. From here on the data is Mill's.
async fn publish(
    ui: &mut Ui<'_>,
    api: &Api,
    records: &mut Records,
    mut deployments: Vec<Deployment>,
) -> Result<(), CliError> {
    let (names, listed) = (records.names(), records.listed());
    let steps = async {
        records.begin(api, AdoptionStage::Publishing).await?;
        for deployment in &mut deployments {
            let mut choices = deployment.choices().cloned().unwrap_or_default();
            choices.skips_env_file = true;
            deployment.choose(choices);
            let request = DeployRequest { unpublished: false, ..deployment.request.clone() };
            await_success(api, api.deploy(&request).await.map_err(|error| deployment.refused(error))?)
                .await?;
        }
        for deployment in &deployments {
            ports::check(ui, api, &deployment.spec).await?;
        }
        for (project, adoption) in &mut records.all {
            adoption.deploy = api.project_state(project).await?.and_then(|state| state.revision);
        }
        records.begin(api, AdoptionStage::Adopted).await
    };
    Box::pin(steps).await.map_err(|error: CliError| {
        error
            .context(format!("Mill runs {listed}, but the ports may still be closed"))
            .hint(format!("fix the cause, and run `mill adopt {names}` again"))
    })
}

async fn give_up(
    ui: &mut Ui<'_>,
    api: &Api,
    records: &Records,
    patience: Duration,
    error: CliError,
) -> CliError {
    let names = records.names();
    let _ = ui.say("undoing the adoption");
    let begun = Instant::now();
    let aborted = loop {
        match abort(api, records, patience).await {
            Err(error) if error.exit == Exit::Unreachable && begun.elapsed() < DAEMON_WAIT => {
                sleep(POLL_INTERVAL * 10).await;
            }
            aborted => break aborted,
        }
    };
    let verb = if records.all.len() == 1 { "wasn't" } else { "weren't" };
    let error = error.context(format!("{} {verb} adopted", records.listed()));
    let commands = records.docker_commands().join("; ");
    match aborted {
        Ok(Ok(())) => error.hint(format!("Docker runs it as before; to try again, run `mill adopt {names}`")),
        Ok(Err(cause)) => error
            .because(format!("Docker doesn't run all of it again: {}", cause.in_a_line()))
            .hint(format!("`docker logs` shows why; then run `{commands}`")),
        Err(cause) => error.because(format!("the rollback to Docker failed: {}", cause.in_a_line())).hint(
            format!("run `mill adopt {names}` again; or, once Mill's containers have stopped, `{commands}`"),
        ),
    }
}

/// Returns the command that updates all adopted services of each project.
fn deploy_commands(records: &Records, deployments: &[Deployment]) -> Vec<(ProjectName, String)> {
    let command = |deployment: &Deployment| {
        let project = &deployment.spec.name;
        let services = deployment.compose.as_ref()?.model.summaries();
        let command = up_command(&records.all.get(project)?.source, &services);
        Some((project.clone(), command))
    };
    deployments.iter().filter_map(command).collect()
}

async fn explain_next_steps(
    ui: &mut Ui<'_>,
    api: &Api,
    records: &Records,
    commands: &[(ProjectName, String)],
) -> Result<(), CliError> {
    for (project, command) in commands {
        let Some(adoption) = records.all.get(project) else { continue };
        ui.say(&format!("deploy {project} from now on with `{command}`"))?;
        if records.journals.contains(project) {
            return ui.say("disable any systemd unit, cron job or CI step that runs `docker compose` for it");
        }
        if !crate::deploy::adoption::await_networks(api, project, &adoption.node)
            .await?
            .is_some_and(|found| found.is_settled())
        {
            ui.say(&format!(
                "warning: Docker can still start {project}; `mill actors` shows why, at `docker-check`"
            ))?;
        }
    }
    ui.say(&format!("to return to Docker with the present data, run `mill adopt --undo {}`", records.names()))
}
