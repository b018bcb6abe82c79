//! Handles the deploys that need no config file: rollback, scale, stop, start, restart, undeploy, cancel, promote.

use std::sync::Arc;
use std::time::Duration;

use mill_actors::raft::ProposeError;
use mill_api::deploys::{
    self, Deploy, DeployDiff, Preconditions, PromoteRequest, RemoveRequest, RunStateRequest, ScaleRequest,
};
use mill_api::{ApiError, Code};
use mill_fsm::level::REMOVALS;
use mill_fsm::trial::{CanaryPhase, TrialChange};
use mill_fsm::{Cluster, Command, DeployKind, Outcome, Project};
use mill_model::limits::REPLICAS_MAX;
use mill_model::{ContainerSpec, DeployId, ProjectName, ProjectSpec, RunAction, Workload, WorkloadName};

use super::apply::{DeployIntent, begin};
use super::node_data;
use crate::caller::Caller;
use crate::lookup;
use crate::lookup::no_such_workload;
use crate::refusal::not_proposed;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router
        .serve(deploys::GET, show)
        .serve(deploys::DIFF, diff)
        .serve(deploys::CANCEL, cancel)
        .serve(deploys::PROMOTE, promote)
        .serve(deploys::ROLLBACK, super::rollback::begin)
        .serve(deploys::SCALE, scale)
        .serve(deploys::RESTART, restart)
        .serve(deploys::RUN_STATE, set_run_state)
        .serve(deploys::UNDEPLOY, undeploy)
        .serve(deploys::REMOVE, remove);
}

async fn show(Call { cluster, .. }: Call, id: DeployId) -> Answer<Deploy> {
    let deploy = lookup::deploy(&cluster, id)?;
    Ok(mill_views::deploys::deploy(&cluster, deploy))
}

async fn diff(Call { cluster, caller, .. }: Call, id: DeployId) -> Answer<DeployDiff> {
    let deploy = lookup::deploy(&cluster, id)?;
    let mut diff = mill_views::diff::of_deploy(&cluster, deploy);
    if !caller.role.deploys(&deploy.project) {
        mill_views::redaction::hide_changed_variables(&mut diff);
    }
    Ok(diff)
}

async fn scale(
    Call { server, caller, .. }: Call,
    workload: Workload,
    ScaleRequest { replicas, grace }: ScaleRequest,
) -> Answer<Deploy> {
    if replicas > REPLICAS_MAX {
        return Err(ApiError::new(Code::BadRequest, format!("{replicas} replicas are too many"))
            .because(format!("a service has at most {REPLICAS_MAX}"))
            .hint("check the number of replicas"));
    }
    let mut spec = spec_with(&server, &caller, &workload)?;
    let scaled = spec.services.iter_mut().find(|service| service.name == workload.name);
    if let Some(service) = scaled {
        if service.per_node {
            return Err(ApiError::new(Code::Conflict, format!("`{workload}` can't be scaled"))
                .because("it runs once on each node")
                .hint("`place` in its config chooses the nodes; a number in `replicas` lets it be scaled"));
        }
        if let Some(owner) = service.container.network_owner().filter(|_| replicas > 1) {
            return Err(ApiError::new(Code::Conflict, format!("`{workload}` can't be scaled"))
                .because(format!("it runs once beside each replica of `{owner}`"))
                .hint(format!("scale `{owner}`")));
        }
        service.replicas = replicas;
    }
    let kind = DeployKind::Scale { service: workload.name };
    let wanted = DeployIntent { grace, ..DeployIntent::new(kind, Arc::new(spec)) };
    begin(&server, caller, wanted).await
}

async fn restart(Call { server, caller, .. }: Call, workload: Workload) -> Answer<Deploy> {
    let spec = spec_with(&server, &caller, &workload)?;
    node_data::check_restart(&server, &spec, &[&workload.name]).await?;
    let kind = DeployKind::Restart { service: workload.name };
    let wanted = DeployIntent::new(kind, Arc::new(spec));
    begin(&server, caller, wanted).await
}

