//! A config file comes in: to be planned, or deployed.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;

use mill_api::deploys::{self, Deploy, DeployRequest, Preconditions};
use mill_api::names::closest;
use mill_api::plan::{self, Plan, Warning, WarningCode};
use mill_api::{ApiError, Code};
use mill_config::{ClusterFacts, Diagnostics, HostOwner, Source, ValidConfig, parse};
use mill_drivers_pki::seal::Seal;
use mill_fsm::{Cluster, DeployKind, level};
use mill_model::limits::{DURATION_MAX, PATH_BYTES_MAX};
use mill_model::{ProjectName, ProjectSpec, Role, Workload, WorkloadName};
use mill_secrets::SecretIndex;
use mill_views::exposure;
use mill_views::plan::Notes;

use super::apply::{self, DeployIntent, about_services, begin};
use super::images::{UnresolvedImage, check_registries, pin};
use super::mount_access::{MountPolicy, deployed_specs};
use super::sent_secrets::{self, NewSecrets};
use super::{
    abstract_sockets, anonymous_volumes, auto_updates, grants, image_settings, mounts, moved_data, node_data,
    origin, other_projects, partial_recovery, privileges, production_paths, pushed_images, run_actions,
    volume_sizes,
};
use crate::caller::Caller;
use crate::refusal::rejected_write;
use crate::resources::secrets::{shelf, sizes};
use crate::resources::{adoption, routes};
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router.serve(plan::PLAN, plan).serve(deploys::DEPLOY, deploy);
}

async fn plan(Call { server, caller, .. }: Call, request: DeployRequest) -> Answer<Plan> {
    let mut prepared = prepare(&server, &caller, &request, Purpose::Plan).await?;
    let notes = take(&mut prepared.notes);
    let warnings = take(&mut prepared.warnings);
    let wanted = intent(&server, &caller, request, prepared);
    wanted.check_with_nodes(&server, &caller).await?;
    apply::check(&server, &caller, &wanted)?;
    let cluster = server.cluster();
    let steps = cluster.preview(&wanted.target, wanted.kind, &wanted.kept);
    let plan = mill_views::plan::plan(&cluster, &server.down(), &wanted.target, &steps, &notes);
    let availability = mill_views::availability::after_deploy(&server.view(&cluster), &wanted.target, &steps);
    Ok(Plan { warnings, availability, ..plan })
}

/// Returns the deploy that a request would begin now.
pub(super) async fn dry_run(
    server: &Server,
    caller: &Caller,
    request: DeployRequest,
) -> Answer<DeployIntent> {
    let prepared = prepare(server, caller, &request, Purpose::Deploy).await?;
    let wanted = intent(server, caller, request, prepared);
    apply::check(server, caller, &wanted)?;
    Ok(wanted)
}

async fn deploy(Call { server, caller, .. }: Call, request: DeployRequest) -> Answer<Deploy> {
    if request.watch.is_some_and(|time| time > DURATION_MAX) {
        return Err(ApiError::new(Code::BadRequest, "the watch period is too long").because(format!(
            "a deploy is watched for at most {}",
            humantime::format_duration(DURATION_MAX)
        )));
    }
    let mut prepared = prepare(&server, &caller, &request, Purpose::Deploy).await?;
    if request.unpublished {
        for service in &mut prepared.target.services {
            service.routes.clear();
            service.listen.clear();
        }
    }
    let mut warnings = take(&mut prepared.warnings);
    warnings.extend(about_services(take(&mut prepared.notes)));
    let wanted = intent(&server, &caller, request, prepared);
    let deploy = begin(&server, caller, wanted).await?;
    Ok(Deploy { warnings, ..deploy })
}

fn intent(
    server: &Server,
    caller: &Caller,
    mut request: DeployRequest,
    prepared: PreparedDeploy,
) -> DeployIntent {
    let PreparedDeploy { target, secrets, kept, replaceable_paths, moved_data, .. } = prepared;
    request.keep.extend(kept);
    let target = Arc::new(target);
    let mut renewed = request.renew_volumes.clone();
    renewed.retain(|name| target.service(name).is_some() && !request.keep.contains(name));
    DeployIntent {
        renewed,
        kind: run_actions::kind(&server.cluster(), &target, &request),
        origin: origin::of(server, &caller.grant, &target, &request),
        target,
        replace: request.replace,
        watch: request.watch,
        grace: request.grace,
        commit: request.commit,
        preconditions: request.preconditions.unwrap_or_default(),
        kept: request.keep,
        backed_up: request.backed_up,
        secrets,
        replaceable_paths,
        moved_data,
        is_adoption: request.unpublished,
    }
}

