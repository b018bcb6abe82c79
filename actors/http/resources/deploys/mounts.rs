//! Chooses the node of a workload that mounts paths of a node.
//!
//! # Why
//! The node becomes part of the spec, like an image's digest. So the workload stays with its data when all its allocs are forgotten,
//! and it never starts on another node's directory of the same name.

use mill_api::plan::{Warning, WarningCode};
use mill_api::{ApiError, Code};
use mill_config::ValidConfig;
use mill_fsm::level::APPLICATIONS;
use mill_fsm::{Cluster, Node, Outcome};
use mill_model::spec::Place;
use mill_model::{ContainerSpec, NodeName, ProjectSpec, Workload};
use mill_views::plan::Notes;

use super::privileges::may_run;

/// Adds `place node` to each workload with a `mount` and without that. `here` is the node that was asked.
pub(super) fn choose_nodes(
    cluster: &Cluster,
    here: &NodeName,
    config: &mut ValidConfig,
    notes: &mut Notes,
) -> Result<(), ApiError> {
    let project = &mut config.spec;
    let services = project
        .services
        .iter_mut()
        .filter(|spec| !spec.per_node)
        .map(|spec| (&spec.name, &spec.container, &mut spec.place));
    let tasks = project.tasks.iter_mut().map(|spec| (&spec.name, &spec.container, &mut spec.place));
    for (name, container, place) in services.chain(tasks) {
        // Below that level nodes don't say what they allow, and the deploy is refused for its level.
        if container.options.mounts.is_empty() || node_in(place).is_some() || cluster.level < APPLICATIONS {
            continue;
        }
        let workload = Workload { project: project.name.clone(), name: name.clone() };
        if let Some(name) = earlier_node(cluster, &workload, container) {
            place.push(Place::Node { name });
            continue;
        }
        let allows = |node: &&Node| {
            container.options.mounts.iter().all(|mount| mount.is_within(&node.facts.offer.mounts))
        };
        let nodes: Vec<&Node> =
            cluster.nodes.values().filter(|node| may_run(node, place)).filter(allows).collect();
        let Some(chosen) = nodes.iter().min_by_key(|node| node.facts.name != *here) else {
            let error = match cluster.nodes.values().any(|node| may_run(node, place)) {
                true => not_allowed(&workload, container),
                false => ApiError::new(Code::Unplaceable, format!("no node may run {workload}"))
                    .because("none has the labels that it asks for")
                    .hint("`mill node label NODE NAME=VALUE` gives one to the node that has its files"),
            };
            let complaints = config.mounts_without_node(&workload.name, error.hint.as_deref());
            return Err(error.complaints(complaints));
        };
        if nodes.len() > 1 {
            notes.entry(name.clone()).or_default().push(Warning {
                code: WarningCode::PinnedToNode,
                diagnostic: None,
                message: format!("it mounts paths of {}, and stays there", chosen.facts.name),
                hint: Some("`place node=\"NAME\"` chooses another node".to_owned()),
            });
        }
        place.push(Place::Node { name: chosen.facts.name.clone() });
    }
    Ok(())
}

fn node_in(place: &[Place]) -> Option<&NodeName> {
    place.iter().find_map(|place| match place {
        Place::Node { name } => Some(name),
        Place::Label { .. } | Place::Spread { .. } => None,
    })
}

/// The node that has its volumes, or on which it mounted paths last.
fn earlier_node(cluster: &Cluster, workload: &Workload, container: &ContainerSpec) -> Option<NodeName> {
    let volume = cluster.volumes_of(&workload.project, container).map(|(_, volume)| volume).next();
    let mounted = |spec: &ProjectSpec| {
        let services = spec.services.iter().map(|spec| (&spec.name, &spec.container, &spec.place));
        let mut all =
            services.chain(spec.tasks.iter().map(|spec| (&spec.name, &spec.container, &spec.place)));
        let (_, container, place) = all.find(|(name, ..)| **name == workload.name)?;
        node_in(place).filter(|_| !container.options.mounts.is_empty()).cloned()
    };
    volume.map(|volume| volume.node_name.clone()).or_else(|| {
        let project = cluster.projects.get(&workload.project)?;
        let running = cluster.active_deploy(&workload.project).and_then(|deploy| mounted(&deploy.target));
        let mut past = project.history.iter().rev().filter(|past| past.outcome == Outcome::Succeeded);
        running.or_else(|| mounted(&project.spec())).or_else(|| past.find_map(|past| mounted(&past.target)))
    })
}

fn not_allowed(workload: &Workload, container: &ContainerSpec) -> ApiError {
    let paths: Vec<&str> = container.options.mounts.iter().map(|mount| mount.source.as_str()).collect();
    ApiError::new(Code::BadConfig, format!("no node lets {workload} mount {}", paths.join(", ")))
        .because("a node's files are closed to containers unless its settings say otherwise")
        .hint(format!(
            "write `allow-mounts \"{}\"` into /etc/mill/node.kdl of its node, and restart the daemon there",
            paths.join(",")
        ))
}
