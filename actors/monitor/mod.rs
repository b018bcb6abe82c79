//! Watches the cluster without a request: records load, judges canaries, sends notifications, ships logs and traces, and
//! checks the node's network, its resources, its backup directory, its Docker Engine, and for failovers after a boot.
//!
//! - owns: one job for each of these
//! - messages from: none
//! - fails when: a job's name is taken
//! - restarted by: the daemon's root, without limit
//!
//! The jobs and the API read the same [`Observer`]. The functions here know no caller: the API decides who may see their results.

pub mod container_paths;
mod docker_check;
pub mod expiry;
mod failover_check;
mod load;
mod load_history;
mod network_check;
mod notifications;
mod observer;
mod other_nodes;
pub mod problems;
mod records;
mod resource_check;
mod shipping;
mod shipping_tallies;
mod store_check;
mod trials;
pub mod usage;
pub mod volumes;

use std::sync::Arc;

use serde_json::{Value, json};

pub use load::sum_load;
pub use notifications::{deliver, open_receiver};
pub use observer::Observer;
pub use other_nodes::CALLER;
pub use records::{Recent, Records};
pub use shipping_tallies::shipping_warning;

use crate::kit::{Actor, ActorContext, ChildError, Crash, Job, Message};

pub enum Msg {}

impl Message for Msg {
    fn name(&self) -> &'static str {
        match *self {}
    }
}

pub struct Monitor(Arc<Observer>);

impl Actor for Monitor {
    type Msg = Msg;
    type Args = Arc<Observer>;

    async fn start(ctx: &ActorContext<Self>, observer: Arc<Observer>) -> Result<Self, Crash> {
        spawn(ctx, &observer, "docker-check", docker_check::DockerCheck::new)?;
        spawn(ctx, &observer, "failover-check", failover_check::FailoverCheck::new)?;
        spawn(ctx, &observer, "load", load::LoadRecorder::new)?;
        spawn(ctx, &observer, "log-shipping", shipping::LogShipping::new)?;
        spawn(ctx, &observer, "network-check", network_check::NetworkCheck::new)?;
        spawn(ctx, &observer, "notifications", notifications::Sender::new)?;
        spawn(ctx, &observer, "resource-check", resource_check::ResourceCheck::new)?;
        spawn(ctx, &observer, "store-check", store_check::StoreCheck::new)?;
        spawn(ctx, &observer, "trace-shipping", shipping::TraceShipping::new)?;
        spawn(ctx, &observer, "trials", trials::Judge::new)?;
        Ok(Self(observer))
    }

    async fn handle(&mut self, _: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {}
    }

    fn observe(&self) -> Value {
        json!({ "receivers": self.0.cluster().receivers.len(), "ships_logs": self.0.cluster().shipping.is_some() })
    }
}

fn spawn<J: Job>(
    ctx: &ActorContext<Monitor>,
    observer: &Arc<Observer>,
    name: &str,
    create: fn(Arc<Observer>) -> J,
) -> Result<(), ChildError> {
    let observer = Arc::clone(observer);
    ctx.spawn_job(name, move || create(Arc::clone(&observer)))
}
