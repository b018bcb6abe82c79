//! Carries the mesh by userspace WireGuard if the kernel can't.
//!
//! - owns: the mesh's interface and its peers, as last received
//! - messages from: the tables (a watch: changes missed while the actor was down are seen when it starts); its own
//!   clock, since another process may have changed the interface
//! - fails when: its task panics
//! - restarted by: the data plane's root, without limit. The interface stays, with everything that is bound to its
//!   addresses

use std::path::PathBuf;
use std::sync::Arc;

use mill_drivers_network::mesh::{Change, Mesh, MeshError, Peers, PlaneMesh};
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::sync::watch;

use crate::kit::{self, ActorContext, Crash, Reply, TaskHandle, TaskPanicked, TimerHandle};
use crate::plane::Tables;
use crate::reconciler::{self, Reconciler};

#[cfg(test)]
mod tests;

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(super) enum Msg {
    /// There are other tables, or it is time to look again.
    Look,
    /// It was made as it should be, or wasn't.
    Applied(Result<Result<Vec<Change>, MeshError>, TaskPanicked>),
    Tell(Reply<TunnelStatus>),
    Done(Result<(), TaskPanicked>),
}

#[derive(Debug, Default)]
pub(super) struct TunnelStatus {
    /// With each peer.
    pub peers: Peers,
    /// Reason that the mesh isn't as specified. `None` if it is.
    pub trouble: Option<String>,
}

#[derive(Clone)]
pub(super) struct Args {
    pub mesh: Arc<dyn Mesh>,
    /// While this file exists, the stored tables are those of another machine, whose traffic the mesh would draw.
    pub clone_mark: PathBuf,
    pub(crate) tables: watch::Receiver<Arc<Tables>>,
}

pub(super) struct Tunnel {
    args: Args,
    upkeep: Reconciler,
    look: Option<TimerHandle>,
    telling: Vec<TaskHandle>,
}

impl kit::Actor for Tunnel {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        ctx.watch(args.tables.clone(), || Msg::Look);
        let mut state = Self { args, upkeep: Reconciler::default(), look: None, telling: vec![] };
        state.apply(ctx);
        Ok(state)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Look => self.apply(ctx),
            Msg::Applied(result) => {
                let every = match &self.args.tables.borrow().mesh {
                    PlaneMesh::Mesh(wanted) => reconciler::every(wanted, ctx.timings()),
                    PlaneMesh::Unknown | PlaneMesh::Nothing => ctx.timings().mesh_every,
                };
                let rest = self.upkeep.ended(result?, every, ctx.timings());
                self.look = Some(ctx.send_after(rest, Msg::Look));
            }
            Msg::Tell(reply) => self.tell(ctx, reply),
            Msg::Done(done) => done?,
        }
        Ok(())
    }

    fn observe(&self) -> Value {
        let tables = self.args.tables.borrow();
        json!({
            "peers": match &tables.mesh {
                PlaneMesh::Mesh(wanted) => Some(wanted.peers.len()),
                PlaneMesh::Unknown | PlaneMesh::Nothing => None,
            },
            "trouble": self.upkeep.trouble(),
        })
    }
}

impl Tunnel {
    /// Makes the interface as the tables say.
    fn apply(&mut self, ctx: &ActorContext<Self>) {
        self.look = None;
        let (mesh, carry) = (self.args.mesh.clone(), self.args.tables.borrow_and_update().mesh.clone());
        let clone_mark = self.args.clone_mark.clone();
        let apply = async move {
            if clone_mark.exists() {
                return mesh.clear().await;
            }
            match carry {
                PlaneMesh::Unknown => Ok(vec![]),
                PlaneMesh::Nothing => mesh.clear().await,
                PlaneMesh::Mesh(wanted) => mesh.apply(&wanted).await,
            }
        };
        self.upkeep.begin(|| ctx.spawn_task("apply", apply, Msg::Applied));
    }

    fn tell(&mut self, ctx: &ActorContext<Self>, reply: Reply<TunnelStatus>) {
        let (mesh, trouble) = (self.args.mesh.clone(), self.upkeep.trouble());
        let tell = async move {
            let told = match mesh.peers().await {
                Ok(peers) => TunnelStatus { peers, trouble },
                Err(error) => {
                    TunnelStatus { peers: Peers::new(), trouble: trouble.or(Some(error.to_string())) }
                }
            };
            reply.send(told);
        };
        self.telling.retain(|task| !task.is_finished());
        self.telling.push(ctx.spawn_task("tell", tell, Msg::Done));
    }
}
