//! Implements `mill backup restore`: this machine becomes the only node of a cluster whose nodes are all lost.
//!
//! The log is written first and the identity last. Until then a marker says that the machine belongs to no cluster: a
//! daemon that was killed in between removes what there is of it.

use std::net::SocketAddr;

use mill_actors::kit::{ActorContext, Crash, Reply};
use mill_api::join::Admitted;
use mill_api::recovery::{Backup, Restoration, RestoreRequest};
use mill_api::{ApiError, Code};
use mill_control::backups::recovery;
use mill_control::replica::{Config, Replica};
use mill_control::restore::{MoveError, move_to, rehearse};
use mill_drivers_pki::identity::Identity;
use mill_drivers_pki::node_directory;
use mill_drivers_storage::disk::DiskError;
use mill_fsm::{Admission, Cluster};
use mill_model::node::NodeFacts;
use mill_model::{Labels, NodeId, Roles, Timestamp};
use tracing::info;

use super::init::{log_id, on_its_way};
use super::join::AdvertisedAddress;
use super::{Node, networks};

/// A backup's cluster with this machine as its only node.
struct MovedCluster {
    state: Cluster,
    node: mill_fsm::Node,
    answer: Restoration,
}

impl Node {
    pub(super) async fn restore(
        &mut self,
        ctx: &ActorContext<Self>,
        request: RestoreRequest,
        reply: Reply<Result<Restoration, ApiError>>,
    ) -> Result<(), Crash> {
        self.overtake();
        let moved = match (self.waiting.is_some(), self.is_member || self.member.is_some()) {
            (true, _) => Err(on_its_way()),
            (_, true) => Err(self.is_member_already()),
            _ => self.move_here(&request).await,
        };
        let MovedCluster { state, node, answer } = match moved {
            Ok(moved) => moved,
            Err(refused) => {
                reply.send(Err(refused));
                return Ok(());
            }
        };
        let instead_of = request.advertise.map(|_| self.args.settings.advertise);
        let at = AdvertisedAddress { address: node.facts.advertise, instead_of };
        let identity = match self.write_down(&state, admitted(&state, &node, request.backup), at).await {
            Ok(identity) => identity,
            Err(error) => {
                self.args.home.forget_cluster()?;
                let refused =
                    ApiError::new(Code::Unavailable, "the backup couldn't be written to this machine");
                reply.send(Err(refused
                    .because(error.to_string())
                    .hint("the partial restore was removed: try again")));
                return Ok(());
            }
        };
        self.is_member = true;
        info!(node = %identity.node, cluster = identity.cluster, "restored the cluster from a backup");
        self.start_member(ctx, identity)?;
        reply.send(Ok(answer));
        Ok(())
    }

    async fn write_down(
        &self,
        state: &Cluster,
        admitted: Admitted,
        at: AdvertisedAddress,
    ) -> Result<Identity, Crash> {
        self.args.home.begin_restore()?;
        self.write_first_log(state, admitted.node).await?;
        let identity = self.settle(admitted, at)?;
        self.args.home.note_member()?;
        self.args.home.end_restore()?;
        Ok(identity)
    }

