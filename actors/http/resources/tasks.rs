//! Tasks are spawned, killed, listed.

use std::collections::BTreeSet;
use std::sync::Arc;

use mill_api::names::{NameIndex, Target};
use mill_api::plan::{Warning, WarningCode};
use mill_api::tasks::{self, DEFAULT_PROJECT, RunRequest, SpawnRequest, Task, TaskQuery};
use mill_api::{ApiError, Code};
use mill_config::{AdHocTask, Diagnostics};
use mill_fsm::{Cluster, Command, CommandOutput, level};
use mill_model::limits::{DURATION_MAX, NAME_LENGTH_MAX};
use mill_model::spec::defaults::RESERVATION;
use mill_model::spec::{OneOff, Place, VolumeMount};
use mill_model::{
    AllocId, Ceilings, ContainerSpec, ImageRef, ProjectName, ProjectSpec, ServiceSpec, TaskSpec, Workload,
    WorkloadName,
};

use super::deploys::images::{UnresolvedImage, check_registries, pin_task};
use super::deploys::submit::{facts, prepare_run};
use super::deploys::{grants, partial_recovery, privileges, pushed_images};
use super::secrets::shelf;
use super::{data_origins, replaced_budget};
use crate::caller::Caller;
use crate::lookup;
use crate::lookup::{no_such_task, no_such_workload};
use crate::refusal::not_proposed;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router
        .serve(tasks::LIST, list)
        .serve(tasks::SPAWN, spawn)
        .serve(tasks::GET, one)
        .serve(tasks::RUN, run)
        .serve(tasks::KILL, kill)
        .serve(tasks::FORGET, forget);
}

async fn list(Call { server, caller, cluster, .. }: Call, query: TaskQuery) -> Answer<Vec<Task>> {
    Ok(mill_views::tasks::tasks(&server.whole_view(&cluster, &caller).await, &query))
}

async fn one(Call { server, cluster, .. }: Call, name: String) -> Answer<Task> {
    let id = find(&server, &cluster, &name)?;
    lookup::task(&server.view(&cluster), &id)
}

async fn spawn(Call { server, caller, .. }: Call, request: SpawnRequest) -> Answer<Task> {
    let project = project_of(&request)?;
    caller.may_deploy(&project)?;
    let cluster = server.cluster_for(&caller);
    // An answer names only objects that the caller may see.
    let base = base(&server, &cluster.visible_to(&caller.role), &project, &request)?;
    let (spec, mut warnings) = prepare(&server, &cluster, (&project, base), &request, &caller).await?;
    warnings.extend(missing_volumes(&cluster, &project, &request));
    let input = request.stdin.then_some(request.tty);
    Ok(Task { warnings, ..submit(&server, &caller, project, spec, input).await? })
}

async fn run(Call { server, caller, .. }: Call, request: RunRequest) -> Answer<Task> {
    let config = prepare_run(&server, &caller, &request.config).await?;
    let Some(workload) = config.workloads().find(|(name, ..)| **name == request.service) else {
        let message = format!("{} has no service or task `{}`", request.config.file, request.service);
        return Err(ApiError::new(Code::BadRequest, message));
    };
    let mut spec = TaskSpec { timeout: DURATION_MAX, ..one_off(workload, request.name, true) };
    // The client's terminal decides, not the service's `tty`.
    spec.container.options.tty = false;
    if server.cluster().level >= level::RUN_ACTIONS {
        spec.one_off = Some(OneOff { service: request.service, kept: request.kept });
    }
    partial_recovery::check_run(&server, &caller, &config.name, &spec).await?;
    let input = request.stdin.then_some(request.tty);
    submit(&server, &caller, config.name, spec, input).await
}

