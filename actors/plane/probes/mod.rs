//! Answers the probes by which other nodes learn that this machine is up while its daemon is silent.
//!
//! - owns: the UDP port for machine probes
//! - messages from: the tables, its own task and timer
//! - fails when: its task panics
//! - restarted by: the plane's root, without limit

mod server;
mod table;

use std::io;
use std::sync::Arc;

use mill_gossip::machine_probes::PORT;
use mill_model::ports::Protocol;
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::sync::watch;
use tracing::warn;

pub use server::ProbeServer;
pub use table::ProbeTable;

use crate::kit::{Actor, ActorContext, Crash, TaskHandle, TaskPanicked, TimerHandle};
use crate::plane::Tables;

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(super) enum Msg {
    /// The tables have changed.
    Changed,
    /// The server has ended.
    Ended(Result<io::Result<()>, TaskPanicked>),
    /// Open the port again.
    Retry,
}

#[derive(Clone)]
pub(super) struct Args {
    pub(super) tables: watch::Receiver<Arc<Tables>>,
    pub(super) server: ProbeServer,
}

pub(super) struct Probes {
    args: Args,
    table: ProbeTable,
    serving: Option<TaskHandle>,
    failures: u32,
    retry: Option<TimerHandle>,
}

impl Actor for Probes {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        ctx.watch(args.tables.clone(), || Msg::Changed);
        let mut state = Self { args, table: ProbeTable::default(), serving: None, failures: 0, retry: None };
        state.reconcile(ctx);
        Ok(state)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Changed => self.reconcile(ctx),
            Msg::Ended(result) => self.ended(ctx, result?),
            Msg::Retry => self.serve(ctx),
        }
        Ok(())
    }

    fn observe(&self) -> Value {
        json!({ "listening": self.serving.is_some(), "failures": self.failures })
    }
}

impl Probes {
    fn reconcile(&mut self, ctx: &ActorContext<Self>) {
        let tables = Arc::clone(&self.args.tables.borrow());
        let mut table = tables.probes.clone().unwrap_or_default();
        // Mill 0.1 let services publish this port, so they keep it.
        let mut published = tables.ingress.iter().flat_map(|ingress| ingress.ports.keys());
        if published.any(|port| port.number.get() == PORT && port.protocol == Protocol::Udp) {
            table.listen = None;
        }
        if table != self.table {
            self.table = table;
            self.failures = 0;
            self.serve(ctx);
        }
    }

    fn serve(&mut self, ctx: &ActorContext<Self>) {
        self.retry = None;
        self.serving = Some(ctx.spawn_task("serve", self.args.server.serve(self.table.clone()), Msg::Ended));
    }

    fn ended(&mut self, ctx: &ActorContext<Self>, result: io::Result<()>) {
        self.serving = None;
        let Err(error) = result else { return };
        if self.failures == 0 {
            warn!(
                error = mill_drivers_system::error_chain(&error),
                "failed to listen for machine probes; retrying"
            );
        }
        self.failures = self.failures.saturating_add(1);
        self.retry = Some(ctx.send_after(ctx.timings().actor_delay(self.failures), Msg::Retry));
    }
}
