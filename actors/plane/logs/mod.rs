//! Captures containers' output: one child per stream.
//!
//! - owns: the captures; publishes how far it is with the tables and which streams are drained
//! - messages from: the tables (a watch: what it missed while it was down it sees when it starts), its children
//! - fails when: a child can't be started
//! - restarted by: the plane's root

mod stream;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mill_drivers_telemetry::logs::{Logs, StreamName};
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tokio::sync::watch;
use tracing::debug;

use crate::kit::{self, ActorContext, Address, Crash, Restart};
use crate::plane::{LogStream, Tables};
use stream::Reader;

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(super) enum Msg {
    /// There are other tables than before.
    Tables,
    /// A stream whose container is gone has nothing more to read.
    Drained(StreamName),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// The revision whose streams are those it captures.
    pub revision: u64,
    /// Streams of it that have ended and have nothing more to read.
    pub drained: BTreeSet<StreamName>,
}

#[derive(Clone)]
pub(super) struct Args {
    pub logs: Arc<dyn Logs>,
    pub(crate) tables: watch::Receiver<Arc<Tables>>,
    pub progress: watch::Sender<Progress>,
}

/// A stream under capture.
struct CapturedStream {
    reader: Address<stream::Msg>,
    ended: Arc<AtomicBool>,
}

pub(super) struct Readers {
    args: Args,
    captured: BTreeMap<StreamName, CapturedStream>,
}

impl Readers {
    /// Captures what the tables say, and nothing else.
    fn converge(&mut self, ctx: &ActorContext<Self>) -> Result<(), Crash> {
        let tables = Arc::clone(&self.args.tables.borrow_and_update());
        let wanted: BTreeMap<&StreamName, &LogStream> =
            tables.streams.iter().map(|stream| (&stream.name, stream)).collect();
        let gone = |name: &StreamName, captured: &CapturedStream| match wanted.get(name) {
            None => true,
            // Begun anew under the same name: a start that failed is tried again.
            Some(stream) => !stream.ended && captured.ended.load(Ordering::Acquire),
        };
        let gone: Vec<StreamName> = self
            .captured
            .iter()
            .filter(|(name, captured)| gone(name, captured))
            .map(|(name, _)| name.clone())
            .collect();
        for name in &gone {
            debug!(stream = %name, "no longer captured");
            self.captured.remove(name);
            ctx.stop_child(&name.to_string());
        }
        for stream in &tables.streams {
            match self.captured.get(&stream.name) {
                Some(captured) if stream.ended && !captured.ended.swap(true, Ordering::AcqRel) => {
                    // One that is between two lives sees it when it starts.
                    let _ = captured.reader.tell(stream::Msg::Ended);
                }
                Some(_) => {}
                None => {
                    let captured = self.capture(ctx, stream)?;
                    self.captured.insert(stream.name.clone(), captured);
                }
            }
        }
        // Before there are tables, it isn't known which logs are wanted.
        if tables.revision > 0 {
            self.args.logs.keep_only(&wanted.keys().map(ToString::to_string).collect());
        }
        self.args.progress.send_modify(|progress| {
            progress.revision = tables.revision;
            progress.drained.retain(|name| wanted.contains_key(name) && !gone.contains(name));
        });
        Ok(())
    }

    fn capture(&self, ctx: &ActorContext<Self>, stream: &LogStream) -> Result<CapturedStream, Crash> {
        let ended = Arc::new(AtomicBool::new(stream.ended));
        let args = stream::Args {
            name: stream.name.clone(),
            fifo: stream.fifo.clone(),
            ended: Arc::clone(&ended),
            logs: self.args.logs.clone(),
            readers: ctx.address(),
        };
        // One stream's trouble is its own.
        let reader = ctx.spawn_child::<Reader>(stream.name.to_string(), args, Restart::Forever)?;
        Ok(CapturedStream { reader, ended })
    }

    fn drained(&self, name: StreamName) {
        let ended = self.captured.get(&name).is_some_and(|captured| captured.ended.load(Ordering::Acquire));
        if ended {
            self.args.progress.send_modify(|progress| {
                progress.drained.insert(name);
            });
        }
    }
}

impl kit::Actor for Readers {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        // What an earlier life drained is drained again: its streams are captured anew.
        args.progress.send_modify(|progress| progress.drained.clear());
        ctx.watch(args.tables.clone(), || Msg::Tables);
        let mut state = Self { args, captured: BTreeMap::new() };
        state.converge(ctx)?;
        Ok(state)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Tables => self.converge(ctx)?,
            Msg::Drained(name) => self.drained(name),
        }
        Ok(())
    }

    fn observe(&self) -> Value {
        let progress = self.args.progress.borrow();
        json!({
            "revision": progress.revision,
            "streams": self.captured.len(),
            "drained": progress.drained.len(),
        })
    }
}
