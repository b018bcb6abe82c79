//! Implements `mill init`: a node becomes the first of a cluster.
//!
//! Its keys and its identity are on disk before the log is started. The log's first command creates the cluster. If
//! the node is killed in between, it has an identity but no cluster, and another `init` continues from there. If it
//! is killed after that, it is a member, but its token was never shown: root on the node can create another.

use std::net::IpAddr;
use std::time::Duration;

use mill_actors::kit::{ActorContext, AskError, Crash, Reply, TaskHandle, TaskPanicked};
use mill_actors::raft::{self, ProposeError};
use mill_api::daemon::{InitRequest, Initialized};
use mill_api::token::{SECRET_BYTES, TokenKind};
use mill_api::trust::{Fingerprint, SERVER_NAME};
use mill_api::{ApiError, Code, Token};
use mill_drivers_pki::certificates::{Keys, Subject};
use mill_drivers_pki::identity::Identity;
use mill_drivers_pki::seal::{RootKey, SealError};
use mill_drivers_system::random::RandomError;
use mill_fsm::{Command, CommandOutput, NewToken, Rejected};
use mill_model::networks::{host, is_reachable};
use mill_model::{Networks, NodeId, Role, ShareScheme, TokenName};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::{Msg, Node, networks};

/// The first node of every cluster.
pub(super) const FIRST: NodeId = NodeId(1);

/// An `init` that is under way.
pub(super) struct PendingInit {
    reply: Reply<Result<Initialized, ApiError>>,
    initialized: Initialized,
    _task: TaskHandle,
}

/// Outcome of the cluster's first command, and true if there is a token for machines that join.
pub(super) type BootstrapResult = (ProposalResult, bool);

type ProposalResult = Result<Result<CommandOutput, ProposeError>, AskError>;

/// Tells this cluster's log from others: the first half of its id.
pub(super) fn log_id(cluster: &str) -> u64 {
    cluster.get(..16).and_then(|head| u64::from_str_radix(head, 16).ok()).unwrap_or_default()
}

/// Returns the error for an `init` that is still under way, even if no client waits for it any more.
pub(super) fn on_its_way() -> ApiError {
    ApiError::new(Code::Conflict, "the node is already creating or joining a cluster")
        .because("an earlier `mill init` is still in progress, even if the command was interrupted")
        .hint("try again in some seconds; `mill status` shows when it is done")
}

impl Node {
    pub(super) async fn init(
        &mut self,
        ctx: &ActorContext<Self>,
        request: InitRequest,
        reply: Reply<Result<Initialized, ApiError>>,
    ) -> Result<(), Crash> {
        self.overtake();
        if self.waiting.is_some() {
            reply.send(Err(on_its_way()));
            return Ok(());
        }
        if self.is_member || self.args.published.cluster.borrow().is_bootstrapped() {
            reply.send(Err(self.is_member_already()));
            return Ok(());
        }
        if self.identity().is_some_and(|identity| identity.node != FIRST) {
            reply.send(Err(self.is_member_already()));
            return Ok(());
        }
        let advertise = request.advertise.unwrap_or(self.args.settings.advertise);
        let networks = match networks::choose(&*self.args.outside.mesh, &request, advertise).await {
            Ok(networks) => networks,
            Err(refused) => {
                reply.send(Err(refused));
                return Ok(());
            }
        };
        let scheme = request.seal;
        if self.member.is_none() {
            let identity = self.identify(request, advertise, &networks)?;
            self.start_member(ctx, identity)?;
        }
        let shares = self.make_root_key(scheme)?;
        self.bootstrap(ctx, &networks, shares, reply)
    }

    /// Returns the shares of a new root key. That of an earlier attempt is given up: its shares were never shown.
    fn make_root_key(&self, scheme: Option<ShareScheme>) -> Result<Vec<String>, Crash> {
        let (seal, root) = (&*self.args.outside.drivers.seal, scheme.map(|_| RootKey::generate()));
        let before = self.args.home.keys()?.cluster;
        let key = before.with_root(root.as_ref());
        if key != before {
            self.args.home.replace_cluster_key(&key)?;
            seal.reload();
        }
        let Some((scheme, root)) = scheme.zip(root) else { return Ok(vec![]) };
        let store = seal.root().ok_or(SealError::KeyForm)?;
        store.unseal(&root.text())?;
        Ok(store.split(scheme)?)
    }

    pub(super) fn is_member_already(&self) -> ApiError {
        ApiError::new(Code::Conflict, "this node belongs to a cluster already")
            .because(format!("its data is in {}", self.args.home.path().display()))
            .hint("`mill status` shows it; if its token is lost, run `mill token create --role admin` here as root")
    }

