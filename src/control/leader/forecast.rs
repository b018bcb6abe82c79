//! Forecasts the placement of the replicas that a planned or running deploy still has to start, and reports those
//! that wouldn't fit.
//!
//! Services are processed one after the other, dependencies first. In a real deploy, services that don't depend on
//! each other roll out at the same time. In a tight cluster one may then have to wait for another for a moment. It is
//! placed as soon as it fits, so the forecast can ignore this.

use std::collections::{BTreeMap, BTreeSet};

use mill_fsm::{Alloc, Change, Cluster, Step};
use mill_model::spec::{UpdateOrder, companions};
use mill_model::{ContainerSpec, NodeId, ProjectSpec, ServiceSpec, Workload, WorkloadName};
use mill_scheduler::{CandidateNodes, Request, Unplaceable, VolumeSite};

use super::departures::replicas;
use super::node_views::{give_back, views_without};
use super::placement::DownNodes;
use super::volume_sites::VolumeSites;
use super::{affinity, handover, replicas_of};

/// Forecast for the new replicas of one service or task.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Forecast {
    /// Number of replicas that would be placed on each node.
    pub placed: BTreeMap<NodeId, u32>,
    /// Reason for which the next replica wouldn't be placed. `None` if all would be.
    pub unplaceable: Option<Unplaceable>,
}

impl Forecast {
    fn has_left(&self, node: NodeId) -> bool {
        !self.placed.is_empty() && !self.placed.contains_key(&node)
    }
}

/// Forecasts the `steps` that lead to `target`, as [`Cluster::preview`] makes them.
pub fn forecast<'a>(
    cluster: &Cluster,
    down: &DownNodes,
    target: &ProjectSpec,
    steps: impl IntoIterator<Item = &'a Step>,
) -> BTreeMap<WorkloadName, Forecast> {
    let steps: BTreeMap<&WorkloadName, &Step> = steps.into_iter().map(|step| (&step.name, step)).collect();
    let mut volumes = VolumeSites::for_plan(cluster, target);
    let mut nodes = views_without(cluster, down, volumes.mirror_room());
    affinity::track_deploy(cluster, &mut nodes, target);
    let mut forecasts = BTreeMap::new();
    for name in in_order(target) {
        let Some(step) = steps.get(&name).copied() else { continue };
        let workload = Workload { project: target.name.clone(), name: name.clone() };
        let is_left = |node: &NodeId| {
            target.companions_of(&name).any(|other| {
                steps.get(other).is_some_and(|step| step.change == Change::Replace)
                    && forecasts.get(other).is_some_and(|it: &Forecast| it.has_left(*node))
            })
        };
        let (parted, there): (Vec<_>, Vec<_>) = there(cluster, &workload, step).partition(is_left);
        let Some(asked) = asked(&volumes, down, target, step, (there.len(), parted.len())) else { continue };
        let rivals =
            target.service(&name).map(|it| affinity::rivals(target.services.iter(), &target.name, it));
        let sites = CandidateNodes::new(&nodes, asked.request, there)
            .with_policy(cluster.settings.placement)
            .with_followers(&nodes, &affinity::followers(target.services.iter(), &target.name, &name))
            .with_rivals(rivals.unwrap_or_default())
            .with_room(&nodes, volumes.mirror_room().on_primary(&workload));
        let mut sites = sites.with_sidecars(&nodes, &sidecar_requests(&volumes, target, &name));
        if asked.request.volume.is_none() {
            sites = sites.last(&nodes, &volumes.nodes_without_mirrors(target, (&name, asked.container)));
        }
        if volumes.can_join_data(&target.name, asked.container) {
            sites = sites.away_from(&nodes, &volumes.nodes_without_data(&nodes, target, asked.container));
        }
        if volumes.chooses_for_others(&target.name, asked.container) {
            sites = volumes.narrow(sites, &nodes, target, (&name, asked.container));
        }
        let mut olds = olds(cluster, &workload, step);
        let mut forecast = Forecast::default();
        for number in 0..asked.replicas {
            // One that is replaced makes room: before its successor comes, or when that many successors are there.
            if asked.order == UpdateOrder::StopFirst || number >= asked.parallel {
                olds.pop().into_iter().for_each(|alloc| give_back(&mut nodes, alloc));
            }
            match sites.place(&mut nodes) {
                Ok(node) => *forecast.placed.entry(node).or_default() += 1,
                Err(unplaceable) => {
                    forecast.unplaceable = Some(unplaceable);
                    break;
                }
            }
        }
        olds.into_iter().for_each(|alloc| give_back(&mut nodes, alloc));
        if let Some(node) = forecast.placed.keys().next() {
            volumes.note(&target.name, asked.container, *node);
        }
        if step.is_task {
            // It has ended before what waits for it is placed.
            let own = nodes.iter_mut().filter(|node| forecast.placed.contains_key(&node.id));
            own.for_each(|node| node.give_back(asked.request.resources, asked.request.devices));
        }
        forecasts.insert(name, forecast);
    }
    put_beside_owners(cluster, target, &mut forecasts);
    forecasts
}

