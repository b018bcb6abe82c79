//! Begins a rollback of a project, or of some of its services.

use std::collections::BTreeSet;
use std::sync::Arc;

use mill_actors::raft::ProposeError;
use mill_api::deploys::{Deploy, RollbackRequest};
use mill_api::plan::{Warning, WarningCode};
use mill_api::{ApiError, Code};
use mill_fsm::{Cluster, DeployKind, DeployRecord, Outcome, Project, Rejected};
use mill_model::compose::Domain;
use mill_model::{DeployId, ProjectName, ProjectSpec, WorkloadName};

use super::apply::{self, DeployIntent, about_services};
use super::{anonymous_volumes, databases, grants, moved_data, node_data, rotated_secrets};
use crate::lookup;
use crate::refusal::not_proposed;
use crate::router::{Answer, Call};

pub(super) async fn begin(
    Call { server, caller, .. }: Call,
    name: ProjectName,
    RollbackRequest { to, preconditions, services, exact }: RollbackRequest,
) -> Answer<Deploy> {
    let cluster = server.cluster().visible_to(&caller.role);
    let project = lookup::project(&cluster, &name)?;
    caller.may_deploy(&name)?;
    if let Some(unknown) = services.iter().find(|service| !project.services.contains_key(*service)) {
        return Err(ApiError::new(Code::NotFound, format!("`{name}` has no service `{unknown}`"))
            .hint("`mill services` lists them"));
    }
    let past = match to {
        Some(id) => past(project, id)?,
        None => last_good(&cluster, project, &services)?,
    };

    let mut target = anonymous_volumes::for_rollback(project, &past.target);
    let mut kept = BTreeSet::new();
    if !services.is_empty() {
        target = only_services(&cluster, project, &target, &services)?;
        kept.extend(
            target.workloads().map(|(name, ..)| name.clone()).filter(|name| !services.contains(name)),
        );
    }
    let mut warnings = vec![];
    if to.is_none()
        && project.spec().services.iter().all(|spec| target.service(&spec.name) == Some(spec))
        && project.is(&target)
    {
        warnings.push(Warning::new(
            WarningCode::Other,
            format!("#{} is the last deploy that succeeded, and runs already", past.deploy),
            format!(
                "`mill rollback {name} --to N` returns to an earlier one; `mill history {name}` lists them"
            ),
        ));
    } else if !exact {
        warnings = databases::keep(&server, &cluster, project, (past.deploy, &services), &mut target)?;
        warnings.extend(rotated_secrets::keep_users(&cluster, project, &mut target));
    }
    warnings.extend(rotated_secrets::warnings(&cluster, project, &target));
    warnings.extend(dropped_domains(&cluster, project, &target));
    grants::apply(&cluster, &caller.grant, &mut target, cluster.is_preview(&name))?;
    cluster.choices(&name).close_ports(&mut target);

    let replaceable_paths = node_data::unchanged_files(&server, &cluster, &target).await;
    warnings.extend(mill_views::exposure::removed_protections(&cluster, &target));
    warnings.extend(about_services(mill_views::data_risks::of(&cluster, &target, &replaceable_paths)));
    let moved_data = moved_data::of(&server, &cluster, &target).await;
    warnings.extend(about_services(moved_data.clone()));
    warnings.extend(mill_views::data_risks::downgrades(&cluster, &target));
    warnings.extend(mill_views::projects::failed_rollback_target(&cluster, past));
    let wanted = DeployIntent {
        preconditions: preconditions.unwrap_or_default(),
        kept,
        replaceable_paths,
        moved_data,
        ..DeployIntent::new(DeployKind::Rollback { to: past.deploy }, Arc::new(target))
    };
    let mut deploy = apply::begin(&server, caller, wanted).await?;
    warnings.append(&mut deploy.warnings);
    Ok(Deploy { warnings, ..deploy })
}

/// Warns of each host of `--domain` that the earlier deploy didn't have. No file shows that the rollback removes it.
fn dropped_domains(cluster: &Cluster, project: &Project, target: &ProjectSpec) -> Vec<Warning> {
    let serves = |spec: &ProjectSpec, host: &str| {
        spec.services.iter().flat_map(|service| &service.routes).any(|route| route.host == host)
    };
    let present = project.spec();
    let domains = cluster.origins.get(&project.name).into_iter().flat_map(|origin| &origin.domains);
    let dropped = domains.filter(|domain| serves(&present, &domain.host) && !serves(target, &domain.host));
    let warning = |domain: &Domain| {
        Warning::new(
            WarningCode::Other,
            format!("{} won't be served, because that deploy didn't have the domain", domain.host),
            "to keep it, run `mill up` with the earlier files",
        )
    };
    dropped.map(warning).collect()
}

