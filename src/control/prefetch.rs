//! Images on their way to nodes before the allocs that need them.
//!
//! # How it goes
//! 1. From the deploys under way the leader knows which images their unfinished steps will start, and on which nodes.
//!    It tells each node its [`PrefetchPlan`]: always all of them, so that what isn't among them any more is let go.
//! 2. The node gets them all at once, tries again what fails, and keeps them from being collected. Whenever one's
//!    state changes it says how all of them are: [`PrefetchReport`].
//! 3. A stop-first step stops a replica only when the node that will run its successor has said that the image is
//!    there. It turns back, with nothing stopped, when the node fails to get it for good, or lacks the disk space for a start.
//!
//! # Why
//! Nothing of this is replicated. What is wanted follows from the deploys; what is there, each node says in its
//! session, and says again in the next one. A start-first step waits for no word: its alloc's own pull joins the one
//! under way.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mill_fsm::{Cluster, Node, StepReason};
use mill_model::{DeployId, Failure, ImageRef, NodeId, Phase, Timestamp, Workload};
use mill_scheduler::ReplicaFailure;
use serde::{Deserialize, Serialize};

/// Images that a node shall get before allocs need them, each with the latest deploy that wants it: for a new deploy
/// it is looked anew whether it is there, and failures are counted from the first.
pub type PrefetchPlan = BTreeMap<ImageRef, DeployId>;

/// Longest time for which copies of images wait for a failover. Most databases have started by then.
pub const REPAIRS_WAIT_MAX: Duration = Duration::from_secs(60);

/// Lists the images of the services that would fail over to a node, because it has a mirror or a standby copy of their volumes.
pub fn failover_images(cluster: &Cluster, node: NodeId) -> BTreeSet<ImageRef> {
    let mirrors = cluster.mirrors.values().filter(|mirror| mirror.pair.secondary == Some(node));
    let standbys =
        cluster.volumes.iter().filter(|(_, it)| it.standby.as_ref().is_some_and(|it| it.node == node));
    let mut images = BTreeSet::new();
    for id in mirrors.flat_map(|mirror| mirror.volume_ids()).chain(standbys.map(|(id, _)| id.clone())) {
        let Some(project) = cluster.projects.get(&id.project) else { continue };
        let specs = || project.services.values().map(|service| &service.spec);
        for user in specs().filter(|spec| spec.container.persistent_volumes().any(|it| it.name == id.name)) {
            let owner = user.container.network_owner().unwrap_or(&user.name);
            let beside = specs().filter(|spec| spec.container.network_owner().unwrap_or(&spec.name) == owner);
            images.extend(beside.flat_map(|spec| spec.container.images()).map(ImageRef::untagged));
        }
    }
    images
}

/// Returns true while a mirror takes over from a node that is down, until its services are healthy.
pub fn is_failing_over(cluster: &Cluster, down: &BTreeSet<NodeId>, now: Timestamp) -> bool {
    cluster.mirrors.values().any(|mirror| {
        let Some(secondary) = mirror.pair.secondary else { return false };
        let will_take_over = mirror.is_in_sync()
            && down.contains(&mirror.pair.primary)
            && !down.contains(&secondary)
            && cluster.unmirrored_neighbour(mirror).is_none();
        let has_taken_over =
            down.contains(&secondary) && now < mirror.unprotected_since.after(REPAIRS_WAIT_MAX);
        mirror.volume_ids().any(|id| {
            let mut phases = cluster.volume_users(&id).map(|(user, _)| user.status.phase).peekable();
            // The replacements are placed a moment after the takeover.
            will_take_over && phases.peek().is_some()
                || has_taken_over && phases.all(|phase| phase != Phase::Healthy)
        })
    })
}

/// Report of a node on all images that it was ordered to fetch.
pub type PrefetchReport = BTreeMap<ImageRef, PrefetchStatus>;

/// Progress of a node in fetching an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrefetchStatus {
    /// For which deploy.
    pub deploy: DeployId,
    pub state: PrefetchState,
    /// The services with this image whose next replicas couldn't start on the node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shortages: Vec<Shortage>,
}

/// A lack of disk space or inodes that a running replica survives, and its successor wouldn't.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortage {
    pub service: Workload,
    /// Names the resource and its place.
    pub resource: String,
}

/// Progress of a node in fetching an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PrefetchState {
    /// It is on its way.
    UnderWay,
    /// It is there, and stays as long as it is wanted.
    Here,
    /// It didn't come; it is tried again.
    Failing(ReplicaFailure),
}

/// Fetches that a leader ordered, and reports that it received, in its sessions. They are lost when its leadership
/// ends.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct PrefetchTracker {
    /// Fetches that the leader's last decision ordered.
    pub asked: BTreeMap<NodeId, PrefetchPlan>,
    /// Reports that each node has sent in the open session.
    pub said: BTreeMap<NodeId, PrefetchReport>,
}

impl PrefetchTracker {
    /// Returns the state that a node has reported for an image since `deploy` requested it.
    pub fn heard(&self, node: NodeId, image: &ImageRef, deploy: DeployId) -> Option<&PrefetchState> {
        let fetch = self.said.get(&node)?.get(image)?;
        (fetch.deploy >= deploy).then_some(&fetch.state)
    }

    /// Returns the reason why a deploy must not stop a service's replica on a node.
    pub fn shortage(
        &self,
        node: &Node,
        service: &Workload,
        image: &ImageRef,
        deploy: DeployId,
    ) -> Option<StepReason> {
        let fetch = self.said.get(&node.facts.id)?.get(image).filter(|fetch| fetch.deploy >= deploy)?;
        let Shortage { resource, .. } = fetch.shortages.iter().find(|it| it.service == *service)?;
        let detail = format!("too little is left of the {resource}");
        Some(StepReason::FetchFailed { node: node.facts.name.clone(), failure: Failure::Runtime { detail } })
    }

    /// The same for all images of a container: the state of the first one that isn't on the node.
    pub fn heard_of_all(
        &self,
        node: NodeId,
        container: &mill_model::ContainerSpec,
        deploy: DeployId,
    ) -> Option<&PrefetchState> {
        let mut states = container.images().map(|image| self.heard(node, image, deploy));
        states.find(|state| *state != Some(&PrefetchState::Here)).unwrap_or(Some(&PrefetchState::Here))
    }
}