fn sidecar_requests<'a>(
    volumes: &VolumeSites<'a>,
    target: &'a ProjectSpec,
    owner: &WorkloadName,
) -> Vec<(&'a WorkloadName, Request<'a>)> {
    let sidecars = target.services.iter().filter(|it| it.container.network_owner() == Some(owner));
    let request = |it: &'a ServiceSpec| {
        Request::new(&it.container, &it.place, volumes.later_site(&target.name, &it.container))
    };
    sidecars.map(|it| (&it.name, request(it))).collect()
}

/// Moves the sidecars to the nodes that their owners will have.
fn put_beside_owners(
    cluster: &Cluster,
    target: &ProjectSpec,
    forecasts: &mut BTreeMap<WorkloadName, Forecast>,
) {
    for (name, container, _) in target.workloads() {
        let Some(owner) = container.network_owner() else { continue };
        let mut placed = forecasts.get(owner).map(|it| it.placed.clone()).unwrap_or_default();
        if placed.is_empty() {
            let owner = Workload { project: target.name.clone(), name: owner.clone() };
            cluster
                .allocs_of(&owner)
                .filter(|it| it.is_wanted())
                .for_each(|it| *placed.entry(it.node).or_default() += 1);
        }
        if target.service(name).is_none() {
            placed = placed.into_keys().take(1).map(|node| (node, 1)).collect();
        }
        if let Some(forecast) = forecasts.get_mut(name).filter(|it| it.unplaceable.is_none()) {
            forecast.placed = placed;
        }
    }
}

/// Names of a project's tasks and services, each after those that it depends on or runs beside, else in the order of the config.
pub fn in_order(target: &ProjectSpec) -> Vec<WorkloadName> {
    let tasks = target.tasks.iter().map(|task| (&task.name, &task.depends_on, &task.place));
    let mut left: Vec<_> = tasks
        .chain(target.services.iter().map(|service| (&service.name, &service.depends_on, &service.place)))
        .collect();
    let mut open: BTreeSet<&WorkloadName> = left.iter().map(|(name, ..)| *name).collect();
    let mut ordered = vec![];
    while !left.is_empty() {
        let next = left.iter().position(|(_, depends_on, place)| {
            depends_on.iter().chain(companions(place)).all(|name| !open.contains(name))
        });
        // A cycle, which no config that was let in has: any order will do.
        let (name, ..) = left.remove(next.unwrap_or_default());
        open.remove(name);
        ordered.push(name.clone());
    }
    ordered
}

/// New replicas of one step.
struct ForecastInput<'a> {
    replicas: u32,
    container: &'a ContainerSpec,
    request: Request<'a>,
    parallel: u32,
    order: UpdateOrder,
}

/// Returns the nodes that already run replicas of the step's target version. When a deploy begins, or is only
/// planned, these are the replicas that stay.
fn there(cluster: &Cluster, workload: &Workload, step: &Step) -> impl Iterator<Item = NodeId> {
    step.to.into_iter().flat_map(move |to| replicas(cluster, workload, to.version))
}

/// `parted` replicas are replaced, because the service that they run beside goes to another node.
fn asked<'a>(
    volumes: &VolumeSites<'a>,
    down: &DownNodes,
    target: &'a ProjectSpec,
    step: &Step,
    (there, parted): (usize, usize),
) -> Option<ForecastInput<'a>> {
    let there = u32::try_from(there).unwrap_or(u32::MAX);
    if let Some(task) = target.tasks.iter().find(|task| task.name == step.name) {
        let site = volumes.later_site(&target.name, &task.container);
        let request = Request::new(&task.container, &task.place, site).within(&target.name, None);
        let due = step.change == Change::Run && there == 0;
        return due.then_some(ForecastInput {
            replicas: 1,
            container: &task.container,
            request,
            parallel: 1,
            order: UpdateOrder::StartFirst,
        });
    }
    let service = target.services.iter().find(|service| service.name == step.name)?;
    let before = step.from.map_or(0, |from| from.replicas);
    let wanted = match step.to?.replicas {
        0 => 0,
        replicas => replicas_of(volumes.cluster(), down, service).unwrap_or(replicas),
    };
    let replicas = match step.change {
        Change::Create | Change::Replace => wanted.saturating_sub(there),
        Change::Scale => wanted.saturating_sub(before.max(there)),
        Change::Settings | Change::Nothing => u32::try_from(parted).unwrap_or(u32::MAX),
        Change::Remove | Change::Run => 0,
    };
    let parallel = service.update.parallel;
    let order = if service.stops_first() { UpdateOrder::StopFirst } else { UpdateOrder::StartFirst };
    let container = &service.container;
    let mut request =
        Request::for_service(&target.name, service, volumes.later_site(&target.name, container));
    if request.volume.is_none() && service.replicas == 1 && !service.per_node {
        let workload = Workload { project: target.name.clone(), name: service.name.clone() };
        let slots = volumes.cluster().slots(&workload, container);
        let site = slots.first().and_then(|slot| handover::site_of(volumes.cluster(), slot));
        request.volume = site.map(|site| VolumeSite { user: None, ..site });
    }
    (replicas > 0).then_some(ForecastInput { replicas, container, request, parallel: parallel.max(1), order })
}