/// Checks and pins a config of which one service is run once, and stores the run's own secrets.
pub(crate) async fn prepare_run(
    server: &Server,
    caller: &Caller,
    request: &DeployRequest,
) -> Result<ProjectSpec, ApiError> {
    let PreparedDeploy { mut target, secrets, .. } = prepare(server, caller, request, Purpose::Run).await?;
    privileges::check(&server.cluster(), &caller.role, &target)?;
    adoption::check_owner(server, &target.name).await?;
    Box::pin(create_preview(server, caller, request, &target.name)).await?;
    secrets.store_for_run(server, caller, &mut target).await?;
    Ok(target)
}

/// Creates a preview without services, if a task comes before its first deploy. The task then yields, and its volumes expire.
async fn create_preview(
    server: &Server,
    caller: &Caller,
    request: &DeployRequest,
    project: &ProjectName,
) -> Result<(), ApiError> {
    let cluster = server.cluster();
    let is_new = !cluster.origins.contains_key(project)
        && cluster.deploys.values().all(|deploy| deploy.project != *project);
    let empty = ProjectSpec { name: project.clone(), services: vec![], tasks: vec![] };
    let origin = origin::of(server, &caller.grant, &empty, request).filter(|origin| origin.preview.is_some());
    if !is_new || origin.is_none() || cluster.level < level::PREVIEW_PRIORITY {
        return Ok(());
    }

    let wanted = DeployIntent {
        origin,
        preconditions: Preconditions { revision: Some(cluster.revision(project)), keeps_data: false },
        ..DeployIntent::new(DeployKind::Deploy, Arc::new(empty))
    };
    match begin(server, caller.for_part("/preview"), wanted).await {
        // Another client was faster.
        Err(_) if server.cluster().is_preview(project) => Ok(()),
        begun => begun.map(drop),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// It may name images that are still to be pushed.
    Plan,
    Deploy,
    /// It isn't compared with the deployed project.
    Run,
}

/// A config that can be deployed.
struct PreparedDeploy {
    /// With every image pinned.
    target: ProjectSpec,
    /// Warnings that were found while the images were pinned.
    notes: Notes,
    /// Warnings about the config file.
    warnings: Vec<Warning>,
    secrets: NewSecrets,
    /// The services and tasks of the file that keep their deployed config.
    kept: BTreeSet<WorkloadName>,
    replaceable_paths: BTreeSet<String>,
    moved_data: Notes,
}

async fn prepare(
    server: &Server,
    caller: &Caller,
    request: &DeployRequest,
    purpose: Purpose,
) -> Result<PreparedDeploy, ApiError> {
    let cluster = server.cluster_for(caller);
    let (mut parsed, secrets) = read(caller, request, &cluster, &*server.backend.drivers().seal)?;
    let pinned = auto_updates::pinned(&cluster, &parsed.spec, request);
    override_images(&mut parsed, request)?;
    level::apply_defaults(&mut parsed.spec, cluster.level);
    let mut warnings: Vec<_> = parsed.warnings.iter().cloned().map(Warning::from).collect();
    warnings.extend(secrets.warnings(&cluster, &*server.backend.drivers().seal));
    warnings.extend(secrets.shared_with_production(server, caller, request));
    if purpose != Purpose::Run {
        grants::check_lifetime(&caller.grant, request)?;
    }
    check_registries(&cluster, caller, &parsed.spec)?;
    let unavailable = pushed_images::pin(&cluster, &server.down(), &caller.role, &mut parsed.spec)?;
    if purpose != Purpose::Plan && !unavailable.is_empty() {
        let complaints = parsed.images_without_digest(&unavailable.into_iter().collect());
        return Err(ApiError { code: Code::NoImage, ..bad_config(request, &complaints.into()) }
            .hint(pushed_images::HINT));
    }
    let mut notes = resolve_tags(server, &cluster, request, &mut parsed).await?;
    pushed_images::note(unavailable, &mut notes);
    adopt_image_settings(server, &cluster, request, &mut parsed, &mut notes).await?;
    let policy = MountPolicy {
        cluster: &cluster,
        here: &server.node_name(),
        role: &caller.role,
        grants: &request.grants,
        deployed: deployed_specs(&cluster, &parsed.spec.name),
    };
    mounts::resolve(&policy, &mut parsed, &mut notes)?;
    production_paths::check(&cluster, &parsed.spec, request, &mut notes)?;
    note_tasks_of_earlier_levels(&cluster, &parsed.spec, &mut notes);
    pin_secrets(&mut parsed, request, &secrets.index(&cluster))?;
    if purpose == Purpose::Run {
        return Ok(PreparedDeploy::new(parsed.spec, notes, warnings, secrets));
    }
    run_actions::set_generations(&mut parsed.spec, request, &cluster);
    anonymous_volumes::check_unsaved_data(server, &cluster, &parsed).await?;
    let added = anonymous_volumes::add_from_images(server, &cluster, &mut parsed).await;
    added.map_err(|unread| bad_config(request, &parsed.images_without_digest(&unread).into()))?;
    let mut target = parsed.spec;
    let is_preview =
        request.origin.as_ref().map_or(cluster.is_preview(&target.name), |origin| origin.preview.is_some());
    grants::apply(&cluster, &caller.grant, &mut target, is_preview)?;
    if let Some(choices) = origin::choices(&cluster, &target.name, request) {
        choices.close_ports(&mut target);
        exposure::note_databases(&choices, &target, &mut notes);
    }
    if cluster.level >= level::LEASES {
        mill_control::leases::assign(&mut target);
    }
    if cluster.level >= level::PROJECT_UPDATES {
        mill_control::image_updates::set_policies(&mut target, &pinned);
    }
    volume_sizes::check(server, caller, &target, &mut notes).await?;
    super::mirrors::check(server, caller, &target, &mut notes).await?;
    super::availability::note(&cluster, &target, &mut notes);
    note_risks(server, &cluster, &target, &mut notes).await;
    let mut prepared = PreparedDeploy::new(target, notes, warnings, secrets);
    prepared.compare_with_deployed(server, caller, request).await?;
    Ok(prepared)
}

async fn resolve_tags(
    server: &Server,
    cluster: &Cluster,
    request: &DeployRequest,
    parsed: &mut ValidConfig,
) -> Result<Notes, ApiError> {
    let mut notes = Notes::new();
    if request.skips_refused_images {
        notes = auto_updates::skip_refused_images(server, cluster, &mut parsed.spec).await;
    }
    let pinned = pin(&*server.backend, &server.timings, cluster, &mut parsed.spec).await;
    notes.extend(pinned.map_err(|unresolved| unresolvable(parsed, request, &unresolved))?);
    Ok(notes)
}

async fn adopt_image_settings(
    server: &Server,
    cluster: &Cluster,
    request: &DeployRequest,
    parsed: &mut ValidConfig,
    notes: &mut Notes,
) -> Result<(), ApiError> {
    let ports = image_settings::main_ports(server, cluster, parsed, notes).await;
    let ports = ports.map_err(|unread| bad_config(request, &parsed.images_without_digest(&unread).into()))?;
    if !ports.is_empty() {
        parsed.set_image_ports(&ports).map_err(|complaints| bad_config(request, &complaints))?;
    }
    let adopted = image_settings::adopt_health_checks(server, cluster, parsed).await;
    adopted.map_err(|missing| bad_config(request, &parsed.images_without_health(&missing).into()))
}

impl PreparedDeploy {
    const fn new(target: ProjectSpec, notes: Notes, warnings: Vec<Warning>, secrets: NewSecrets) -> Self {
        Self {
            target,
            notes,
            warnings,
            secrets,
            kept: BTreeSet::new(),
            replaceable_paths: BTreeSet::new(),
            moved_data: Notes::new(),
        }
    }

    /// Adds the services that stay, and the warnings about what the deploy takes away.
    async fn compare_with_deployed(
        &mut self,
        server: &Server,
        caller: &Caller,
        request: &DeployRequest,
    ) -> Result<(), ApiError> {
        // Asking the registries took time.
        let cluster = server.cluster();
        self.kept = run_actions::add_kept(&mut self.target, request, &cluster, &mut self.notes)?;
        let target = &self.target;
        routes::check_forward_auth(&cluster, target)?;
        origin::check_client(&cluster, target, request)?;
        self.warnings.extend(exposure::removed_protections(&cluster, target));
        self.warnings.extend(other_projects::warnings(&cluster.visible_to(&caller.role), target, request));
        self.warnings.extend(sent_secrets::undone_versions(&cluster, target));

        self.replaceable_paths = node_data::unchanged_files(server, &cluster, target).await;
        self.replaceable_paths.extend(request.copied_directories.iter().cloned());
        let detached = mill_views::data_risks::of(&cluster, target, &self.replaceable_paths);
        let left_behind = partial_recovery::left_behind(server, caller, target).await;
        self.moved_data = moved_data::of(server, &cluster, target).await;
        for (name, warnings) in detached.into_iter().chain(left_behind).chain(self.moved_data.clone()) {
            self.notes.entry(name).or_default().extend(warnings);
        }
        Ok(())
    }
}

/// A global service that no node suits has no replicas, so its deploy succeeds.
fn note_services_without_nodes(server: &Server, cluster: &Cluster, target: &ProjectSpec, notes: &mut Notes) {
    for service in target.services.iter().filter(|service| service.replicas > 0) {
        if mill_control::leader::replicas_of(cluster, &server.down(), service) == Some(0) {
            notes.entry(service.name.clone()).or_default().push(Warning::new(
                WarningCode::Other,
                "it runs on each node that suits it, and none does",
                "check its placement rules and its reservations; `mill nodes` lists the nodes",
            ));
        }
    }
}

async fn note_risks(server: &Server, cluster: &Cluster, target: &ProjectSpec, notes: &mut Notes) {
    note_services_without_nodes(server, cluster, target, notes);
    node_data::note_missing(server, cluster, target, notes).await;
    node_data::note_unclaimed(server, cluster, target, notes).await;
    let unused = image_settings::unused(server, cluster, target).await;
    let conflicts = abstract_sockets::conflicts(server, cluster, target).await;
    for (name, warnings) in unused.into_iter().chain(conflicts).chain(mill_views::risks::of(cluster, target))
    {
        notes.entry(name).or_default().extend(warnings);
    }
}

/// Reads the file, and holds it against what the cluster has.
pub(super) fn read(
    caller: &Caller,
    request: &DeployRequest,
    cluster: &Cluster,
    seal: &dyn Seal,
) -> Result<(ValidConfig, NewSecrets), ApiError> {
    let DeployRequest { source, file, default_project, .. } = request;
    if file.len() > PATH_BYTES_MAX {
        return Err(ApiError::new(Code::BadRequest, "the file's name is too long")
            .because(format!("a path has at most {PATH_BYTES_MAX} bytes")));
    }
    origin::check(request)?;
    let wrong = |complaints: Diagnostics| bad_config(request, &complaints);
    let text = Source { file, text: source, default_project: Some(default_project.as_str()) };
    let mut parsed = parse(&text).map_err(wrong)?;
    // Before anything is said of other projects, or a registry asked.
    caller.may_deploy(&parsed.spec.name)?;
    // An outdated conversion could fail the checks below for the wrong reason.
    let revision = request.preconditions.and_then(|preconditions| preconditions.revision);
    cluster.check_revision(&parsed.spec.name, revision).map_err(|changed| rejected_write(&changed))?;
    origin::check_preview(request, cluster, &parsed.spec.name)?;
    if !request.grants.is_empty() && caller.role != Role::Admin {
        return Err(ApiError::new(Code::Forbidden, "only an admin may grant a mount")
            .hint("have an admin deploy it once, and leave the grant out: later deploys keep the mount"));
    }
    parsed.attach(&request.files, &request.file_images, &BTreeMap::new()).map_err(wrong)?;
    let secrets = NewSecrets::of(request, &parsed.spec.name, cluster, seal)?;
    let mut facts = ClusterFacts {
        hosts_elsewhere: hosts_elsewhere(cluster, &parsed.spec, &caller.role),
        ..facts(cluster, &parsed.spec, seal)
    };
    secrets.add_to(&mut facts);
    let warnings = parsed.check_cluster(&facts).map_err(wrong)?;
    parsed.warnings.extend(warnings);
    Ok((parsed, secrets))
}

/// Warns of tasks that have only run when a user asked, and will now run at deploys.
fn note_tasks_of_earlier_levels(cluster: &Cluster, spec: &ProjectSpec, notes: &mut Notes) {
    let known = cluster.projects.get(&spec.name).into_iter().flat_map(|project| project.tasks.values());
    for known in known.filter(|task| task.spec.on_deploy.is_none()) {
        let name = &known.spec.name;
        let is_waited_for = spec.services.iter().any(|service| service.depends_on.contains(name));
        if !is_waited_for && spec.tasks.iter().any(|task| task.name == *name && task.on_deploy == Some(true))
        {
            notes.entry(name.clone()).or_default().push(Warning {
                code: WarningCode::TaskRunsOnDeploy,
                diagnostic: None,
                message: "from now on, the task runs in every deploy that changes it".to_owned(),
                hint: Some("with `on-deploy #false`, only `mill run` starts it".to_owned()),
            });
        }
    }
}

/// From here on the spec says which version of each secret it means.
fn pin_secrets(
    parsed: &mut ValidConfig,
    request: &DeployRequest,
    index: &SecretIndex,
) -> Result<(), ApiError> {
    let pinned = mill_secrets::pin_all(&mut parsed.spec, index);
    // The file was held against the same state: its complaints said this already.
    pinned.map_err(|unknown| {
        let first = unknown.first().map(ToString::to_string).unwrap_or_default();
        ApiError::new(Code::BadConfig, format!("{} can't be deployed as it is", request.file))
            .because(first)
            .hint("`mill secret list` lists the secrets")
    })
}

pub(crate) fn facts(cluster: &Cluster, spec: &ProjectSpec, seal: &dyn Seal) -> ClusterFacts {
    let elsewhere = cluster.projects.values().filter(|project| project.name != spec.name);
    let services = elsewhere.flat_map(|project| {
        project.services.iter().map(|(name, service)| {
            let workload = Workload { project: project.name.clone(), name: name.clone() };
            (workload, service.spec.container.ports.clone())
        })
    });
    let nodes = || cluster.nodes.values().filter(|node| node.facts.roles.is_worker());
    ClusterFacts {
        nodes: nodes().map(|node| node.facts.capacity).collect(),
        labels: nodes().map(|node| node.labels.clone()).collect(),
        services_elsewhere: services.collect(),
        routes_elsewhere: cluster.routes_elsewhere(&spec.name),
        hosts_elsewhere: BTreeMap::new(),
        secrets: shelf(cluster).names_for(&spec.name),
        secret_bytes: sizes(cluster, spec, seal),
    }
}

/// The new routes that lie on hosts of other projects. Those whose project the deployer may not deploy come before others.
fn hosts_elsewhere(
    cluster: &Cluster,
    spec: &ProjectSpec,
    role: &Role,
) -> BTreeMap<(String, String), HostOwner> {
    let found = |may_share: bool| {
        let found = cluster.routes_on_hosts_elsewhere(spec, |project| role.deploys(project) == may_share);
        found.into_iter().map(move |(route, (host, service))| (route, HostOwner { host, service, may_share }))
    };
    found(true).chain(found(false)).collect()
}

fn override_images(parsed: &mut ValidConfig, request: &DeployRequest) -> Result<(), ApiError> {
    for (name, image) in &request.images {
        if !parsed.set_image(name, image) {
            let services = parsed.spec.services.iter().map(|service| service.name.to_string());
            let names = services.chain(parsed.spec.tasks.iter().map(|task| task.name.to_string()));
            let similar = closest(name.as_str(), names);
            let hint = match similar.as_slice() {
                [] => "`--image NAME=IMAGE` takes the name of a service or task of the file".to_owned(),
                similar => format!("did you mean `{}`?", similar.join("` or `")),
            };
            return Err(ApiError::new(
                Code::BadRequest,
                format!("{} has no service or task `{name}`", request.file),
            )
            .because("an image was given for it")
            .hint(hint));
        }
    }
    Ok(())
}

fn bad_config(request: &DeployRequest, complaints: &Diagnostics) -> ApiError {
    let file = &request.file;
    let error = ApiError::new(Code::BadConfig, format!("{file} can't be deployed as it is"));
    let error = match complaints.omitted {
        0 => error,
        omitted => error.because(format!("these, and {omitted} more")),
    };
    error.complaints(complaints.list.clone())
}

fn unresolvable(parsed: &ValidConfig, request: &DeployRequest, unresolved: &[UnresolvedImage]) -> ApiError {
    let why = unresolved.iter().map(|unresolved| {
        let UnresolvedImage { workload, image, failure } = unresolved;
        (workload.clone(), format!("{image}: {failure}"))
    });
    let complaints = parsed.images_without_digest(&why.collect());
    let failures = unresolved.iter().map(|unresolved| &unresolved.failure);
    let hint = failures.map(|failure| mill_views::failures::hint(failure, None)).next();
    ApiError { code: Code::NoImage, hint, ..bad_config(request, &complaints.into()) }
}
