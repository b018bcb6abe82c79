//! Starts the monitor and the API server of a node.

use std::sync::Arc;

use mill_actors::backend::DaemonInfo;
use mill_actors::kit::{ActorContext, Crash, Restart};
use mill_actors::monitor::{Monitor, Observer, Records};
use mill_actors_http::{self as http, Http};
use tokio::sync::watch;

use super::Node;
use super::backend::NodeBackend;

impl Node {
    pub(super) fn open_api(&self, ctx: &ActorContext<Self>) -> Result<(), Crash> {
        let settings = &self.args.settings;
        let name = self.identity().map_or(&settings.name, |identity| &identity.name);
        let about = DaemonInfo {
            node: name.clone(),
            version: settings.version.clone(),
            since: self.args.outside.drivers.clock.now(),
            data_dir: self.args.home.path().to_owned(),
            was: self.args.home.was(),
        };
        self.channels.running_since.send_replace(about.since);
        let backend = NodeBackend {
            disk_survey: Arc::default(),
            outside: self.args.outside.clone(),
            doctor: Arc::clone(&self.args.doctor),
            root: ctx.address(),
            home: Arc::clone(&self.args.home),
            actors: ctx.introspect(),
            plane: self.args.plane_socket.clone(),
            channels: Arc::clone(&self.channels),
            addresses: Arc::clone(&self.addresses),
            timings: Arc::clone(ctx.timings()),
        };
        let observer = Arc::new(Observer {
            about,
            member: self.channels.member.subscribe(),
            published: self.args.published.clone(),
            raft: self.addresses.raft.subscribe(),
            peers: self.channels.peers.subscribe(),
            backend: Arc::new(backend),
            timings: Arc::clone(ctx.timings()),
            records: Records::default(),
        });
        ctx.spawn_child::<Monitor>("monitor", Arc::clone(&observer), Restart::Forever)?;
        let args = http::Args {
            observer,
            socket: settings.socket.clone(),
            bound: watch::Sender::new(None),
            entrance: self.entrance.clone(),
        };
        ctx.spawn_child::<Http>("http", args, Restart::OnCrash)?;
        Ok(())
    }
}
