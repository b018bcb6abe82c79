//! Finds the container that a user means by a name.

use std::sync::Arc;

use mill_api::names::{NameIndex, Target};
use mill_api::{ApiError, Code};
use mill_fsm::{Alloc, Cluster};
use mill_model::Phase;

use crate::server::Server;

/// Finds the running alloc for a name: an alloc, or the only replica that a service runs.
pub(super) fn only<'a>(
    server: &Server,
    cluster: &'a Cluster,
    name: &str,
) -> Result<&'a Arc<Alloc>, ApiError> {
    let (target, first, others) = running(server, cluster, name)?;
    if others.is_empty() {
        return Ok(first);
    }
    let names: Vec<&str> = [first].iter().chain(&others).map(|alloc| alloc.id.as_str()).collect();
    Err(ApiError::new(Code::Ambiguous, format!("{target} runs {} replicas", names.len()))
        .because(format!("they are {}", names.join(", ")))
        .hint("choose one of them: `mill exec ALLOC -- COMMAND`"))
}

/// Finds a running alloc for a name. Of several it takes a healthy one, and one of this node, so that the node to which a request is
/// passed on chooses its own.
pub(super) fn any<'a>(
    server: &Server,
    cluster: &'a Cluster,
    name: &str,
    is_passed_on: bool,
) -> Result<&'a Arc<Alloc>, ApiError> {
    let ((_, first, others), down) = (running(server, cluster, name)?, server.down());
    let rank = |alloc: &Alloc| {
        let is_elsewhere = server.is_elsewhere(cluster, alloc);
        let is_fit = alloc.is_wanted() && alloc.status.phase == Phase::Healthy;
        (is_passed_on && is_elsewhere, down.contains(&alloc.node), !is_fit, is_elsewhere)
    };
    Ok(others.into_iter().fold(first, |best, alloc| if rank(alloc) < rank(best) { alloc } else { best }))
}

/// Finds a replica for a name whose container has exited or was stopped, and whose node keeps its files.
pub(super) fn exited<'a>(server: &Server, cluster: &'a Cluster, name: &str) -> Option<&'a Arc<Alloc>> {
    let containers =
        NameIndex { projects: vec![], nodes: vec![], deploys: vec![], ..server.view(cluster).known() };
    let allocs: Vec<_> = match containers.resolve(name).ok()? {
        Target::Alloc(id) => cluster.allocs.get(&id).into_iter().collect(),
        Target::Workload(workload) => cluster.allocs_of(&workload).collect(),
        Target::Project(_) | Target::Node(_) | Target::Deploy(_) => vec![],
    };
    let has_files = |alloc: &&Arc<Alloc>| {
        let phase = alloc.status.phase;
        !alloc.is_task
            && (matches!(phase, Phase::Completed | Phase::Waiting)
                || phase.is_terminal() && alloc.is_layer_retained)
    };
    allocs.into_iter().filter(has_files).min_by_key(|alloc| alloc.index)
}

/// The meaning of a name, with the first of its allocs that run and all others.
type Running<'a> = (Target, &'a Arc<Alloc>, Vec<&'a Arc<Alloc>>);

fn running<'a>(server: &Server, cluster: &'a Cluster, name: &str) -> Result<Running<'a>, ApiError> {
    let view = server.view(cluster);
    // What can't run a program isn't meant, unless nothing else has the name.
    let containers = NameIndex { projects: vec![], nodes: vec![], deploys: vec![], ..view.known() };
    let target = containers.resolve(name).or_else(|_| view.known().resolve(name)).map_err(ApiError::from)?;
    let (allocs, hint): (Vec<_>, _) = match &target {
        Target::Alloc(id) => {
            (cluster.allocs.get(id).into_iter().collect(), format!("`mill inspect {name}` shows its state"))
        }
        Target::Workload(workload) => {
            (cluster.allocs_of(workload).collect(), format!("`mill why {workload}` says why"))
        }
        Target::Project(_) | Target::Node(_) | Target::Deploy(_) => {
            return Err(ApiError::new(Code::BadRequest, format!("{target} isn't a container"))
                .because("expected an alloc, or a service that runs one")
                .hint("`mill allocs` lists them"));
        }
    };
    let runs = |alloc: &&Arc<Alloc>| {
        matches!(alloc.status.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy)
    };
    let mut running = allocs.into_iter().filter(runs);
    let first = running.next().ok_or_else(|| {
        ApiError::new(Code::Conflict, format!("{target} doesn't run"))
            .because("only a container that runs can be reached")
            .hint(hint)
    })?;
    Ok((target, first, running.collect()))
}
