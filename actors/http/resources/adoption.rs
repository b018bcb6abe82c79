//! Finds the Compose projects of the nodes' Docker Engines, and prepares and records their adoption.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use mill_api::adoption::{self, DockerProject, PrefetchRequest, PrefetchResult, RecordRequest};
use mill_api::endpoint::EmptyAnswer;
use mill_api::names::in_mill;
use mill_api::{ApiError, Code};
use mill_drivers_system::error_chain;
use mill_fsm::{Cluster, Command, DataCommand};
use mill_local::docker::networks::Networks;
use mill_local::docker::{self, DockerError};
use mill_model::adoption::{ADOPTIONS_BYTES_MAX, AdoptionStage};
use mill_model::limits::PATH_BYTES_MAX;
use mill_model::node::NodeFacts;
use mill_model::ports::Protocol;
use mill_model::volume::ReplicaPath;
use mill_model::{ProjectName, VolumeId};
use tokio::time::timeout;

use crate::router::{Answer, Call, Router};
use crate::server::Server;

/// An engine with hundreds of containers answers within a second. One that hangs must not block a first deploy.
const DOCKER_TIMEOUT: Duration = Duration::from_secs(5);

/// A request returns after this time, well before its client gives up. The pull continues.
const PREFETCH_WAIT: Duration = Duration::from_secs(20);

pub(crate) fn serve(router: &mut Router) {
    router.serve(adoption::FIND, find).serve(adoption::RECORD, record);
    router.serve(adoption::PREFETCH, prefetch).serve(adoption::ASSIGN, assign);
}

/// Refuses to start the containers of an adopted project while Docker has it, or has its newest data.
pub(crate) async fn check_owner(server: &Server, project: &ProjectName) -> Result<(), ApiError> {
    let cluster = server.cluster();
    let Some(adoption) = cluster.adoptions.get(project) else { return Ok(()) };
    let node = &adoption.node;
    let group = adoption.group(project);
    let refused = |message: String| ApiError::new(Code::Conflict, message);
    match adoption.stage {
        AdoptionStage::Copying | AdoptionStage::Switching => {
            Err(refused(format!("the adoption of {project} from Docker isn't finished"))
                .because("Mill's copy of the data may be incomplete or outdated")
                .hint(format!("run `mill adopt {group}`; to abandon the adoption, run `mill adopt --forget {group}`")))
        }
        AdoptionStage::Returning => Err(refused(format!("{project} is being returned to Docker"))
            .hint(format!("to finish that, run `{}`", adoption.undo_command(project)))),
        AdoptionStage::Returned => Err(refused(format!("{project} was returned to Docker on {node}"))
            .because("Docker has its newest data")
            .hint(format!("run `mill adopt {group}` to take it over again, or `mill adopt --forget {group}` to deploy Mill's older data"))),
        AdoptionStage::Publishing | AdoptionStage::Adopted if cluster.runs(project) => Ok(()),
        AdoptionStage::Publishing | AdoptionStage::Adopted => {
            let found = search(server, project, |other| other.name == *node).await;
            if found.iter().all(|it| it.running == 0) {
                return Ok(());
            }
            Err(refused(format!("Docker runs {project} on {node} again"))
                .because("a second copy would start beside it, with the data that Mill had last")
                .hint(format!("stop Docker's containers, or run `mill adopt {group}` to take over their data")))
        }
    }
}

async fn record(Call { server, caller, .. }: Call, request: RecordRequest) -> Answer<EmptyAnswer> {
    if serde_json::to_vec(&request).is_ok_and(|json| json.len() > ADOPTIONS_BYTES_MAX) {
        return Err(ApiError::new(Code::BadRequest, "the records are too large")
            .because(format!("those of one switch have at most {} KiB", ADOPTIONS_BYTES_MAX >> 10))
            .hint("remove Docker's unused containers, or adopt fewer projects at once"));
    }
    let changes = request.adoptions;
    let is_written = |cluster: &Cluster, _: &_| {
        changes.iter().all(|(project, it)| cluster.adoptions.get(project) == it.as_ref())
    };
    server
        .write(&caller.answering(&EmptyAnswer {}), Command::SetAdoptions(changes.clone()), is_written)
        .await?;
    Ok(EmptyAnswer {})
}

async fn find(Call { server, caller, .. }: Call, project: ProjectName) -> Answer<Vec<DockerProject>> {
    let here = server.node_name();
    let mut found = search(&server, &project, |node| !caller.is_passed_on || node.name == here).await;

    // The engine's node may not have applied the last deploy yet.
    let cluster = server.cluster();
    if let Some(adoption) = cluster.adoptions.get(&project) {
        let blocked = cluster.blocked_networks(&adoption.node);
        for own in found.iter_mut().filter(|it| it.node == adoption.node) {
            own.networks_to_block =
                adoption.networks.iter().filter(|name| blocked.contains_key(*name)).cloned().collect();
        }
    }
    Ok(found)
}

