//! Says whether each project survives the failure of a node, and what to change if it doesn't.

mod zones;

use std::collections::{BTreeMap, BTreeSet};

use mill_api::plan::NodeRefusal;
use mill_api::status::Alarm;
use mill_control::leader::DownNodes;
use mill_control::leader::availability::{Layout, Loss, Obstacle, requirements};
use mill_fsm::{Cluster, Step};
use mill_model::availability::{FailureCause, FailureOutcome, Verdict};
use mill_model::limits::IMAGE_COPIES;
use mill_model::spec::pinned_node;
use mill_model::{Bytes, ProjectName, ProjectSpec, ServiceSpec, VolumeId, Workload};
use mill_scheduler::Unplaceable;

pub use self::zones::broken_in_zones;
use crate::mirrors::INSTALL_DRBD;
use crate::warnings::Warning;
use crate::{View, client_paths, node_name};

/// Returns a verdict for each project that runs. A single node needs none, unless a project requires more.
pub fn verdicts(view: &View<'_>) -> Vec<Verdict> {
    let layout = present_layout(view);
    let mut verdicts = judge_for_clients(view, &layout, &view.down);
    verdicts.retain(|verdict| verdict.required || view.cluster.nodes.len() > 1);
    for verdict in &mut verdicts {
        let own = layout.services().filter(|(project, _)| **project == verdict.project);
        let mut images = BTreeSet::new();
        images.extend(own.flat_map(|(_, spec)| spec.container.images()));
        let has_copies = |image| (&view.cluster.holders_of(image) - &view.down).len() >= IMAGE_COPIES;
        let lacking =
            images.into_iter().filter(|image| image.pushed_repository().is_none() && !has_copies(image));
        verdict.unknown.extend(lacking.map(|image| {
            format!(
                "two nodes don't hold {}/{} yet, so a failover needs its registry",
                image.registry, image.repository
            )
        }));
        verdict.unknown.extend(full_secondaries(view.cluster, &verdict.project));
    }
    verdicts
}

/// A mirror has its space, but a container needs some too.
fn full_secondaries(cluster: &Cluster, project: &ProjectName) -> BTreeSet<String> {
    let own = cluster.mirrors.values().filter(|mirror| mirror.project == *project);
    let nodes = own.filter_map(|mirror| cluster.nodes.get(&mirror.pair.secondary?));
    let full = nodes.filter(|node| node.volume_room == Some(Bytes(0)));
    full.map(|node| {
        format!("the disk of {} may be too full to start the services of its mirror", node.facts.name)
    })
    .collect()
}

/// Returns the verdict on a project after a deploy. Nodes that are down count as up, so that an outage blocks no deploy.
pub fn after_deploy(view: &View<'_>, target: &ProjectSpec, steps: &[Step]) -> Option<Verdict> {
    let none = DownNodes::new();
    let layout = Layout::new(view.cluster, &none).after_deploy(&view.down, target, steps);
    let verdicts = judge_for_clients(view, &layout, &none);
    verdicts.into_iter().find(|it| it.project == target.name && (it.required || view.cluster.nodes.len() > 1))
}

/// Lists the requirements of high availability that a deploy would break: its own, and others' for lack of room.
pub fn broken_by(view: &View<'_>, target: &ProjectSpec, steps: &[Step]) -> Vec<(ProjectName, FailureCause)> {
    let losses = requirements::broken_by(view.cluster, &view.down, &view.voters, target, steps);
    if losses.is_empty() {
        return vec![];
    }
    let none = DownNodes::new();
    let layout = Layout::new(view.cluster, &none).after_deploy(&view.down, target, steps);
    let verdicts = judge(view.cluster, &layout, &losses).into_iter();
    verdicts.flat_map(|it| it.causes.into_iter().map(move |cause| (it.project.clone(), cause))).collect()
}

/// One warning for each project that doesn't meet its requirement.
pub(crate) fn warnings(view: &View<'_>) -> Vec<Warning> {
    if !requirements::exist(view.cluster) {
        return vec![];
    }
    let layout = present_layout(view);
    let mut losses = requirements::unmet(&layout, &view.voters);
    losses.retain(|loss| {
        loss.node.is_some() && !may_end_with_deploy(view.cluster, &loss.workload, &loss.obstacle)
    });
    let warning = |verdict: Verdict| {
        let detail = format!(": {}: {}", verdict.summary(), verdict.causes.first()?.reason);
        Some(Warning::new(Alarm::Availability, &verdict.project, detail).in_project(&verdict.project))
    };
    let mut warnings: Vec<Warning> =
        judge(view.cluster, &layout, &losses).into_iter().filter_map(warning).collect();
    warnings.extend(zones::warnings(view, &layout, |project| {
        losses.iter().all(|it| it.workload.project != *project)
    }));
    warnings
}

