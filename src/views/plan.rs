//! Predicts the effects of a deploy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mill_api::allocs::WorkloadKind;
use mill_api::plan::{Change, FieldChange, Placement, Plan, PlannedService, Refusal, Warning, WarningCode};
use mill_control::leader::{DownNodes, Forecast, forecast, in_order, replicas_of};
use mill_fsm::{Change as FsmChange, Cluster, DeployKind, Outcome, Project, Step};
use mill_model::{ProjectName, ProjectSpec, ServiceSpec, WorkloadName};

use super::{fields, node_name, node_refusals, projects};

/// Warnings about services and tasks, issued before a deploy, that can't be derived from the state. Example: an image
/// that couldn't be looked up again.
pub type Notes = BTreeMap<WorkloadName, Vec<Warning>>;

/// Returns the changes that a deploy of `target` would make now.
pub fn plan(
    cluster: &Cluster,
    down: &DownNodes,
    target: &Arc<ProjectSpec>,
    steps: &[Step],
    notes: &Notes,
) -> Plan {
    let forecasts = forecast(cluster, down, target, steps);
    let project = cluster.projects.get(&target.name);
    let planner = Planner { cluster, down, target, project, notes };
    let mut names = in_order(target);
    names.extend(
        steps.iter().map(|step| step.name.clone()).filter(|name| !names.contains(name)).collect::<Vec<_>>(),
    );
    let planned = names.iter().filter_map(|name| {
        let step = steps.iter().find(|step| step.name == *name)?;
        Some(planner.service(step, forecasts.get(name)))
    });
    let last = cluster.waiting_deploys(&target.name).last().or(cluster.active_deploy(&target.name));
    Plan {
        project: target.name.clone(),
        current: project.and_then(projects::current).map(|past| past.deploy),
        behind: last.map(|deploy| deploy.id),
        services: planned.collect(),
        warnings: vec![],
        availability: None,
        back_up_first: mill_control::backups::due_before(cluster, target),
    }
}

/// Returns true if a deploy of `target` would change nothing. False while another deploy is under way, because its
/// result isn't known before its end.
pub fn is_unchanged(
    cluster: &Cluster,
    target: &Arc<ProjectSpec>,
    kind: &DeployKind,
    kept: &BTreeSet<WorkloadName>,
) -> bool {
    let Some(project) = cluster.projects.get(&target.name) else { return false };
    let open = |deploy: &Arc<mill_fsm::Deploy>| deploy.project == target.name && deploy.outcome.is_none();
    let tasks_stay = project.tasks.keys().all(|name| target.tasks.iter().any(|task| task.name == *name));
    let steps = cluster.preview(target, kind.clone(), kept);
    // After a first deploy that failed, its services are still listed.
    let is_listed = project.history.back().is_some_and(|last| last.kind != DeployKind::Undeploy);
    tasks_stay
        && !(*kind == DeployKind::Undeploy && is_listed)
        && !cluster.deploys.values().any(open)
        && cluster.mirror_waits_ended_by(target, kind).is_empty()
        && steps.iter().all(|step| step.change == FsmChange::Nothing)
}

struct Planner<'a> {
    cluster: &'a Cluster,
    down: &'a DownNodes,
    target: &'a ProjectSpec,
    project: Option<&'a Project>,
    notes: &'a Notes,
}