    async fn move_here(&self, request: &RestoreRequest) -> Result<MovedCluster, ApiError> {
        let (backup, settings) = (&request.backup, &self.args.settings);
        let unusable = |why: String| {
            ApiError::new(Code::BadRequest, "the backup can't be restored")
                .because(why)
                .hint("install the version of mill that made it, or a later one")
        };
        if backup.version != Backup::VERSION {
            return Err(unusable(format!(
                "it has format {}, this version supports {}",
                backup.version,
                Backup::VERSION
            )));
        }
        let state = Cluster::from_snapshot(backup.state.bytes().expose());
        let state = state.map_err(|halt| unusable(halt.to_string()))?;
        self.fits(&state).await?;
        let removed = state.nodes.values().map(|node| node.facts.name.clone()).collect();
        let facts = NodeFacts {
            id: NodeId::default(),
            name: request.name.clone().unwrap_or_else(|| settings.name.clone()),
            advertise: request.advertise.unwrap_or(settings.advertise),
            capacity: settings.capacity,
            version: settings.version.clone(),
            roles: Roles::default(),
            mesh_keys: vec![],
            allowed: Default::default(),
            tls_key: None,
            offer: Default::default(),
        };
        let mut key = [0; 32];
        self.args.outside.random.fill(&mut key).map_err(|error| unusable(error.to_string()))?;
        let new = Admission { key, facts, labels: Labels::new(), replaces: None, token: None };
        let now = self.args.outside.drivers.clock.now();
        let (mut state, id) =
            moved_state(state, new, request, now).map_err(|error| unusable(error.to_string()))?;
        let node = state.nodes.get(&id).cloned().ok_or_else(|| unusable("it has no nodes".to_owned()))?;
        let repinned =
            if request.volumes.is_some() { state.take_over_pins(&node.facts.name) } else { vec![] };
        let due_tasks = recovery::reopen_tasks(&mut state);
        let address = SocketAddr::new(node.facts.advertise, settings.listen.port());
        let mut tokens: Vec<_> = state
            .tokens
            .values()
            .filter(|token| !token.is_expired(now))
            .map(|token| token.name.clone())
            .collect();
        tokens.sort();
        let answer = Restoration {
            node: node.facts.name.clone(),
            url: format!("https://{address}"),
            removed,
            tokens,
            repinned,
            due_tasks,
        };
        Ok(MovedCluster { state, node, answer })
    }

    /// Checks that this machine can take part in the cluster's networks.
    async fn fits(&self, cluster: &Cluster) -> Result<(), ApiError> {
        let mesh = &*self.args.outside.mesh;
        let refused = |why: String| {
            ApiError::new(Code::Conflict, "this machine can't use the cluster's networks").because(why)
        };
        if cluster.networks.mesh.is_some()
            && let Some(why) = networks::problem(mesh).await
        {
            return Err(refused(why).hint("`modprobe tun` may help"));
        }
        let used = mesh.networks().await.map_err(|error| networks::unseen(&error))?;
        match cluster.networks.clash(&used) {
            Some(clash) => Err(refused(clash.to_string()).hint("take the machine off that network")),
            None => Ok(()),
        }
    }

    /// Writes a log that begins with this state and has this node as its only voter.
    async fn write_first_log(&self, state: &Cluster, node: NodeId) -> Result<(), Crash> {
        let config = Config::new(node.0, self.args.outside.random.number()?);
        let mut first = Replica::bootstrap(&config, log_id(&state.id), state.to_snapshot())?;
        let ops = first.effects().write.map(|batch| batch.ops).unwrap_or_default();
        let (disk, path) = (self.args.outside.disk.clone(), self.args.home.path().join(node_directory::LOG));
        let write = move || -> Result<(), DiskError> {
            let mut directory = disk.open(&path)?;
            ops.iter().try_for_each(|op| directory.perform(op))
        };
        tokio::task::spawn_blocking(write).await?.map_err(Crash::external)
    }
}

fn moved_state(
    state: Cluster,
    new: Admission,
    request: &RestoreRequest,
    now: Timestamp,
) -> Result<(Cluster, NodeId), MoveError> {
    let (mut state, id) = move_to(state, new, now)?;
    if request.rehearse {
        rehearse(&mut state)?;
    }
    if let Some(volumes) = request.volumes {
        recovery::begin(&mut state, volumes.as_of);
    }
    Ok((state, id))
}

/// Returns the answer that this machine would have had to a join.
fn admitted(state: &Cluster, node: &mill_fsm::Node, backup: Backup) -> Admitted {
    let mesh = node.mesh.zip(state.networks.mesh);
    Admitted {
        node: node.facts.id,
        name: node.facts.name.clone(),
        cluster: state.id.clone(),
        mesh: mesh.map(|(own, mesh)| format!("{own}/{}", mesh.prefix_len())),
        peers: vec![],
        ca_certificate: backup.ca_certificate,
        ca_key: Some(backup.ca_key),
        certificate: None,
        cluster_key: backup.cluster_key,
    }
}