fn present_layout<'a>(view: &'a View<'_>) -> Layout<'a> {
    let silent = view.cluster.nodes.values().filter(|node| view.silent_runtimes.contains(&node.facts.name));
    Layout::new(view.cluster, &view.down).without_runtime(silent.map(|node| node.facts.id).collect())
}

/// A deploy passes through states with too few replicas or too little room. Its end brings no mirror or quorum back.
fn may_end_with_deploy(cluster: &Cluster, workload: &Workload, obstacle: &Obstacle) -> bool {
    cluster.active_deploy(&workload.project).is_some()
        && !matches!(
            obstacle,
            Obstacle::NoZones
                | Obstacle::Mirror(_)
                | Obstacle::NoDrbd
                | Obstacle::SectorSize
                | Obstacle::NoQuorum
        )
}

fn judge(cluster: &Cluster, layout: &Layout<'_>, losses: &[Loss]) -> Vec<Verdict> {
    let mut verdicts: BTreeMap<&ProjectName, Verdict> = BTreeMap::new();
    for (project, spec) in layout.services() {
        let verdict = verdicts.entry(project).or_insert_with(|| Verdict {
            project: project.clone(),
            required: false,
            outcome: FailureOutcome::Survives,
            causes: vec![],
            unknown: vec![],
            zones: None,
        });
        verdict.required |= spec.requires_high_availability();
        for unknown in unknowns(cluster, spec) {
            if !verdict.unknown.contains(&unknown) {
                verdict.unknown.push(unknown);
            }
        }
    }
    for loss in losses {
        let Some(verdict) = verdicts.get_mut(&loss.workload.project) else { continue };
        add_cause(verdict, describe(cluster, loss));
    }
    verdicts.into_values().collect()
}

/// Judges the services and the ways to them. Only the former can refuse a deploy: a domain may be added after it.
fn judge_for_clients(view: &View<'_>, layout: &Layout<'_>, down: &DownNodes) -> Vec<Verdict> {
    let mut verdicts = judge(view.cluster, layout, &layout.losses(&view.voters));
    for (project, spec) in layout.services() {
        if let Some(verdict) = verdicts.iter_mut().find(|verdict| verdict.project == *project) {
            client_paths::causes(view.cluster, down, spec).into_iter().for_each(|it| add_cause(verdict, it));
        }
    }
    zones::judge(view, layout, down, &mut verdicts);
    verdicts
}

fn add_cause(verdict: &mut Verdict, new: FailureCause) {
    verdict.outcome = verdict.outcome.max(new.outcome);
    match verdict.causes.iter_mut().find(|known| known.reason == new.reason) {
        Some(known) if new.nodes.iter().all(|node| known.nodes.contains(node)) => {}
        Some(known) => known.nodes.extend(new.nodes),
        None => {
            let at = verdict.causes.partition_point(|known| known.outcome >= new.outcome);
            verdict.causes.insert(at, new);
        }
    }
}

/// Returns the end of a remedy. It is empty unless a name suggests a cache, because `disposable` would lose a database.
fn offer_disposable(names: &[&str], path: &str) -> String {
    if !names.iter().chain([&path]).any(|name| name.contains("cache")) {
        return String::new();
    }
    format!("; if it may be lost, set `disposable: {path}` in the `x-mill` of each service that mounts it")
}

fn describe(cluster: &Cluster, Loss { workload, node, obstacle }: &Loss) -> FailureCause {
    let (reason, remedy) = explain(cluster, workload, obstacle, "on that node");
    let nodes = node.iter().map(|node| node_name(cluster, *node)).collect();
    FailureCause { nodes, outcome: outcome(obstacle), reason, remedy }
}

const fn outcome(obstacle: &Obstacle) -> FailureOutcome {
    if obstacle.needs_command() { FailureOutcome::NeedsCommand } else { FailureOutcome::Stops }
}