    /// Makes keys and an identity, and puts them on disk.
    fn identify(
        &self,
        request: InitRequest,
        advertise: IpAddr,
        networks: &Networks,
    ) -> Result<Identity, Crash> {
        let mut id = [0; 16];
        self.args.outside.random.fill(&mut id)?;
        let cluster = id.iter().map(|byte| format!("{byte:02x}")).collect();
        let name = request.name.unwrap_or_else(|| self.args.settings.name.clone());
        let mesh = networks.mesh.as_ref().and_then(|mesh| networks::place(mesh, host(mesh, FIRST.0)?));
        let instead_of = request.advertise.map(|_| self.args.settings.advertise);
        let identity = Identity { node: FIRST, name, cluster, advertise, instead_of, mesh, peers: vec![] };
        let (now, life) = (self.args.outside.drivers.clock.now(), self.timings.certificate_life);
        let subject = Subject { node: FIRST, name: SERVER_NAME, addresses: &[advertise, identity.address()] };
        self.args.home.save_identity(&identity, &Keys::make(&subject, now, life)?)?;
        Ok(identity)
    }

    fn bootstrap(
        &mut self,
        ctx: &ActorContext<Self>,
        networks: &Networks,
        shares: Vec<String>,
        reply: Reply<Result<Initialized, ApiError>>,
    ) -> Result<(), Crash> {
        let Some(member) = &self.member else { return Ok(()) };
        let identity = &member.node.identity;
        let keys = self.args.home.keys()?;
        let ca = Fingerprint::of(&CertificateDer::from_pem_slice(keys.ca_certificate.as_bytes())?);
        let token = |kind| {
            let mut secret = [0; SECRET_BYTES];
            self.args.outside.random.fill(&mut secret)?;
            Ok::<_, RandomError>(Token::new(kind, secret, ca))
        };
        let (admin_token, join_token) = (token(TokenKind::Api)?, token(TokenKind::Join)?);
        let invitation = self.invitation(identity, &join_token, ctx.timings().join_token_life);
        let command = Command::Bootstrap {
            level: mill_fsm::level::LEVEL,
            cluster_id: identity.cluster.clone(),
            node: member.node.facts(&member.node.cluster()),
            admin_token_hash: admin_token.secret_hash(),
            ca_certificate: keys.ca_certificate,
            // An earlier attempt may have settled where the mesh is.
            networks: Networks { mesh: identity.mesh.and_then(networks::of), ..*networks },
        };
        let address = std::net::SocketAddr::new(identity.advertise, self.args.settings.listen.port());
        let initialized = Initialized {
            node: identity.name.clone(),
            url: format!("https://{address}"),
            admin_token,
            join_token: Some(join_token),
            shares,
        };
        let (raft, deadline) = (member.raft.clone(), ctx.timings().write_deadline);
        let mut role = self.args.published.role.subscribe();
        let propose = async move {
            // Without a leader within the deadline the proposal says so.
            let _ = tokio::time::timeout(deadline, role.wait_for(|role| role.is_leading)).await;
            let propose =
                async |command| raft.ask(deadline, |reply| raft::Msg::Propose { command, reply }).await;
            let made = propose(command).await;
            let invited = match invitation.filter(|_| matches!(made, Ok(Ok(_)))) {
                Some(invitation) => matches!(propose(invitation).await, Ok(Ok(_))),
                None => false,
            };
            (made, invited)
        };
        let task = ctx.spawn_task("bootstrap", propose, Msg::Bootstrapped);
        self.waiting = Some(PendingInit { reply, initialized, _task: task });
        Ok(())
    }

    /// Makes a token for machines that join, if any could.
    fn invitation(&self, identity: &Identity, token: &Token, life: Duration) -> Option<Command> {
        let name = TokenName::new("join").ok().filter(|_| is_reachable(&identity.advertise))?;
        Some(Command::CreateToken(NewToken {
            name,
            role: Role::Join,
            grant: Default::default(),
            hash: token.secret_hash(),
            expires_at: Some(self.args.outside.drivers.clock.now().after(life)),
            // Scripts make whole clusters with it.
            uses: None,
            by: "init".to_owned(),
        }))
    }

    pub(super) fn bootstrapped(
        &mut self,
        result: Result<BootstrapResult, TaskPanicked>,
    ) -> Result<(), Crash> {
        let Some(PendingInit { reply, mut initialized, .. }) = self.waiting.take() else { return Ok(()) };
        let (made, invited) = result?;
        initialized.join_token.take_if(|_| !invited);
        let failed = |error: &dyn std::error::Error| {
            ApiError::new(Code::Unavailable, "failed to create the cluster")
                .because(error.to_string())
                .hint("run `mill init` again to resume")
        };
        self.note_member()?;
        reply.send(match made {
            Ok(Ok(_)) => Ok(initialized),
            // An earlier attempt had made it, and was killed before it could say so.
            Ok(Err(ProposeError::Rejected(Rejected::AlreadyBootstrapped))) => Err(self.is_member_already()),
            Ok(Err(error)) => Err(failed(&error)),
            Err(error) => Err(failed(&error)),
        });
        Ok(())
    }

    /// Notes on disk that this node has state, once it has: without its log it must not begin anew.
    pub(super) fn note_member(&mut self) -> Result<(), Crash> {
        if !self.is_member && self.args.published.cluster.borrow().is_bootstrapped() {
            self.args.home.note_member()?;
            self.is_member = true;
        }
        Ok(())
    }
}
