//! Finds the Compose projects of the nodes' Docker Engines, and prepares images and volumes for their adoption.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use mill_api::adoption::{self, DockerProject, PrefetchRequest, PrefetchResult};
use mill_api::endpoint::EmptyAnswer;
use mill_api::names::in_mill;
use mill_api::{ApiError, Code};
use mill_drivers::docker::{self, DockerError};
use mill_drivers::error_chain;
use mill_fsm::DataCommand;
use mill_model::limits::PATH_BYTES_MAX;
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
    router.serve(adoption::FIND, find).serve(adoption::PREFETCH, prefetch).serve(adoption::ASSIGN, assign);
}

async fn find(
    Call { server, caller, cluster, .. }: Call,
    project: ProjectName,
) -> Answer<Vec<DockerProject>> {
    let down = server.down();
    let here = server.node_name();
    let nodes = cluster.nodes.values().map(|node| &node.facts);
    let nodes = nodes.filter(|node| node.name == here || !caller.is_passed_on && !down.contains(&node.id));
    let searches = nodes.map(|node| {
        timeout(DOCKER_TIMEOUT, async {
            if node.name != here {
                return server.api_of(node.id).ok()?.call(adoption::FIND, &project, &()).await.ok();
            }
            let found = local(&server, &project).await;
            found.inspect_err(|error| tracing::warn!(%error, "failed to list Docker's projects")).ok()
        })
    });
    Ok(join_all(searches).await.into_iter().filter_map(|found| found.ok()?).flatten().collect())
}

async fn local(server: &Server, project: &ProjectName) -> Result<Vec<DockerProject>, DockerError> {
    if !docker::is_running() {
        return Ok(vec![]);
    }
    let (containers, volumes) = tokio::try_join!(docker::containers(), docker::volumes())?;
    let labels = containers.iter().map(|it| &it.config.labels).chain(volumes.iter().map(|it| &it.labels));
    let names: BTreeSet<&str> = labels
        .filter_map(|labels| labels.compose("project"))
        .filter(|name| in_mill(name) == project.as_str())
        .collect();

    let rules = server.backend.input_rules().await;
    let missing_rule = |(port, binding): (&str, &docker::PortBinding)| {
        let protocol = if port.ends_with("/udp") { Protocol::Udp } else { Protocol::Tcp };
        let number = binding.host_port.parse().ok()?;
        let rules = rules.as_ref()?;
        (!binding.is_loopback() && !rules.names_port(protocol, number))
            .then(|| rules.command_to_open(protocol, number))
    };
    let describe = |name: &str| {
        let running = || containers.iter().filter(|it| it.state.running && it.label("project") == Some(name));
        let written =
            running().flat_map(|it| &it.mounts).filter(|mount| mount.kind == "bind" && mount.is_writable);
        DockerProject {
            node: server.node_name(),
            name: name.to_owned(),
            running: running().count(),
            written_paths: written.map(|mount| mount.source.clone()).collect(),
            missing_rules: running().flat_map(docker::Container::bindings).filter_map(missing_rule).collect(),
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