/// Returns the reason and the remedy. `there` names the place that fails.
fn explain(cluster: &Cluster, workload: &Workload, obstacle: &Obstacle, there: &str) -> (String, String) {
    let (project, service) = (&workload.project, &workload.name);
    match obstacle {
        Obstacle::NotRunning => {
            (format!("no node runs {service}"), format!("`mill why {workload}` says why, and what to do"))
        }
        Obstacle::Standby(name) => describe_standby(cluster, &VolumeId::new(project, name)),
        Obstacle::Volume { name, path } => (
            format!("{service} needs the volume {name}, which is only {there}"),
            format!("`availability: high` mirrors it on a second node{}", offer_disposable(&[service.as_str(), name.as_str()], path)),
        ),
        Obstacle::Mirror(name) => (
            format!("the mirror that has the volume {name} isn't in sync"),
            "`mill volume list` shows its progress, and `mill status` any problem".to_owned(),
        ),
        Obstacle::NoDrbd => (
            format!("the data of {service} needs a mirror, but that node or all others lack DRBD or device-mapper"),
            format!("{INSTALL_DRBD}. Without a mirror, see `standby` for a copy that fails over by command"),
        ),
        Obstacle::SectorSize => (
            format!("the data of {service} needs a mirror, but no other node's disk has the same sector size"),
            "place the service or move its volumes to another node, or add one whose `lsblk --topology` shows the same LOG-SEC"
                .to_owned(),
        ),
        Obstacle::AnonymousVolume(path) => (
            format!("{service} has an anonymous volume at {path}, which its image may declare with VOLUME"),
            format!("`availability: high` mirrors it if the service has one replica{}", offer_disposable(&[service.as_str()], path)),
        ),
        Obstacle::Directory(path) => (
            format!("the directory {path} is only {there}"),
            "mount a named volume in its place, and copy the files with `mill up --move-data`".to_owned(),
        ),
        Obstacle::SetUp { task, volume } => (
            format!("the volume {volume} would start empty, and {task} writes to it only in a deploy"),
            format!("remove `disposable`, so that `availability: high` mirrors it, or don't let {task} write to it"),
        ),
        Obstacle::KeptNeighbour(name) => (
            format!("the disposable volume of {service} is used together with {name}, which is only {there}"),
            "remove `disposable`, so that `availability: high` mirrors both".to_owned(),
        ),
        Obstacle::RunsOnce => (
            format!(
                "{service} is stop-first, so it isn't replaced until `mill remove` confirms that the node is off"
            ),
            "with `availability: high` and `replicas: 1` in its file, it holds a lease: it is then replaced, and never runs twice"
                .to_owned(),
        ),
        Obstacle::NoQuorum => (
            "the other nodes have no quorum without it, until `mill recover` is run".to_owned(),
            "the cluster needs three nodes that are up: `mill node add`".to_owned(),
        ),
        Obstacle::NoNode(unplaceable) => describe_no_node(workload, unplaceable),
        Obstacle::Image(image) => (
            format!("no other node has the image {}", image.repository),
            "the nodes copy it automatically; `mill image list` shows its nodes".to_owned(),
        ),
        Obstacle::MirrorInZone => (
            format!("both copies of the data of {service} are {there}"),
            "`availability: multi-zone` moves the mirror to another zone, if a node there has DRBD and room".to_owned(),
        ),
        Obstacle::CloudVolume(name) => (
            format!("the cloud volume {name} is only {there}"),
            "use a volume on the node's own disk, which `availability: multi-zone` mirrors".to_owned(),
        ),
        Obstacle::Companion { name, .. } => (format!("{service} runs beside {name}"), format!("it follows once {name} runs again")),
        Obstacle::NoZones => ("the nodes aren't in different zones".to_owned(), zones::LABEL_NODES.to_owned()),
    }
}

fn describe_no_node(workload: &Workload, unplaceable: &Unplaceable) -> (String, String) {
    let reasons = NodeRefusal::in_short(&crate::node_refusals(unplaceable));
    (
        format!("no other node can run {}: {reasons}", workload.name),
        "add a node, reserve less, or loosen its placement; a mounted path of a node also keeps it there"
            .to_owned(),
    )
}

fn describe_standby(cluster: &Cluster, id: &VolumeId) -> (String, String) {
    let VolumeId { project, name } = id;
    let lost = cluster.standby(id).map_or_else(
        || "the writes since its last sync".to_owned(),
        |it| format!("about {} of writes", humantime::format_duration(it.every)),
    );
    (
        format!(
            "the volume {name} has a standby copy: `mill volume failover --all -p {project}` starts it, and loses {lost}"
        ),
        "replace `standby` by `availability: high`: a mirror fails over automatically, and loses nothing"
            .to_owned(),
    )
}

fn unknowns(cluster: &Cluster, spec: &ServiceSpec) -> Vec<String> {
    let mut unknown = client_paths::unknowns(cluster, spec);
    unknown
        .extend(spec.container.exports().map(|export| format!("the file server of {export} may fail too")));
    if pinned_node(&spec.place).is_none() {
        let paths = spec.container.writable_mounts().map(|mount| &mount.source);
        unknown
            .extend(paths.map(|path| format!("{} finds other files at {path} on another node", spec.name)));
    }
    unknown
}
