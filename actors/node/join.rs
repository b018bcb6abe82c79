//! Implements `mill join`: a node becomes a member of an existing cluster.
//!
//! The node creates its mesh key, is admitted by any node of the cluster, and writes its identity to disk. The
//! cluster then connects to it and sends the state. If the node is killed before its identity is on disk, it has
//! none, and another `join` gets the same number. If it is killed after that, its next daemon continues by itself.

use std::error::Error as _;
use std::sync::Arc;

use mill_actors::keys::RenewalError;
use mill_actors::kit::{ActorContext, Crash, Reply, TaskHandle, TaskPanicked, TimerHandle};
use mill_api::client::Address;
use mill_api::join::{Admitted, JoinCluster, JoinRequest, JoinedCluster};
use mill_api::token::TokenKind;
use mill_api::trust::{SERVER_NAME, Trust};
use mill_api::{Api, ApiError, ClientError, Code};
use mill_drivers_pki::certificates::{ClusterKeys, Subject, TlsPublicKey};
use mill_drivers_pki::identity::Identity;
use mill_drivers_pki::seal::ClusterKey;
use mill_fsm::level::LEVEL;
use mill_model::SecretBox;
use tracing::info;

use super::init::on_its_way;
use super::{Msg, Node, networks};

/// A `join` that is under way.
pub(super) struct PendingJoin {
    reply: Reply<Result<JoinedCluster, ApiError>>,
    /// Until it is taken in; then until it has the state.
    waits: Waits,
}

#[expect(dead_code, reason = "they are held: dropped, they don't arrive")]
enum Waits {
    ToBeTakenIn(TaskHandle),
    ForTheState(TimerHandle),
}

/// Answer of the cluster to a join request.
pub(super) type JoinResult = Result<(Box<Admitted>, AdvertisedAddress), ApiError>;

/// Address at which other nodes reach a machine that joins.
#[derive(Debug, Clone, Copy)]
pub struct AdvertisedAddress {
    pub(super) address: std::net::IpAddr,
    pub(super) instead_of: Option<std::net::IpAddr>,
}

impl Node {
    pub(super) async fn join(
        &mut self,
        ctx: &ActorContext<Self>,
        request: JoinCluster,
        reply: Reply<Result<JoinedCluster, ApiError>>,
    ) {
        self.overtake();
        if self.waiting.is_some() {
            return reply.send(Err(on_its_way()));
        }
        if self.is_member {
            return reply.send(Err(self.is_member_already()));
        }
        if self.member.is_some() {
            // An earlier one got so far.
            return self.await_state(ctx, reply);
        }
        let asked = async { Ok((self.api_of(&request)?, self.introduction(&request).await?)) };
        let (api, introduction) = match asked.await {
            Ok(asked) => asked,
            Err(refused) => return reply.send(Err(refused)),
        };
        let instead_of = request.advertise.map(|_| self.args.settings.advertise);
        let advertised = AdvertisedAddress { address: introduction.advertise, instead_of };
        let ask = async move {
            let admitted = api.join(&introduction).await.map_err(|error| not_taken_in(&request.at, error))?;
            Ok((Box::new(admitted), advertised))
        };
        self.joining = Some(PendingJoin {
            reply,
            waits: Waits::ToBeTakenIn(ctx.spawn_task("join", ask, Msg::Admitted)),
        });
    }

    /// Ends a `join` that is under way. A new request means that the client has abandoned the old one. The new one
    /// continues from the same point.
    pub(super) fn overtake(&mut self) {
        if let Some(PendingJoin { reply, .. }) = self.joining.take() {
            reply
                .send(Err(ApiError::new(Code::Conflict, "superseded by another `mill join` or `mill init`")));
        }
    }

    fn api_of(&self, request: &JoinCluster) -> Result<Api, ApiError> {
        let refused = |why: String| ApiError::new(Code::BadRequest, "can't join the cluster").because(why);
        if request.token.kind != TokenKind::Join {
            return Err(refused("this is an API token, not a join token".to_owned())
                .hint("run `mill token create --join` on a node of the cluster"));
        }
        let at: Address = request.at.parse().map_err(|error| {
            refused(format!("{error}")).hint("use a node's address, such as 10.0.0.1:4400")
        })?;
        let trust = Trust::Pinned(request.token.ca);
        if at.ssh.is_some() {
            return Err(refused("nodes reach each other directly, not over SSH".to_owned()));
        }
        Api::remote(at, request.token.clone(), &trust).map_err(|error| refused(error.to_string()))
    }

    /// Builds the join request that describes this machine.
    async fn introduction(&self, request: &JoinCluster) -> Result<JoinRequest, ApiError> {
        let settings = &self.args.settings;
        let mesh_key = self.find_mesh_key().map_err(|error| keyless(&error))?;
        let tls_key = self.args.home.node_key().map_err(RenewalError::from);
        let tls_key = tls_key.and_then(|key| Ok(TlsPublicKey::of(&key)?)).map_err(|error| keyless(&error))?;
        let mesh = &*self.args.outside.mesh;
        let used = mesh.networks().await.map_err(|error| networks::unseen(&error))?;
        let advertise = request.advertise.unwrap_or(settings.advertise);
        if !mill_model::networks::is_reachable(&advertise) {
            return Err(ApiError::new(Code::BadRequest, format!("no other machine can reach {advertise}"))
                .hint("set an address that other nodes can reach with `--advertise`"));
        }
        Ok(JoinRequest {
            name: request.name.clone().unwrap_or_else(|| settings.name.clone()),
            advertise,
            capacity: settings.capacity,
            version: settings.version.clone(),
            level: LEVEL,
            roles: request.roles,
            labels: request.labels.clone(),
            mesh_key,
            tls_key: Some(tls_key.to_string()),
            clock: self.args.outside.drivers.clock.now(),
            networks: used,
            no_mesh: networks::problem(mesh).await,
        })
    }

