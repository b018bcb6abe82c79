//! Runs the name server of this node's containers.
//!
//! - owns: the name server's sockets
//! - messages from: the tables, its own task and timer
//! - fails when: the name server panics
//! - restarted by: the plane's root, without limit

use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use mill_drivers_network::dns;
use mill_model::dns::DnsTable;
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::sync::watch;
use tracing::{info, warn};

use crate::kit::{self, ActorContext, Crash, TaskHandle, TaskPanicked, TimerHandle};
use crate::plane::Tables;

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(super) enum Msg {
    /// The tables have changed.
    Changed,
    /// The name server has ended. It does so only with an error.
    Ended(Result<io::Result<Infallible>, TaskPanicked>),
    /// It is time for another attempt.
    Again,
}

#[derive(Clone)]
pub(super) struct Args {
    pub(crate) tables: watch::Receiver<Arc<Tables>>,
    /// Address on which the name server listens. `None` if it doesn't.
    pub address: watch::Sender<Option<SocketAddrV4>>,
    pub server: Arc<dyn dns::NameServer>,
}

pub(super) struct NameServer {
    args: Args,
    /// The table that is served.
    table: Option<watch::Sender<Arc<DnsTable>>>,
    serving: Option<TaskHandle>,
    again: Option<TimerHandle>,
}

impl kit::Actor for NameServer {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        args.address.send_replace(None);
        ctx.watch(args.tables.clone(), || Msg::Changed);
        let mut state = Self { args, table: None, serving: None, again: None };
        state.follow(ctx);
        Ok(state)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Changed => self.follow(ctx),
            Msg::Ended(ended) => {
                let Err(error) = ended?;
                self.try_again(ctx, &error);
            }
            Msg::Again => {
                self.again = None;
                self.follow(ctx);
            }
        }
        Ok(())
    }

    fn observe(&self) -> Value {
        json!({
            "address": *self.args.address.borrow(),
            "names": self.table.as_ref().map(|table| table.borrow().records.len()),
        })
    }
}

impl NameServer {
    fn follow(&mut self, ctx: &ActorContext<Self>) {
        let Some(table) = self.args.tables.borrow_and_update().dns.clone() else { return };
        match (&self.table, table.listen) {
            (Some(served), listen) if served.borrow().listen == listen => {
                served.send_replace(table);
            }
            (_, None) => self.close(),
            _ if self.again.is_some() => {}
            (_, Some(listen)) => self.serve(ctx, listen, table),
        }
    }

    fn serve(&mut self, ctx: &ActorContext<Self>, listen: Ipv4Addr, table: Arc<DnsTable>) {
        let (publish, tables) = watch::channel(table);
        let (address, answering) = match self.args.server.open(listen, tables) {
            Ok(opened) => opened,
            Err(error) => return self.try_again(ctx, &error),
        };
        info!(%address, "the name server listens");
        self.args.address.send_replace(Some(address));
        self.table = Some(publish);
        self.serving = Some(ctx.spawn_task("serve", answering, Msg::Ended));
    }

    fn try_again(&mut self, ctx: &ActorContext<Self>, error: &io::Error) {
        warn!(%error, "the name server has no sockets; retrying");
        self.close();
        self.again = Some(ctx.send_after(ctx.timings().dns_retry, Msg::Again));
    }

    fn close(&mut self) {
        (self.serving, self.table) = (None, None);
        self.args.server.close();
        self.args.address.send_replace(None);
    }
}