async fn set_run_state(
    Call { server, caller, .. }: Call,
    name: ProjectName,
    RunStateRequest { action, services, grace }: RunStateRequest,
) -> Answer<Deploy> {
    if services.is_empty() {
        return Err(
            ApiError::new(Code::BadRequest, "the request names no service").hint("list them in `services`")
        );
    }
    let cluster = server.cluster().visible_to(&caller.role);
    let project = lookup::project(&cluster, &name)?;
    let runs_task = |name: &WorkloadName| action != RunAction::Stop && project.tasks.contains_key(name);
    for service in services.iter().filter(|name| !runs_task(name)) {
        check_service(
            &server,
            &cluster,
            project,
            &Workload { project: name.clone(), name: service.clone() },
        )?;
    }

    // Clients before Mill 0.3 stop a service by scaling it to 0.
    let mut spec = project.spec();
    for service in spec.services.iter_mut().filter(|it| it.replicas == 0 && services.contains(&it.name)) {
        if action != RunAction::Stop {
            service.replicas = project.last_replicas(&service.name).unwrap_or(1);
        }
    }
    if action == RunAction::Restart {
        node_data::check_restart(&server, &spec, &Vec::from_iter(&services)).await?;
    }
    let wanted = DeployIntent {
        grace,
        preconditions: Preconditions { revision: Some(cluster.revision(&name)), keeps_data: false },
        ..DeployIntent::new(DeployKind::RunState { action, services }, Arc::new(spec))
    };
    begin(&server, caller, wanted).await
}

/// The project's current config, if it has this service and no deploy is about to change it.
pub(super) fn spec_with(
    server: &Server,
    caller: &Caller,
    workload: &Workload,
) -> Result<ProjectSpec, ApiError> {
    let cluster = server.cluster().visible_to(&caller.role);
    let project = lookup::project(&cluster, &workload.project)?;
    check_service(server, &cluster, project, workload)?;
    Ok(project.spec())
}

fn check_service(
    server: &Server,
    cluster: &Cluster,
    project: &Project,
    workload: &Workload,
) -> Result<(), ApiError> {
    if project.tasks.contains_key(&workload.name) {
        return Err(ApiError::new(Code::BadRequest, format!("`{workload}` is a task"))
            .because("a task runs to completion")
            .hint(format!("`mill run {workload}` runs it again")));
    }
    if let Some(open) = cluster.open_deploys(&project.name).next() {
        let rejected = mill_fsm::Rejected::DeployUnderWay(open.id);
        return Err(not_proposed(ProposeError::Rejected(rejected)));
    }
    if !project.services.contains_key(&workload.name) {
        return Err(no_such_workload(&server.view(cluster), workload));
    }
    Ok(())
}

async fn undeploy(Call { server, caller, .. }: Call, name: ProjectName) -> Answer<Deploy> {
    remove_project(&server, caller, name, None).await
}

async fn remove(
    Call { server, caller, .. }: Call,
    name: ProjectName,
    RemoveRequest { services, grace }: RemoveRequest,
) -> Answer<Deploy> {
    if services.is_empty() {
        return remove_project(&server, caller, name, grace).await;
    }
    let cluster = server.cluster().visible_to(&caller.role);
    let mut spec = lookup::project(&cluster, &name)?.spec();
    if let Some(open) = cluster.deploys.values().find(|it| it.project == name && it.outcome.is_none()) {
        return Err(not_proposed(ProposeError::Rejected(mill_fsm::Rejected::DeployUnderWay(open.id))));
    }
    if let Some(unknown) = services.iter().find(|wanted| spec.workloads().all(|(own, ..)| own != *wanted)) {
        return Err(no_such_workload(
            &server.view(&cluster),
            &Workload { project: name, name: unknown.clone() },
        ));
    }
    let stays = |name: &WorkloadName, container: &ContainerSpec| {
        !services.contains(name) && container.network_owner().is_none_or(|owner| !services.contains(owner))
    };
    spec.services.retain(|service| stays(&service.name, &service.container));
    spec.tasks.retain(|task| stays(&task.name, &task.container));
    let kind = if spec.workloads().next().is_none() {
        DeployKind::Undeploy
    } else if cluster.level >= REMOVALS {
        DeployKind::Remove
    } else {
        DeployKind::Deploy
    };
    let opened = mill_views::exposure::removed_protections(&cluster, &spec);
    let wanted = DeployIntent {
        grace,
        kept: spec.workloads().map(|(name, ..)| name.clone()).collect(),
        preconditions: Preconditions { revision: Some(cluster.revision(&name)), keeps_data: false },
        ..DeployIntent::new(kind, Arc::new(spec))
    };
    let mut deploy = begin(&server, caller, wanted).await?;
    deploy.warnings.extend(opened);
    Ok(deploy)
}