/// Has a task run. `input` is present if a client supplies its standard input, and true if that is a terminal.
pub(super) async fn submit(
    server: &Server,
    caller: &Caller,
    project: ProjectName,
    mut spec: TaskSpec,
    input: Option<bool>,
) -> Answer<Task> {
    let cluster = server.cluster();
    data_origins::check_access(&cluster, caller, &project)?;
    // Scripts often have a pipe as their input without using it, so this isn't refused during an upgrade.
    let stdin = input.is_some() && cluster.level >= level::TASK_INPUT;
    spec.container.options.stdin = stdin;
    if stdin {
        spec.container.options.tty = input == Some(true);
    }
    spec.timeout = spec.timeout.min(caller.grant.max_lifetime.unwrap_or(spec.timeout));
    let mut alone = ProjectSpec { name: project.clone(), services: vec![], tasks: vec![spec] };
    grants::apply(&cluster, &caller.grant, &mut alone, cluster.is_preview(&project))?;
    replaced_budget::check_new_volumes(server, caller, &alone, &BTreeSet::new()).await?;
    let spec = alone.tasks.remove(0);

    let id = draw(server, &cluster, &spec.name)?;
    let (spec, by) = (Arc::new(spec), caller.name.clone());
    let command = Command::SpawnTask { id, project, spec, by };
    let is_there = |cluster: &Cluster, done: &CommandOutput| match done {
        CommandOutput::Task(id) => cluster.spawns.contains_key(id),
        _ => true,
    };
    let (cluster, done) = server.write(caller, command, is_there).await?;
    // Of two that came at once with one key, the second is told the first one's task.
    let CommandOutput::Task(id) = done else {
        return Err(ApiError::new(Code::Crashed, "the task was accepted but has no id")
            .hint("`mill ps` shows it; this is a bug in Mill: please report it"));
    };
    Ok(Task { stdin, ..lookup::task(&server.view(&cluster), &id)? })
}

async fn kill(Call { server, caller, cluster, .. }: Call, name: String) -> Answer<Task> {
    let id = match find(&server, &cluster, &name) {
        Ok(id) => id,
        Err(error) => return Err(replica(&cluster, &name).unwrap_or(error)),
    };
    let task = lookup::task(&server.view(&cluster), &id)?;
    caller.may_deploy(&task.workload.project)?;
    if task.state.is_over() {
        return Ok(task);
    }
    server.propose(&caller, Command::KillTask(id.clone())).await?;
    let is_told = |cluster: &Arc<Cluster>| {
        let stops = cluster.allocs.get(&id).is_none_or(|alloc| !alloc.is_wanted());
        stops && cluster.spawns.get(&id).is_none_or(|spawn| !cluster.is_waiting(spawn))
    };
    let cluster = server.reaches(is_told).await;
    lookup::task(&server.view(&cluster), &id)
}

async fn forget(Call { server, caller, cluster, .. }: Call, name: String) -> Answer<Task> {
    let id = find(&server, &cluster, &name)?;
    let view = server.view(&cluster);
    let task = lookup::task(&view, &id)?;
    caller.may_deploy(&task.workload.project)?;

    // Deploys and schedules would repeat a run that they don't find.
    let is_one_off = cluster
        .allocs
        .get(&id)
        .is_some_and(|alloc| mill_views::allocs::alloc(&view, alloc).one_off.is_some());
    if !is_one_off || !task.state.is_over() {
        return Err(ApiError::new(Code::Conflict, format!("{id} can't be removed"))
            .because("only an exited container of `compose run` can be removed")
            .hint(format!("`mill kill {id}` stops a task")));
    }

    server.propose(&caller, Command::ForgetAllocs(vec![id.clone()])).await?;
    server.reaches(|cluster: &Arc<Cluster>| !cluster.allocs.contains_key(&id)).await;
    Ok(task)
}

/// Returns the error for killing a service or one of its replicas, if that is what the name means.
pub(super) fn replica(cluster: &Cluster, name: &str) -> Option<ApiError> {
    let is_meant = |alloc: &mill_fsm::Alloc| {
        let Workload { name: service, .. } = &alloc.workload;
        alloc.id.as_str() == name || service.as_str() == name || alloc.workload.to_string() == name
    };
    let alloc = cluster.allocs.values().find(|alloc| !alloc.is_task && is_meant(alloc))?;
    let rejected = mill_fsm::Rejected::Replica(alloc.id.clone());
    Some(not_proposed(mill_actors::raft::ProposeError::Rejected(rejected)))
}

pub(crate) fn find(server: &Server, cluster: &Cluster, name: &str) -> Result<AllocId, ApiError> {
    let allocs = mill_views::tasks::ids(&server.view(cluster)).into_iter().collect();
    match (NameIndex { allocs, ..NameIndex::default() }).resolve(name) {
        Ok(Target::Alloc(id)) => Ok(id),
        Ok(_) => Err(no_such_task(name)),
        Err(mill_api::names::NameError::Unknown { similar, .. }) if similar.is_empty() => {
            Err(no_such_task(name))
        }
        Err(error) => Err(error.into()),
    }
}

fn project_of(request: &SpawnRequest) -> Result<ProjectName, ApiError> {
    match &request.project {
        Some(project) => Ok(project.clone()),
        None => DEFAULT_PROJECT.parse().map_err(|error: mill_model::names::NameError| {
            ApiError::new(Code::BadRequest, "which project?").because(error.to_string())
        }),
    }
}

