//! Keeps the tables that the daemon last sent to the data plane, also across restarts of the data plane.
//!
//! - owns: the tables, in memory and on disk; publishes them to the data plane's other actors
//! - messages from: the data plane's RPC server
//! - fails when: the disk doesn't return the stored tables. Tables that can't be stored are used all the same.
//!   Damaged tables are no failure: the daemon sends them again
//! - restarted by: the data plane's root

use std::sync::Arc;

use mill_drivers_system::process::{AtomicFile, ProcessError};
use mill_rpc::v1;
use prost::Message as _;
use serde_json::{Value, json};
use strum::IntoStaticStr;
use thiserror::Error;
use tokio::sync::watch;
use tracing::{info, warn};

use crate::kit::{self, ActorContext, Crash, Reply};
use crate::plane::{Tables, UnreadableTables};

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(super) enum Msg {
    /// The daemon has new tables; told their revision when they are on disk and published.
    Set { tables: v1::Tables, reply: Reply<Result<u64, SetError>> },
}

#[derive(Debug, Error)]
pub(super) enum SetError {
    /// Older than what is there: they were overtaken on their way. Those stay.
    #[error("tables of revision {offered} are older than those installed, {installed}")]
    Stale { offered: u64, installed: u64 },
    /// Of another version. The old ones stay.
    #[error("the tables can't be decoded")]
    Unreadable {
        /// Reason that the tables can't be read.
        source: UnreadableTables,
    },
    /// Followed, and not written: acknowledged tables must be there after a restart.
    #[error("the tables are in use, but can't be saved")]
    Disk {
        /// The disk's reason.
        source: ProcessError,
    },
}

#[derive(Clone)]
pub(super) struct Args {
    pub kept: AtomicFile,
    pub(crate) published: watch::Sender<Arc<Tables>>,
}

pub(super) struct Keeper {
    args: Args,
}

impl Keeper {
    async fn set(&self, wire: &v1::Tables) -> Result<u64, SetError> {
        let mut tables = Tables::try_from(wire).map_err(|source| SetError::Unreadable { source })?;
        let before = Arc::clone(&self.args.published.borrow());
        let (offered, installed) = (tables.revision, before.revision);
        if offered < installed {
            return Err(SetError::Stale { offered, installed });
        }
        // A daemon that has just started doesn't know routes and names yet.
        tables.ingress = tables.ingress.or_else(|| before.ingress.clone());
        tables.dns = tables.dns.or_else(|| before.dns.clone());
        tables.probes = tables.probes.or_else(|| before.probes.clone());
        let bytes = v1::Tables::from(&tables).encode_to_vec();
        // Containers that have started meanwhile mustn't wait for room on a disk.
        self.args.published.send_replace(Arc::new(tables));
        let kept = self.args.kept.write(bytes).await;
        kept.map_err(|source| SetError::Disk { source })?;
        Ok(offered)
    }
}

impl kit::Actor for Keeper {
    type Msg = Msg;
    type Args = Args;

    async fn start(_me: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        match load(&args.kept).await? {
            Some(tables) => {
                info!(revision = tables.revision, streams = tables.streams.len(), "tables found");
                args.published.send_replace(Arc::new(tables));
            }
            None => info!("no tables yet"),
        }
        Ok(Self { args })
    }

    async fn handle(&mut self, _me: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Set { tables, reply } => reply.send(self.set(&tables).await),
        }
        Ok(())
    }

    fn observe(&self) -> Value {
        json!({ "revision": self.args.published.borrow().revision })
    }
}

async fn load(kept: &AtomicFile) -> Result<Option<Tables>, ProcessError> {
    let bytes = match kept.read().await {
        Ok(Some(bytes)) => bytes,
        Ok(None) => return Ok(None),
        Err(error @ ProcessError::Damaged { .. }) => {
            warn!(%error, "tables are lost, the daemon will send them again");
            return Ok(None);
        }
        Err(error) => return Err(error),
    };
    let decoded = v1::Tables::decode(bytes.as_slice()).ok();
    let tables = decoded.as_ref().and_then(|wire| Tables::try_from(wire).ok());
    if tables.is_none() {
        warn!("ignoring tables of another version; the daemon will send new ones");
    }
    Ok(tables)
}