impl Planner<'_> {
    fn service(&self, step: &Step, forecast: Option<&Forecast>) -> PlannedService {
        let service = self.target.services.iter().find(|service| service.name == step.name);
        let task = self.target.tasks.iter().find(|task| task.name == step.name);
        let container = service.map(|spec| &spec.container).or(task.map(|spec| &spec.container));
        let warnings = self.notes.get(&step.name).into_iter().flatten().cloned();
        let warnings = warnings.chain(service.into_iter().flat_map(|service| self.warnings(step, service)));
        PlannedService {
            name: step.name.clone(),
            kind: if task.is_some() { WorkloadKind::Task } else { WorkloadKind::Service },
            change: self.change(step),
            image: container.map(|container| container.image.clone()),
            placements: forecast.map(|forecast| self.placements(forecast)).unwrap_or_default(),
            warnings: warnings.collect(),
            refusal: forecast.and_then(|forecast| refusal(self.cluster, &self.target.name, forecast)),
        }
    }

    fn change(&self, step: &Step) -> Change {
        let replicas = |target: Option<mill_fsm::Target>| target.map_or(0, |target| target.replicas);
        match step.change {
            FsmChange::Create => {
                let service = self.target.services.iter().find(|service| service.name == step.name);
                let per_node = service.and_then(|service| replicas_of(self.cluster, self.down, service));
                Change::Create {
                    replicas: per_node.unwrap_or(replicas(step.to)),
                    fields: self.gains(&step.name),
                }
            }
            FsmChange::Replace => Change::Change { fields: self.fields(&step.name) },
            FsmChange::Settings => Change::Settings { fields: self.fields(&step.name) },
            FsmChange::Scale => Change::Scale { from: replicas(step.from), to: replicas(step.to) },
            FsmChange::Run => Change::Run { fields: self.fields(&step.name) },
            FsmChange::Remove => Change::Remove,
            FsmChange::Nothing => Change::Unchanged,
        }
    }

    /// Returns the routes, published ports and persistent volumes of a new service.
    fn gains(&self, name: &WorkloadName) -> Vec<FieldChange> {
        let Some(service) = self.target.services.iter().find(|service| service.name == *name) else {
            return vec![];
        };
        let gain = |field: String, to: String| FieldChange { field, from: None, to: Some(to) };
        let routes = service.routes.iter().map(|route| {
            gain("route".to_owned(), format!("{}{}", route.host, route.path.trim_end_matches('/')))
        });
        let volumes = service.container.persistent_volumes().map(|volume| {
            let size = volume.size().map_or_else(|| "on the node's disk".to_owned(), |size| size.to_string());
            let size = if volume.cloud { format!("{size} at the provider") } else { size };
            gain(
                format!("volume {}", volume.name),
                if volume.shared { format!("{size}, shared") } else { size },
            )
        });
        let ports = service.listen.iter().map(|published| {
            gain(
                "listen".to_owned(),
                format!(
                    "{} at {}",
                    published.label(),
                    published.only_at().as_deref().unwrap_or("all addresses")
                ),
            )
        });
        let anonymous = service.container.options.anonymous_volumes.iter();
        routes
            .chain(ports)
            .chain(volumes)
            .chain(anonymous.map(|volume| gain("anonymous-volume".to_owned(), volume.path.clone())))
            .collect()
    }

    fn fields(&self, name: &WorkloadName) -> Vec<FieldChange> {
        let Some(project) = self.project else { return vec![] };
        let service = self.target.services.iter().find(|service| service.name == *name);
        let task = self.target.tasks.iter().find(|task| task.name == *name);
        match (service.zip(project.services.get(name)), task.zip(project.tasks.get(name))) {
            (Some((to, from)), _) => fields::of_service(&from.spec, to),
            (_, Some((to, from))) => fields::of_task(&from.spec, to),
            (None, None) => vec![],
        }
    }

    fn placements(&self, forecast: &Forecast) -> Vec<Placement> {
        let placed = forecast.placed.iter();
        placed
            .map(|(node, replicas)| Placement { node: node_name(self.cluster, *node), replicas: *replicas })
            .collect()
    }

    fn warnings(&self, step: &Step, service: &ServiceSpec) -> Vec<Warning> {
        let had = step.from.map_or(0, |from| from.replicas);
        let running = replicas_of(self.cluster, self.down, service).filter(|_| had > 0).unwrap_or(had);
        let replaced = step.change == FsmChange::Replace;
        let mut warnings = vec![];
        if replaced && service.stops_first() && running > 0 {
            let parallel = service.update.parallel;
            let all = running <= parallel;
            let message = match all {
                true => "the old replicas stop before the new ones start, which causes downtime".to_owned(),
                false => format!("with stop-first up to {parallel} of its replicas are missing at a time"),
            };
            let hint = (all && !service.container.is_exclusive() && !service.container.is_stateful())
                .then(|| "`update order=\"start-first\"` avoids the gap".to_owned());
            warnings.push(Warning { code: WarningCode::Downtime, diagnostic: None, message, hint });
        }
        if step.canary.is_some() && service.update.promote_after.is_none() {
            let message = "the deploy waits until its canaries are promoted".to_owned();
            let hint = Some(format!(
                "run `mill promote {}`, or set `update promote-after=\"5m\"` to promote automatically",
                self.target.name
            ));
            warnings.push(Warning { code: WarningCode::ManualPromotion, diagnostic: None, message, hint });
        }
        if let Some(scaled) = self.scaled_by_hand(step, service) {
            let message =
                format!("`mill scale` had set {scaled} replicas; the file's {} wins", service.replicas);
            let hint = Some(format!("write `replicas {scaled}` into the file to keep them"));
            warnings.push(Warning { code: WarningCode::ScaleOverridden, diagnostic: None, message, hint });
        }
        warnings
    }

    /// The number of replicas that a `mill scale` since the last config has set, if the file says another.
    fn scaled_by_hand(&self, step: &Step, service: &ServiceSpec) -> Option<u32> {
        let running = self.project?.services.get(&step.name)?.spec.replicas;
        let history = self.project?.history.iter().rev().filter(|past| past.outcome == Outcome::Succeeded);
        let mut scaled = false;
        for past in history {
            match &past.kind {
                DeployKind::Scale { service: of } if *of == step.name => scaled = true,
                DeployKind::Scale { .. }
                | DeployKind::Restart { .. }
                | DeployKind::Roll { .. }
                | DeployKind::RunState { .. } => {}
                DeployKind::Deploy
                | DeployKind::Up { .. }
                | DeployKind::Rollback { .. }
                | DeployKind::Undeploy
                | DeployKind::Remove => break,
            }
        }
        (scaled && running != service.replicas).then_some(running)
    }
}

fn refusal(cluster: &Cluster, project: &ProjectName, forecast: &Forecast) -> Option<Refusal> {
    let unplaceable = forecast.unplaceable.as_ref()?;
    let placed: u32 = forecast.placed.values().sum();
    Some(Refusal {
        reason: match placed {
            0 => "no node can take a replica right now".to_owned(),
            placed => format!("after {placed} no node can take another replica right now"),
        },
        nodes: node_refusals(unplaceable),
        hint: Some(match unplaceable.wants_label() {
            Some(label) => {
                format!(
                    "a deploy would wait until its deadline for a matching node: `mill node label NODE {label}`"
                )
            }
            None => super::failures::volume_hint(cluster, project, unplaceable).or_else(|| unplaceable.rule_hint()).unwrap_or_else(|| {
                "a deploy would wait for capacity until its deadline; reserve fewer resources or add capacity".to_owned()
            }),
        }),
    })
}