/// Prepares a task to run: validates it like a config, and pins its image and secrets. Also returns what the user should
/// know of that.
async fn prepare(
    server: &Server,
    cluster: &Cluster,
    (project, base): (&ProjectName, TaskSpec),
    request: &SpawnRequest,
    caller: &Caller,
) -> Result<(TaskSpec, Vec<Warning>), ApiError> {
    let role = &caller.role;
    let inline = AdHocTask {
        project,
        name: &base.name,
        image: request.image.as_ref().unwrap_or(&base.container.image),
        entrypoint: request.entrypoint.as_deref(),
        command: request.command.as_deref(),
        env: &request.env,
        cpu: request.cpu,
        memory: request.memory.as_deref(),
        timeout: request.timeout.as_deref(),
        user: request.user.as_deref(),
        workdir: request.workdir.as_deref(),
        cap_add: &request.cap_add,
    };
    let parsed = inline.parse().map_err(|complaints| wrong(&complaints))?;
    let facts = facts(cluster, &parsed.spec, &*server.backend.drivers().seal);
    parsed.check_cluster(&facts).map_err(|complaints| wrong(&complaints))?;
    let before = base.container.pins.clone();
    let task = inline.over(base.clone(), &parsed);
    let mut alone = ProjectSpec { name: project.clone(), services: vec![], tasks: vec![task] };
    level::apply_defaults(&mut alone, cluster.level);
    check_registries(cluster, caller, &alone)?;
    if let Some((_, reason)) = pushed_images::pin(cluster, &server.down(), role, &mut alone)?.pop() {
        return Err(ApiError::new(Code::NoImage, "the task's image is unavailable")
            .because(reason)
            .hint(pushed_images::HINT));
    }
    let pinned = pin_task(&*server.backend, &server.timings, cluster, &mut alone).await;
    let warnings = pinned.map_err(|unresolved| no_image(&unresolved))?.into_values().flatten().collect();
    mill_secrets::pin_all(&mut alone, &shelf(cluster)).map_err(|unknown| {
        let first = unknown.first().map(ToString::to_string).unwrap_or_default();
        ApiError::new(Code::BadConfig, "the task can't be run as it is")
            .because(first)
            .hint("`mill secret list` lists the secrets")
    })?;
    privileges::check(cluster, role, &alone)?;
    let mut task = alone.tasks.pop().ok_or_else(|| ApiError::new(Code::Crashed, "the task is gone"))?;
    // What the deploy pinned stays so: a secret that was set since comes with the next deploy.
    for pin in &mut task.container.pins {
        if let Some(deployed) = before.iter().find(|deployed| deployed.secret == pin.secret) {
            *pin = deployed.clone();
        }
    }
    Ok((task, warnings))
}

/// The task that is to be run, or one of the image alone.
fn base(
    server: &Server,
    cluster: &Cluster,
    project: &ProjectName,
    request: &SpawnRequest,
) -> Result<TaskSpec, ApiError> {
    if let Some(name) = &request.service {
        let workload = Workload { project: project.clone(), name: name.clone() };
        let known = cluster.projects.get(project).and_then(|known| known.services.get(name));
        let service = known.ok_or_else(|| no_such_workload(&server.view(cluster), &workload))?;
        return beside(&service.spec, request);
    }
    match (&request.task, &request.image) {
        (Some(_), _) if request.name.is_some() => {
            Err(ApiError::new(Code::BadRequest, "a project's task can't be given another name")
                .hint("omit either `name` or `task`"))
        }
        (Some(name), _) => {
            let known = cluster.projects.get(project).and_then(|known| known.tasks.get(name));
            known.map(|task| task.spec.as_ref().clone()).ok_or_else(|| {
                let workload = Workload { project: project.clone(), name: name.clone() };
                no_task_of(server, cluster, &workload)
            })
        }
        (None, Some(image)) => {
            let mut task =
                TaskSpec::new(request.name.clone().unwrap_or_else(|| named_after(image)), image.clone());
            task.container.set_resources(RESERVATION, Ceilings::default());
            Ok(task)
        }
        (None, None) => Err(ApiError::new(Code::BadRequest, "nothing to run")
            .because("neither a task nor an image was named")
            .hint("set `task` to a task of a deployed project, or `image` to an image")),
    }
}

/// A task with the container of a service. The service keeps whatever only one container can have.
fn beside(service: &ServiceSpec, request: &SpawnRequest) -> Result<TaskSpec, ApiError> {
    if request.task.is_some() {
        return Err(ApiError::new(Code::BadRequest, "both a task and a service were given")
            .hint("omit either `task` or `service`"));
    }
    let workload = (&service.name, &service.container, &*service.place);
    Ok(one_off(workload, request.name.clone(), service.container.follows_docker()))
}

