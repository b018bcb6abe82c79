//! Supervises one actor for each persistent volume that concerns this node, the actor of its mirrors, and the provider's actor
//! while this node leads.
//!
//! - owns: its children
//! - messages from: the published state and role; nodes that fetch a volume or sync a standby copy
//! - fails when: a child's name is taken
//! - restarted by: the daemon's root, without limit
//!
//! The decisions are in `mill-volume`. A volume's actor passes events to its state machine, and runs each operation in a task.

mod expiry;
mod file_servers;
mod operations;
mod presence;
mod servers;
mod service;
mod tasks;
mod usage;
mod volume;

use std::collections::BTreeMap;

use mill_model::VolumeId;
use mill_volume::{Context, MirrorStateMachine, ProviderStateMachine, volumes_of_node};
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::time::Instant;

pub(crate) use file_servers::ping;
pub use presence::open_data;
pub(crate) use presence::require_data;
pub(crate) use service::Connection;
pub use service::TransferService;

use crate::kit::{Actor, ActorContext, Address, Crash, Restart, TaskHandle, TaskPanicked};
use crate::member::{JobContext, MemberContext};
use operations::SharedLimits;
use tasks::Tasks;
use volume::Volume;

const PROVIDER: &str = "provider";

#[derive(IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    Changed,
    /// A node has connected about a volume.
    Connected(Box<Connection>),
    /// The connection with this number has named its volume. `None` if it ended before that.
    Identified(u64, Result<Option<service::IdentifiedConnection>, TaskPanicked>),
}

pub struct Volumes {
    context: JobContext,
    limits: SharedLimits,
    children: BTreeMap<VolumeId, Address<volume::Msg>>,
    /// Tasks that wait for the first message of a connection, by its number.
    identifying: BTreeMap<u64, TaskHandle>,
}

impl Actor for Volumes {
    type Msg = Msg;
    type Args = JobContext;

    async fn start(ctx: &ActorContext<Self>, context: JobContext) -> Result<Self, Crash> {
        ctx.watch(context.node.published.cluster.subscribe(), || Msg::Changed);
        ctx.watch(context.node.published.role.subscribe(), || Msg::Changed);
        context.spawn(ctx, "expiry", expiry::Expiry::new)?;
        context.spawn(ctx, "file-servers", file_servers::FileServers::new)?;
        context.spawn(ctx, "provider-servers", servers::ServerMatching::new)?;
        ctx.spawn_child::<Tasks<MirrorStateMachine>>("mirrors", context.clone(), Restart::Forever)?;
        let mut volumes = Self {
            context,
            limits: SharedLimits::default(),
            children: BTreeMap::new(),
            identifying: BTreeMap::new(),
        };
        volumes.update_children(ctx)?;
        Ok(volumes)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Changed => self.update_children(ctx)?,
            Msg::Connected(connection) => {
                let number = self.identifying.last_key_value().map_or(0, |(last, _)| last + 1);
                let task =
                    ctx.spawn_task("identify", connection.identify(), move |it| Msg::Identified(number, it));
                self.identifying.insert(number, task);
            }
            Msg::Identified(number, identified) => {
                self.identifying.remove(&number);
                // A node whose connection is dropped connects again.
                if let Some((id, activity, connection)) = identified?
                    && let Some(child) = self.children.get(&id)
                {
                    let _ = child.try_tell(volume::Msg::Connected(activity, connection));
                }
            }
        }
        Ok(())
    }

    fn observe(&self) -> Value {
        json!({ "volumes": self.children.len() })
    }
}

impl Volumes {
    fn update_children(&mut self, ctx: &ActorContext<Self>) -> Result<(), Crash> {
        let node = &self.context.node;
        let cluster = node.cluster();
        let wanted = volumes_of_node(&cluster, node.identity.node, &node.outside.drivers.volumes.disks());
        for (id, _) in self.children.extract_if(.., |id, _| !wanted.contains(id)) {
            ctx.stop_child(&child_name(&id));
        }
        for id in wanted {
            if !self.children.contains_key(&id) {
                let args = volume::Args {
                    context: self.context.clone(),
                    limits: self.limits.clone(),
                    id: id.clone(),
                };
                let child = ctx.spawn_child::<Volume>(child_name(&id), args, Restart::Forever)?;
                self.children.insert(id, child);
            }
        }
        if !node.is_leading() || cluster.provider.is_none() {
            ctx.stop_child(PROVIDER);
        } else if !ctx.has_child(PROVIDER) {
            ctx.spawn_child::<Tasks<ProviderStateMachine>>(PROVIDER, self.context.clone(), Restart::Forever)?;
        }
        Ok(())
    }
}

/// A slash would separate the parts of the actor's path.
fn child_name(id: &VolumeId) -> String {
    format!("{}.{}", id.project, id.name)
}

/// Calls `step` with the present facts of the node. The uptime counts from `started`.
fn with_context<T>(node: &MemberContext, started: Instant, step: impl FnOnce(&Context<'_>) -> T) -> T {
    let drivers = &node.outside.drivers;
    step(&Context {
        cluster: &node.cluster(),
        node: node.identity.node,
        now: node.now(),
        uptime: started.elapsed(),
        timings: &node.timings,
        is_sealed: drivers.seal.is_sealed(),
        disks: &drivers.volumes.disks(),
    })
}
