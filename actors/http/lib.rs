//! Serves the HTTP API of a node: reads from its own state, writes through the log, streams.
//!
//! - owns: the local socket, the TLS port, their connections
//! - messages from: its own tasks; the task that makes the node a member, through `Observer::member`
//! - fails when: it can't listen on a required address, or a listener ends by itself
//! - restarted by: its supervisor; clients lose their connections and reconnect
//!
//! # Why
//!
//! - **Handlers are not messages.** They read the published state and query the log. No request passes through this
//!   actor's mailbox, so a slow request delays no other.
//! - **Two listeners**, and an entry point for other nodes ([`InternodeListener`]). A user who may open the local
//!   socket is root on the machine and needs no token. The socket works before there is a cluster. It has its own
//!   connections, so that a flood from outside can't lock an operator out.
//! - **The member's certificate comes later.** A daemon starts idle, and listens on TLS once it belongs to a cluster:
//!   `Observer::member` is watched. New connections use a new certificate. A new address requires a restart.

mod caches;
mod caller;
mod dashboard;
#[cfg(test)]
#[path = "../examples.rs"]
mod examples;
mod lookup;
mod other_nodes;
mod rate_limit;
mod refusal;
mod resources;
mod router;
mod server;
mod streams;
#[cfg(test)]
mod tests;
mod transport;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use mill_actors::channels::Member;
use mill_actors::kit::{Actor, ActorContext, Crash, TaskHandle, TaskPanicked};
use mill_actors::monitor::Observer;
use mill_model::limits::EXEC_SESSIONS_MAX;
use rustls::ServerConfig;
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use transport::internode::{InternodeListener, Service};
pub use transport::listen::ListenError;

use server::{Inner, Server};
use transport::listen::{self, ConnectionServer};

/// Messages to the API actor.
#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    /// The node became a member, or has another certificate.
    MemberChanged,
    /// A listener has ended by itself, which none should.
    ListenerEnded(Result<(), TaskPanicked>),
}

/// Arguments with which the API starts.
#[derive(Clone)]
pub struct Args {
    pub observer: Arc<Observer>,
    /// Path of the local socket.
    pub socket: PathBuf,
    /// Channel that publishes the address on which TLS is currently listened for.
    pub bound: watch::Sender<Option<SocketAddr>>,
    /// Entry point for requests of other nodes.
    pub entrance: InternodeListener,
}

/// The actor that serves the API.
pub struct Http {
    server: Server,
    socket: PathBuf,
    entrance: InternodeListener,
    open: TaskTracker,
    tls: Option<Tls>,
    tasks: Vec<TaskHandle>,
}

struct Tls {
    address: SocketAddr,
    config: Arc<ArcSwap<ServerConfig>>,
}

impl Actor for Http {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        args.bound.send_replace(None);
        let listener = listen::local(&args.socket).await?;
        let member = args.observer.member.clone();
        let server = Server::new(Inner {
            observer: args.observer,
            bound: args.bound,
            path: ctx.path().clone(),
            leaving: CancellationToken::new(),
            guard: rate_limit::RateLimiter::default(),
            connections: AtomicUsize::new(0),
            sessions: Arc::new(Semaphore::new(EXEC_SESSIONS_MAX)),
            caches: caches::Caches::default(),
        });
        let open = TaskTracker::new();
        let (socket, entrance) = (args.socket, args.entrance);
        let mut state = Self { server, socket, entrance, open, tls: None, tasks: vec![] };
        let door = state.door();
        state.entrance.open(move |line| door.serve_node(line));
        let door = state.door();
        state.tasks.push(ctx.spawn_task("local", door.serve_local(listener), Msg::ListenerEnded));
        state.watch_member(ctx, member);
        state.listen_remote(ctx).await?;
        Ok(state)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::MemberChanged => self.listen_remote(ctx).await,
            Msg::ListenerEnded(ended) => Err(self.ended(ended)),
        }
    }

    async fn stop(&mut self, ctx: &ActorContext<Self>) {
        self.leave(ctx).await;
    }

    fn observe(&self) -> Value {
        json!({
            "socket": self.socket,
            "tls": self.tls.as_ref().map(|tls| tls.address),
            "connections": self.server.connections.load(Ordering::Relaxed),
            "bootstrapped": self.server.cluster().is_bootstrapped(),
        })
    }
}

impl Http {
    fn door(&self) -> ConnectionServer {
        let server = self.server.clone();
        ConnectionServer { router: Arc::new(resources::router()), server, open: self.open.clone() }
    }

    /// Tells itself of each change of the membership.
    fn watch_member(&mut self, ctx: &ActorContext<Self>, mut member: watch::Receiver<Option<Arc<Member>>>) {
        let address = ctx.address();
        member.mark_unchanged();
        let watching = async move {
            // Refused only when this life is over, and its watching with it.
            while member.changed().await.is_ok() && address.tell(Msg::MemberChanged).is_ok() {}
            // The sender of memberships is gone, so there will be no other membership.
            std::future::pending::<()>().await;
        };
        self.tasks.push(ctx.spawn_task("member", watching, Msg::ListenerEnded));
    }

    /// Listens on TLS once the node is a member, with the certificate that it has now.
    async fn listen_remote(&mut self, ctx: &ActorContext<Self>) -> Result<(), Crash> {
        let Some(member) = self.server.member.borrow().clone() else { return Ok(()) };
        let config = Arc::new(listen::tls(&member)?);
        if let Some(tls) = &self.tls {
            if tls.address != member.listen && member.listen.port() != 0 {
                return Err(Crash::because(format!("the API's address changed to {}", member.listen)));
            }
            tls.config.store(config);
            return Ok(());
        }
        let listener = listen::remote(member.listen).await?;
        let address = listener.local_addr()?;
        let config = Arc::new(ArcSwap::new(config));
        let serving = self.door().serve_remote(listener, Arc::clone(&config));
        self.tasks.push(ctx.spawn_task("tls", serving, Msg::ListenerEnded));
        self.tls = Some(Tls { address, config });
        self.server.bound.send_replace(Some(address));
        tracing::info!(%address, "api listens");
        Ok(())
    }

    fn ended(&self, ended: Result<(), TaskPanicked>) -> Crash {
        match ended {
            Ok(()) => Crash::because("a listener stopped unexpectedly"),
            Err(panicked) => panicked.into(),
        }
    }

    /// Takes no more connections, ends streams, and lets open requests finish for half of the time that there is.
    async fn leave(&self, ctx: &ActorContext<Self>) {
        self.entrance.close();
        self.server.leaving.cancel();
        self.server.bound.send_replace(None);
        self.open.close();
        let patience = ctx.timings().shutdown_deadline / 2;
        if tokio::time::timeout(patience, self.open.wait()).await.is_err() {
            tracing::warn!(?patience, "aborting open requests");
        }
        if let Err(error) = std::fs::remove_file(&self.socket) {
            tracing::warn!(%error, "socket not removed");
        }
    }
}