/// Returns the project's present config with the earlier version of some services.
fn only_services(
    cluster: &Cluster,
    project: &Project,
    earlier: &ProjectSpec,
    services: &BTreeSet<WorkloadName>,
) -> Result<ProjectSpec, ApiError> {
    // That deploy would change the services that are to stay.
    if let Some(open) = cluster.open_deploys(&project.name).next() {
        return Err(not_proposed(ProposeError::Rejected(Rejected::DeployUnderWay(open.id))));
    }
    let mut target = project.spec();
    for service in target.services.iter_mut().filter(|service| services.contains(&service.name)) {
        let old = earlier.service(&service.name).ok_or_else(|| {
            ApiError::new(Code::Conflict, format!("that deploy had no service `{}`", service.name))
                .hint(format!("`mill history {}` lists the deploys", project.name))
        })?;
        service.clone_from(old);
    }

    match mill_config::validate(&target.without_dangling_names()) {
        Ok(_) => Ok(target),
        Err(complaints) => {
            Err(ApiError::new(Code::Conflict, "the earlier services are incompatible with the others")
                .because(
                    complaints.list.first().map(|complaint| complaint.message.clone()).unwrap_or_default(),
                )
                .hint("roll back all of the project"))
        }
    }
}

/// A deploy of the history that can be gone back to.
fn past(project: &Project, id: DeployId) -> Result<&DeployRecord, ApiError> {
    let name = &project.name;
    let history = || format!("`mill history {name}` shows which deploys succeeded");
    let past = project.history.iter().find(|past| past.deploy == id).ok_or_else(|| {
        ApiError::new(Code::NotFound, format!("the history of `{name}` has no deploy #{id}"))
            .because(
                "a rollback needs a finished deploy of this project, and only the most recent ones are kept",
            )
            .hint(history())
    })?;
    match past.outcome {
        _ if past.target.services.is_empty() && past.target.tasks.is_empty() => {
            Err(ApiError::new(Code::Conflict, format!("deploy #{id} stopped all services of `{name}`"))
                .hint(format!("`mill undeploy {name}` does that again; {}", history())))
        }
        Outcome::Succeeded => Ok(past),
        outcome => Err(ApiError::new(Code::Conflict, format!("can't roll back to deploy #{id}"))
            .because(format!(
                "its result is `{}`, so its config never ran in full",
                mill_views::deploys::ended(outcome).as_str()
            ))
            .hint(history())),
    }
}

/// The last config before the current one. While another deploy is under way it isn't clear which is meant.
fn last_good<'a>(
    cluster: &Cluster,
    project: &'a Project,
    services: &BTreeSet<WorkloadName>,
) -> Result<&'a DeployRecord, ApiError> {
    let name = &project.name;
    let open = cluster.deploys.values().find(|deploy| deploy.project == *name && deploy.outcome.is_none());
    if let Some(open) = open {
        let id = open.id;
        return Err(ApiError::new(Code::Conflict, format!("deploy #{id} of `{name}` hasn't ended"))
            .because("the rollback target is ambiguous while a deploy is in progress")
            .hint(format!(
                "`mill deploy --cancel {id}` cancels it; `mill rollback {name} --to N` rolls back to a specific deploy"
            )));
    }
    let changes_them = |past: &&DeployRecord| {
        let differs = |name| {
            past.target
                .service(name)
                .zip(project.services.get(name))
                .is_some_and(|(old, new)| *old != *new.spec)
        };
        past.outcome == Outcome::Succeeded && past.is_release() && services.iter().any(differs)
    };
    let target = if services.is_empty() {
        project.rollback_target()
    } else {
        project.history.iter().rfind(changes_them)
    };
    target.ok_or_else(|| {
        ApiError::new(Code::Conflict, format!("there is nothing to roll `{name}` back to"))
            .because("its history has no earlier deploy that succeeded with another config")
            .hint(format!("`mill history {name}` shows it"))
    })
}