/// A task with a workload's container. Without `has_all_volumes` it gets only those persistent volumes that are shared.
fn one_off(
    (service, container, place): (&WorkloadName, &ContainerSpec, &[Place]),
    name: Option<WorkloadName>,
    has_all_volumes: bool,
) -> TaskSpec {
    let mut container = container.clone();
    container.ports.clear();
    container.options.cdi_devices.clear();
    container.volumes.retain(|volume| has_all_volumes || volume.shared || !volume.is_persistent());
    container.volumes.iter_mut().for_each(|volume| volume.guest = has_all_volumes && volume.is_persistent());
    let short: String = service.as_str().chars().take(NAME_LENGTH_MAX - "-run".len()).collect();
    let name = name.or_else(|| format!("{short}-run").parse().ok()).unwrap_or_else(unnamed);
    TaskSpec { place: place.to_vec(), container: container.clone(), ..TaskSpec::new(name, container.image) }
}

/// Warns of the volumes of a service that a task beside it doesn't have.
fn missing_volumes(cluster: &Cluster, project: &ProjectName, request: &SpawnRequest) -> Vec<Warning> {
    let service = request.service.as_ref().and_then(|name| cluster.projects.get(project)?.services.get(name));
    let strict = service.filter(|service| !service.spec.container.follows_docker());
    let volumes = strict.into_iter().flat_map(|service| service.spec.container.persistent_volumes());
    let warning = |VolumeMount { name, .. }: &VolumeMount| Warning {
        code: WarningCode::VolumeNotMounted,
        diagnostic: None,
        message: format!(
            "the task doesn't mount the volume `{name}`, which belongs to the service; use `mill exec` to access it"
        ),
        hint: None,
    };
    volumes.filter(|volume| !volume.shared).map(warning).collect()
}

fn no_task_of(server: &Server, cluster: &Cluster, workload: &Workload) -> ApiError {
    let project = cluster.projects.get(&workload.project);
    match project.is_some_and(|project| project.services.contains_key(&workload.name)) {
        true => ApiError::new(Code::BadRequest, format!("`{workload}` is a service"))
            .because("only tasks are run once")
            .hint("`mill exec` runs a program in a replica of it; `mill run IMAGE` runs one beside it"),
        false => no_such_workload(&server.view(cluster), workload),
    }
}

/// The last word of its path, as far as that can be a name.
fn named_after(image: &ImageRef) -> WorkloadName {
    let last = image.repository.rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
    let plain = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
    let name: String = last.chars().take(NAME_LENGTH_MAX).map(plain).collect();
    WorkloadName::new(name.trim_matches('-')).unwrap_or_else(|_| unnamed())
}

#[expect(clippy::expect_used, reason = "`task` is a name")]
fn unnamed() -> WorkloadName {
    WorkloadName::new("task").expect("it is a DNS label")
}

/// An id that nothing has.
fn draw(server: &Server, cluster: &Cluster, name: &WorkloadName) -> Result<AllocId, ApiError> {
    let mut bytes = [0; 8];
    loop {
        server.backend.draw(&mut bytes)?;
        let id = AllocId::derive(name, u64::from_le_bytes(bytes));
        if !cluster.allocs.contains_key(&id) && !cluster.spawns.contains_key(&id) {
            return Ok(id);
        }
    }
}

fn wrong(complaints: &Diagnostics) -> ApiError {
    let first = complaints.list.first();
    let error = ApiError::new(Code::BadRequest, "the task can't be run as it is");
    let error = match first {
        Some(first) => error.because(first.message.clone()),
        None => error,
    };
    match first.and_then(|first| first.hint.clone()) {
        Some(hint) => error.hint(hint),
        None => error.hint("a request is validated by the same rules as a config file"),
    }
}

pub(super) fn no_image(unresolved: &[UnresolvedImage]) -> ApiError {
    let error = ApiError::new(Code::NoImage, "the image can't be resolved");
    match unresolved.first() {
        Some(UnresolvedImage { image, failure, .. }) => {
            error.because(format!("{image}: {failure}")).hint(mill_views::failures::hint(failure, None))
        }
        None => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_no_name_is_called_after_its_image() {
        for (image, name) in [
            ("alpine:3", "alpine"),
            ("r.test:5000/Team/my_tool:v1".to_ascii_lowercase().as_str(), "my-tool"),
            ("r.test/a/__", "task"),
        ] {
            if let Ok(image) = image.parse() {
                assert_eq!(named_after(&image).as_str(), name);
            }
        }
    }
}