/// Asks the engines of some nodes. One that doesn't answer is left out.
async fn search(
    server: &Server,
    project: &ProjectName,
    is_asked: impl Fn(&NodeFacts) -> bool,
) -> Vec<DockerProject> {
    let cluster = server.cluster();
    let down = server.down();
    let here = server.node_name();
    let mut searches = vec![];
    for node in cluster.nodes.values().map(|node| &node.facts) {
        let is_here = node.name == here;
        if !is_asked(node) || !is_here && down.contains(&node.id) {
            continue;
        }
        searches.push(timeout(DOCKER_TIMEOUT, async move {
            if !is_here {
                return server.api_of(node.id).ok()?.call(adoption::FIND, project, &()).await.ok();
            }
            local(server, project)
                .await
                .inspect_err(|error| tracing::warn!(%error, "failed to list Docker's projects"))
                .ok()
        }));
    }
    join_all(searches).await.into_iter().filter_map(|found| found.ok()?).flatten().collect()
}

async fn local(server: &Server, project: &ProjectName) -> Result<Vec<DockerProject>, DockerError> {
    if !docker::is_running() {
        return Ok(vec![]);
    }
    let cluster = server.cluster();
    let adoption = cluster.adoptions.get(project).filter(|it| it.node == server.node_name());
    let (containers, volumes) = tokio::try_join!(docker::containers(), docker::volumes())?;
    let labels = containers.iter().map(|it| &it.config.labels).chain(volumes.iter().map(|it| &it.labels));
    let names: BTreeSet<&str> = labels
        .filter_map(|labels| labels.compose("project"))
        .filter(|name| in_mill(name) == project.as_str())
        .chain(adoption.map(|it| it.source.name.as_str()))
        .collect();

    let mut blocked_networks = BTreeSet::new();
    if let Some(adoption) = adoption {
        // A network is usable again only when its backup is gone, and blocked only when it is replaced.
        let networks = Networks::list(&cluster.id).await?;
        let wanted = cluster.blocked_networks(&adoption.node);
        blocked_networks = &networks.touched() & &adoption.networks;
        blocked_networks.retain(|name| !wanted.contains_key(name) || networks.is_blocked(name));
    }

    let rules = server.backend.input_rules().await;
    let missing_rule = |(port, binding): (&str, &docker::PortBinding)| {
        let protocol = if port.ends_with("/udp") { Protocol::Udp } else { Protocol::Tcp };
        let number = binding.host_port.parse().ok()?;
        let rules = rules.as_ref()?;
        (!binding.is_loopback() && !rules.names_port(protocol, number))
            .then(|| rules.command_to_open(protocol, number))
    };
    let describe = |name: &str| {
        let own = || containers.iter().filter(|it| it.project() == Some(name));
        let running = || own().filter(|it| it.state.running);
        DockerProject {
            node: server.node_name(),
            name: name.to_owned(),
            running: running().count(),
            written_paths: running().flat_map(docker::Container::written_paths).cloned().collect(),
            missing_rules: running().flat_map(docker::Container::bindings).filter_map(missing_rule).collect(),
            has_run_since_adoption: adoption.is_some_and(|adoption| {
                own().any(|it| !it.is_one_off() && adoption.has_run_since(&it.id, &it.state.started_at))
            }),
            blocked_networks: blocked_networks.clone(),
            networks_to_block: BTreeSet::new(),
        }
    };
    Ok(names.into_iter().map(describe).collect())
}

async fn prefetch(Call { server, .. }: Call, request: PrefetchRequest) -> Answer<PrefetchResult> {
    let failed = |error: &dyn std::error::Error| {
        ApiError::new(Code::NoImage, format!("{} can't pull {}", server.node_name(), request.image))
            .because(error_chain(error))
            .hint("fix the cause, and try again")
    };
    let image = request.image.clone();
    // Another node may have received it a moment ago.
    server.reaches(|cluster| image.pushed_id().is_none() || cluster.pushed_image(&image).is_some()).await;

    let images = server.backend.drivers().images.clone();
    let pull = timeout(server.timings.pull_deadline, async move { images.pull(&image, &drop).await });
    let Ok(ended) = timeout(PREFETCH_WAIT, tokio::spawn(pull)).await else {
        return Ok(PrefetchResult { ready: false });
    };
    let in_time = ended.map_err(|panic| failed(&panic))?;
    in_time.map_err(|late| failed(&late))?.map_err(|error| failed(&error))?;
    Ok(PrefetchResult { ready: true })
}

async fn assign(Call { server, caller, .. }: Call, id: VolumeId, place: ReplicaPath) -> Answer<EmptyAnswer> {
    if !place.path.starts_with('/') || place.path.len() > PATH_BYTES_MAX {
        return Err(ApiError::new(Code::BadRequest, "the path can't be used")
            .hint(format!("name an absolute path of at most {PATH_BYTES_MAX} bytes")));
    }
    server.propose(&caller.answering(&EmptyAnswer {}), DataCommand::AssignVolume(id, place).into()).await?;
    Ok(EmptyAnswer {})
}
