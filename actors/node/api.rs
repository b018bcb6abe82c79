//! Starts the monitor and the API server of a node.

use std::sync::Arc;

use mill_drivers::clock::Clock;
use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use tokio::sync::watch;

use super::Node;
use super::backend::NodeBackend;
use crate::backend::DaemonInfo;
use crate::http::{self, Http};
use crate::kit::{ActorContext, Crash, Restart};
use crate::monitor::{Monitor, Observer, Records};

impl<O: NodeDrivers> Node<O> {
    pub(super) fn open_api(&self, ctx: &ActorContext<Self>) -> Result<(), Crash> {
        let settings = &self.args.settings;
        let name = self.identity().map_or(&settings.name, |identity| &identity.name);
        let about = DaemonInfo {
            node: name.clone(),
            version: settings.version.clone(),
            since: Clock::now(self.args.outside.drivers().clock()),
            data_dir: self.args.home.path().to_owned(),
            was: self.args.home.was(),
        };
        let backend = NodeBackend {
            disk_survey: Arc::default(),
            outside: self.args.outside.clone(),
            doctor: Arc::clone(&self.args.doctor),
            root: ctx.address(),
            home: Arc::clone(&self.args.home),
            actors: ctx.introspect(),
            plane: self.args.plane_socket.clone(),
            channels: Arc::clone(&self.channels),
            timings: Arc::clone(ctx.timings()),
        };
        let observer = Arc::new(Observer {
            about,
            member: self.channels.member.subscribe(),
            published: self.args.published.clone(),
            raft: self.channels.log.subscribe(),
            peers: self.channels.peers.subscribe(),
            backend,
            timings: Arc::clone(ctx.timings()),
            records: Records::default(),
        });
        ctx.spawn_child::<Monitor<NodeBackend<O>>>("monitor", Arc::clone(&observer), Restart::Forever)?;
        let args = http::Args {
            observer,
            socket: settings.socket.clone(),
            bound: watch::Sender::new(None),
            entrance: self.entrance.clone(),
        };
        ctx.spawn_child::<Http<NodeBackend<O>>>("http", args, Restart::OnCrash)?;
        Ok(())
    }
}