    pub(super) fn admitted(
        &mut self,
        ctx: &ActorContext<Self>,
        answer: Result<JoinResult, TaskPanicked>,
    ) -> Result<(), Crash> {
        let Some(PendingJoin { reply, .. }) = self.joining.take() else { return Ok(()) };
        let (admitted, advertised) = match answer? {
            Ok(answer) => answer,
            Err(refused) => {
                reply.send(Err(refused));
                return Ok(());
            }
        };
        let identity = self.settle(*admitted, advertised)?;
        info!(node = %identity.node, cluster = identity.cluster, "admitted to the cluster");
        self.start_member(ctx, identity)?;
        self.await_state(ctx, reply);
        Ok(())
    }

    /// Makes keys and an identity of the cluster's answer, and puts them on disk.
    pub(super) fn settle(&self, admitted: Admitted, at: AdvertisedAddress) -> Result<Identity, Crash> {
        let AdvertisedAddress { address: advertise, instead_of } = at;
        let Admitted { node, name, cluster, mesh, peers, .. } = admitted;
        let mesh = mesh.map(|mesh| mesh.parse()).transpose()?;
        let text = |value: &mill_api::secrets::Value| {
            SecretBox::new(String::from_utf8_lossy(value.bytes().expose()).into_owned())
        };
        let shared = ClusterKeys {
            ca_certificate: admitted.ca_certificate,
            ca_key: admitted.ca_key.as_ref().map(text),
            cluster: ClusterKey::of_text(text(&admitted.cluster_key)),
        };
        let identity = Identity { node, name, cluster, advertise, instead_of, mesh, peers };
        let now = self.args.outside.drivers.clock.now();
        let addresses = [advertise, identity.address()];
        let subject = Subject { node, name: SERVER_NAME, addresses: &addresses };
        let key = self.args.home.node_key()?;
        let certificate = match admitted.certificate {
            Some(certificate) => certificate,
            None => shared.sign(&TlsPublicKey::of(&key)?, &subject, now, self.timings.certificate_life)?,
        };
        self.args.home.save_identity(&identity, &shared.with(key, certificate))?;
        Ok(identity)
    }

    /// Answers when this node has the state and is a member by that, or when that takes too long.
    fn await_state(&mut self, ctx: &ActorContext<Self>, reply: Reply<Result<JoinedCluster, ApiError>>) {
        let patience = ctx.send_after(ctx.timings().write_deadline * 2, Msg::NotFound);
        self.joining = Some(PendingJoin { reply, waits: Waits::ForTheState(patience) });
        self.tell_if_joined();
    }

    /// Notifies the waiting client if the node is a member.
    pub(super) fn tell_if_joined(&mut self) {
        let cluster = Arc::clone(&self.args.published.cluster.borrow());
        let Some(identity) = self.member.as_ref().map(|member| &member.node.identity) else { return };
        let is_member = cluster.nodes.get(&identity.node).is_some_and(|node| node.is_member);
        let waits = |joining: &mut PendingJoin| matches!(joining.waits, Waits::ForTheState(_));
        let Some(PendingJoin { reply, .. }) = self.joining.take_if(|joining| is_member && waits(joining))
        else {
            return;
        };
        let address = std::net::SocketAddr::new(identity.advertise, self.args.settings.listen.port());
        reply.send(Ok(JoinedCluster {
            node: identity.name.clone(),
            id: identity.node,
            url: format!("https://{address}"),
            nodes: u32::try_from(cluster.nodes.len()).unwrap_or(u32::MAX),
        }));
    }

    /// The cluster hasn't found this node in time.
    pub(super) fn not_found(&mut self) {
        let Some(PendingJoin { reply, .. }) = self.joining.take() else { return };
        let at = self.identity().map(Identity::address);
        let at = at.map_or_else(String::new, |at| format!(" at {at}"));
        reply.send(Err(ApiError::new(Code::Deadline, "the node was admitted, but has no cluster state yet")
            .because(format!("the other nodes haven't reached it{at}, port {}", mill_actors::rpc::PORT))
            .hint(
                "with a mesh, allow UDP port 51820 between nodes, and all incoming traffic on mill0 (`mill \
                 doctor` on each node checks the firewall); without one, open TCP port 4401 and UDP ports \
                 4401–4402. The join continues automatically; run `mill join` again to wait for it",
            )));
    }
}

fn keyless(error: &dyn std::error::Error) -> ApiError {
    let why = error.source().map_or_else(|| error.to_string(), ToString::to_string);
    ApiError::new(Code::Unavailable, "this machine can't make a key").because(why)
}

fn not_taken_in(at: &str, error: ClientError) -> ApiError {
    match error {
        ClientError::Refused(refused) => *refused,
        ClientError::Untrusted { .. } => {
            ApiError::new(Code::Forbidden, format!("{at} belongs to another cluster than the token"))
                .because("the server's CA doesn't match the fingerprint in the token")
                .hint("check the address; `mill token create --join` on the cluster prints the full command")
        }
        other => {
            let why = other.source().map_or_else(|| other.to_string(), ToString::to_string);
            let error = ApiError::new(Code::Unavailable, format!("{at} can't be reached")).because(why);
            error.hint("is that a node of the cluster, and its port 4400 open to this machine?")
        }
    }
}