/// Returns the replicas that leave.
fn olds<'a>(cluster: &'a Cluster, workload: &Workload, step: &Step) -> Vec<&'a Alloc> {
    if step.change != Change::Replace {
        return vec![];
    }
    let version = step.to.map(|to| to.version);
    let old = cluster.allocs_of(workload).filter(|alloc| alloc.is_live() && Some(alloc.version) != version);
    old.map(AsRef::as_ref).collect()
}

#[cfg(test)]
mod tests {
    use mill_fsm::DeployKind;
    use mill_model::spec::Place;

    use super::*;
    use crate::leader::tests::{World, project, service};

    fn forecast_of(world: &World, services: Vec<ServiceSpec>) -> BTreeMap<WorkloadName, Forecast> {
        let target = project("shop", services, vec![]);
        let steps = world.cluster.preview(&target, DeployKind::Deploy, &[].into());
        forecast(&world.cluster, &DownNodes::new(), &target, &steps)
    }

    fn large(image: &str, replicas: u32, order: UpdateOrder) -> ServiceSpec {
        let mut service = service("web", image, replicas, &[]);
        service.container.resources.memory = mill_model::Bytes(400 << 20);
        service.update.order = order;
        service
    }

    /// The world's node has 1 GiB: two replicas of 400 MiB and no third.
    #[test]
    fn sidecar_and_owner_get_the_node_that_suits_both() {
        let mut world = World::new();
        world.join(2, 1024, &[]);
        let mut app = service("app", "app", 1, &[]);
        app.container.options.network.owner = "vpn".parse().ok();
        app.place = vec![Place::Node { name: "node-2".parse().unwrap() }];
        let forecasts = forecast_of(&world, vec![app, crate::networks::tests::private("vpn", 2, &[])]);
        assert!(forecasts.values().all(|it| it.placed == [(NodeId(2), 2)].into()), "{forecasts:?}");
    }

    #[test]
    fn a_forecast_counts_what_fits_and_names_what_does_not() {
        let mut world = World::new();
        let web: WorkloadName = "web".parse().unwrap();
        let fits = forecast_of(&world, vec![large("web1", 2, UpdateOrder::StartFirst)]);
        assert_eq!(fits[&web].placed, BTreeMap::from([(NodeId(1), 2)]));
        assert_eq!(fits[&web].unplaceable, None);
        let short = forecast_of(&world, vec![large("web1", 3, UpdateOrder::StartFirst)]);
        assert_eq!(short[&web].placed, BTreeMap::from([(NodeId(1), 2)]));
        assert_eq!(short[&web].unplaceable.as_ref().unwrap().misfits.len(), 1);

        let running = project("shop", vec![large("web1", 2, UpdateOrder::StartFirst)], vec![]);
        world.begin(&running, DeployKind::Deploy);
        world.settle("shop/web");
        for (order, fits) in [(UpdateOrder::StartFirst, false), (UpdateOrder::StopFirst, true)] {
            let forecast = forecast_of(&world, vec![large("web2", 2, order)]);
            assert_eq!(forecast[&web].unplaceable.is_none(), fits, "{order:?}");
        }
        assert_eq!(forecast_of(&world, vec![large("web1", 2, UpdateOrder::StartFirst)]), BTreeMap::new());
    }

    #[test]
    fn a_service_takes_the_room_that_another_leaves_once_it_is_replaced() {
        let mut world = World::new();
        let services = |image| vec![service("web", image, 3, &["db"]), service("db", "db1", 1, &[])];
        world.begin(&project("shop", services("web1"), vec![]), DeployKind::Deploy);
        world.settle("shop/web");
        let forecasts = forecast_of(&world, services("web2"));
        assert_eq!(forecasts.keys().map(WorkloadName::as_str).collect::<Vec<_>>(), ["web"]);
        assert_eq!(in_order(&project("p", services("x"), vec![])).last().unwrap().as_str(), "web");
    }
}
