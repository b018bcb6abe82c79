//! Runs the work that needs the API's view of all nodes without a request: the record of load, notifications, verdicts
//! on new versions, and the shipping of logs.
//!
//! - owns: one piece of endless work
//! - messages from: its own task
//! - fails when: the work panics
//! - restarted by: the API's actor, without limit

mod load;
mod notifications;
mod shipping;
mod trials;

use futures::FutureExt as _;
use futures::future::BoxFuture;
pub(super) use load::LoadHistory;
use serde_json::Value;
pub(super) use shipping::ShippingTallies;
use strum::IntoStaticStr;

use super::server::Server;
use crate::backend::Backend;
use crate::kit::{Actor, ActorContext, ChildError, Crash, Restart, TaskHandle, TaskPanicked};

pub(super) fn start<B: Backend>(
    ctx: &ActorContext<impl Actor>,
    server: &Server<B>,
) -> Result<(), ChildError> {
    let start = |name, work: Work<B>| {
        ctx.spawn_child::<Background<B>>(name, (server.clone(), work), Restart::Forever).map(drop)
    };
    start("load", |server| load::record(server).boxed())?;
    start("shipping", |server| shipping::ship(server).boxed())?;
    start("trials", |server| trials::judge(server).boxed())?;
    start("notifications", |server| notifications::send(server).boxed())
}

type Work<B> = fn(Server<B>) -> BoxFuture<'static, ()>;

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
enum Msg {
    Ended(Result<(), TaskPanicked>),
}

struct Background<B> {
    _work: TaskHandle,
    backend: std::marker::PhantomData<B>,
}

impl<B: Backend> Actor for Background<B> {
    type Msg = Msg;
    type Args = (Server<B>, Work<B>);

    async fn start(ctx: &ActorContext<Self>, (server, work): Self::Args) -> Result<Self, Crash> {
        Ok(Self {
            _work: ctx.spawn_task("work", work(server), Msg::Ended),
            backend: std::marker::PhantomData,
        })
    }

    async fn handle(&mut self, _: &ActorContext<Self>, Msg::Ended(ended): Msg) -> Result<(), Crash> {
        Ok(ended?)
    }

    fn observe(&self) -> Value {
        Value::Null
    }
}
