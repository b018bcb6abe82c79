//! Keeps the ingress of this node as the tables say.
//!
//! - owns: nothing that lasts; the table is on the plane's disk
//! - messages from: the tables; the driver, when places for visitors run out; its own timer, since a port that another program has may
//!   become free
//! - fails when: its task panics
//! - restarted by: the plane's root, without limit

use std::sync::Arc;

use mill_drivers_network::ingress::{Ingress as Driver, IngressError};
use mill_model::ingress::IngressTable;
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::sync::watch;
use tracing::{info, warn};

use crate::kit::{self, ActorContext, Crash, TaskHandle, TaskPanicked, TimerHandle};
use crate::plane::Tables;

#[cfg(test)]
mod tests;

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(super) enum Msg {
    /// The tables have changed.
    Changed,
    /// It is time for another attempt.
    Again,
    /// The table is served, or not all of it.
    Served(Result<Result<(), IngressError>, TaskPanicked>),
}

#[derive(Clone)]
pub(super) struct Args {
    pub ingress: Arc<dyn Driver>,
    pub(crate) tables: watch::Receiver<Arc<Tables>>,
    /// Reason why routes aren't served as they should be. `None` if they are.
    pub trouble: watch::Sender<Option<String>>,
}

pub(super) struct Ingress {
    args: Args,
    /// The table that was given to the driver last.
    table: Option<Arc<IngressTable>>,
    serving: Option<TaskHandle>,
    again: Option<TimerHandle>,
    /// Waits for a crowd while there is no trouble.
    crowding: Option<TaskHandle>,
}

impl kit::Actor for Ingress {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        ctx.watch(args.tables.clone(), || Msg::Changed);
        let mut state = Self { args, table: None, serving: None, again: None, crowding: None };
        state.serve(ctx);
        Ok(state)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Changed => self.serve(ctx),
            Msg::Again => {
                self.table = None;
                self.serve(ctx);
            }
            Msg::Served(served) => self.served(ctx, served?),
        }
        Ok(())
    }

    fn observe(&self) -> Value {
        json!({
            "hosts": self.table.as_ref().map(|table| table.hosts.len()),
            "trouble": *self.args.trouble.borrow(),
        })
    }
}

impl Ingress {
    fn serve(&mut self, ctx: &ActorContext<Self>) {
        let wanted = self.args.tables.borrow_and_update().ingress.clone();
        if self.serving.is_some() || wanted == self.table {
            return;
        }
        let Some(table) = wanted.clone() else { return };
        self.table = wanted;
        let ingress = self.args.ingress.clone();
        self.serving = Some(ctx.spawn_task("serve", async move { ingress.serve(table).await }, Msg::Served));
    }

    fn served(&mut self, ctx: &ActorContext<Self>, result: Result<(), IngressError>) {
        self.serving = None;
        let trouble = result.err().map(|error| mill_drivers_system::error_chain(&error));
        if *self.args.trouble.borrow() != trouble {
            match &trouble {
                Some(trouble) => {
                    warn!(trouble, "failed to serve some routes; retrying");
                }
                None => info!("all routes are served"),
            }
            self.args.trouble.send_replace(trouble.clone());
        }
        let ingress = self.args.ingress.clone();
        let crowded = async move { ingress.until_crowded().await };
        self.crowding = trouble.is_none().then(|| ctx.spawn_task("watch places", crowded, |_| Msg::Again));
        self.again = trouble.map(|_| ctx.send_after(ctx.timings().ingress_retry, Msg::Again));
        // The tables may have changed meanwhile.
        self.serve(ctx);
    }
}