async fn remove_project(
    server: &Server,
    caller: Caller,
    name: ProjectName,
    grace: Option<Duration>,
) -> Answer<Deploy> {
    lookup::project(&server.cluster().visible_to(&caller.role), &name)?;
    let target = Arc::new(ProjectSpec { name, services: vec![], tasks: vec![] });
    // A second undeploy waits for the first one, so that both succeed.
    let replace = server.cluster().deploys.values().any(|deploy| {
        let is_open = deploy.outcome.is_none() && deploy.cancelled.is_none();
        is_open && deploy.project == target.name && deploy.kind != DeployKind::Undeploy
    });
    let wanted = DeployIntent { replace, grace, ..DeployIntent::new(DeployKind::Undeploy, target) };
    begin(server, caller, wanted).await
}

async fn cancel(Call { server, caller, cluster, .. }: Call, id: DeployId) -> Answer<Deploy> {
    let deploy = lookup::deploy(&cluster, id)?;
    caller.may_deploy(&deploy.project)?;
    let warnings = mill_views::data_risks::downgrades_by_cancellation(deploy);
    server.propose(&caller, Command::CancelDeploy { deploy: id, outcome: Outcome::Cancelled }).await?;
    let cancelled = |cluster: &Arc<Cluster>| {
        cluster.deploys.get(&id).is_none_or(|deploy| deploy.cancelled.is_some() || deploy.outcome.is_some())
    };
    let cluster = server.reaches(cancelled).await;
    let deploy = lookup::deploy(&cluster, id)?;
    Ok(Deploy { warnings, ..mill_views::deploys::deploy(&cluster, deploy) })
}

async fn promote(
    Call { server, caller, cluster, .. }: Call,
    id: DeployId,
    PromoteRequest { service }: PromoteRequest,
) -> Answer<Deploy> {
    let deploy = lookup::deploy(&cluster, id)?;
    caller.may_deploy(&deploy.project)?;
    let is_meant = |name: &WorkloadName| service.as_ref().is_none_or(|service| service == name);
    let trials: Vec<_> = deploy.trials().filter(|trial| is_meant(&trial.step.name)).collect();
    let change = match trials.as_slice() {
        [] => {
            let is_starting = deploy.steps.values().any(|step| {
                is_meant(&step.name) && step.canary == Some(CanaryPhase::Starting) && !step.state.is_ended()
            });
            let reason = match &service {
                _ if is_starting => "its canaries aren't healthy yet".to_owned(),
                Some(service) => format!("`{service}` has no canaries awaiting promotion"),
                None => "no canaries await promotion, and the deploy isn't in its watch period".to_owned(),
            };
            return Err(ApiError::new(Code::Conflict, format!("deploy #{id} has nothing to promote"))
                .because(reason)
                .hint(format!("`mill deploy --attach {id}` shows its progress")));
        }
        [first, ..] if !first.is_canary => TrialChange::EndWatch,
        _ => TrialChange::Promote(trials.iter().map(|trial| trial.step.name.clone()).collect()),
    };
    server.propose(&caller, Command::AdvanceTrial(id, change)).await?;
    let cluster = server.cluster();
    Ok(mill_views::deploys::deploy(&cluster, lookup::deploy(&cluster, id)?))
}
