//! Keeps ports mapped in the kernel.
//!
//! - owns: nothing that a crash would lose, because programs and entries belong to the kernel
//! - messages from: its own timer and task
//! - fails when: a check panics
//! - restarted by: the daemon's root, without limit; it then checks at once
//!
//! # Why
//!
//! The task that starts a container also adds the entries that map its ports. They outlive the daemon. Another
//! program that cleans up, or a person with `rm`, may still remove them. So the wanted state is compared with the
//! actual one at the start, after a version change, and now and then, always by the same check.

#[cfg(test)]
mod tests;

use std::time::Duration;

use mill_drivers::node_drivers::Drivers;
use mill_drivers_network::datapath::{DatapathError, DatapathRepair, Entry};
use mill_model::ContainerName;
use serde_json::{Value, json};
use strum::IntoStaticStr;
use tracing::{debug, info, warn};

use crate::kit::{Actor, ActorContext, Crash, TaskHandle, TaskPanicked, TimerHandle};

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    /// Time to look.
    Look,
    /// Result of a check and its repairs.
    Looked(Result<Result<DatapathReport, DatapathError>, TaskPanicked>),
    /// Opened ports, Docker's containers and the container network aren't followed any more.
    Lost(Result<DatapathError, TaskPanicked>),
}

#[derive(Debug)]
pub struct DatapathReport {
    entries: usize,
    mended: Vec<DatapathRepair>,
    /// Containers whose ports are mapped again.
    put: Vec<ContainerName>,
    /// Entries of cgroups that are gone.
    removed: Vec<ContainerName>,
}

#[derive(Clone)]
pub struct Args {
    /// The node's hands.
    pub drivers: Drivers,
}

pub struct Datapath {
    drivers: Drivers,
    /// As of the last look; `None` before the first.
    entries: Option<usize>,
    /// Things put right so far.
    mended: usize,
    trouble: Option<String>,
    looking: TaskHandle,
    following: Option<TaskHandle>,
    due: Option<TimerHandle>,
}

impl Actor for Datapath {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        let looking = look(ctx, &args.drivers);
        Ok(Self {
            drivers: args.drivers,
            entries: None,
            mended: 0,
            trouble: None,
            looking,
            following: None,
            due: None,
        })
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Look => self.looking = look(ctx, &self.drivers),
            Msg::Looked(seen) => {
                let mended = self.looked(seen?);
                // Maps that were made anew are empty.
                if mended || self.following.is_none() {
                    let drivers = self.drivers.clone();
                    let every = ctx.timings().datapath_every;
                    let follow = async move { follow(&drivers, every).await };
                    self.following = Some(ctx.spawn_task("follow", follow, Msg::Lost));
                }
                // At the start more may follow soon: the mesh's interface comes when another process has made it.
                let rest = if mended { ctx.timings().leader_round } else { ctx.timings().datapath_every };
                self.due = Some(ctx.send_after(rest, Msg::Look));
            }
            Msg::Lost(error) => {
                self.following = None;
                let error = mill_drivers_system::error_chain(&error?);
                warn!(
                    error,
                    "failed to watch for new ports, Docker containers and firewall changes; retrying"
                );
            }
        }
        Ok(())
    }

    fn observe(&self) -> Value {
        json!({ "entries": self.entries, "mended": self.mended, "trouble": self.trouble })
    }
}

fn look(ctx: &ActorContext<Datapath>, drivers: &Drivers) -> TaskHandle {
    let drivers = drivers.clone();
    ctx.spawn_task("look", async move { mend(&drivers).await }, Msg::Looked)
}

async fn follow(drivers: &Drivers, every: Duration) -> DatapathError {
    tokio::select! {
        error = drivers.datapath.follow_openings() => error,
        error = drivers.datapath.follow_docker() => error,
        error = drivers.datapath.follow_network(every) => error,
    }
}

/// Compares the wanted mappings with the kernel's and repairs them. The running containers are listed before the
/// mappings, because a container that starts in between gets its entry from the task that starts it.
async fn mend(drivers: &Drivers) -> Result<DatapathReport, DatapathError> {
    let datapath = &*drivers.datapath;
    let mended = datapath.reconcile().await?;
    let mut seen = DatapathReport { entries: 0, mended, put: vec![], removed: vec![] };
    if !datapath.mode().is_kernel() {
        return Ok(seen);
    }
    let wanted = drivers.containers.mapped().await;
    let found = datapath.entries().await?;
    seen.entries = found.len();
    let wanted = match wanted {
        Ok(wanted) => wanted,
        Err(error) => {
            debug!(%error, "containers can't be listed; their entries are compared later");
            return Ok(seen);
        }
    };
    for (name, mapping) in &wanted {
        let is_right = |entry: &Entry| entry.is_current && entry.mapping == *mapping;
        if found.get(name).is_some_and(is_right) {
            continue;
        }
        match datapath.put(name, mapping).await {
            Ok(()) => seen.put.push(name.clone()),
            // It has ended.
            Err(DatapathError::NoCgroup { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    for (name, _) in found.iter().filter(|(name, entry)| !entry.is_current && !wanted.contains_key(name)) {
        datapath.remove(name).await?;
        seen.removed.push(name.clone());
    }
    Ok(seen)
}

impl Datapath {
    /// Takes note of a look; whether anything had to be put right.
    fn looked(&mut self, seen: Result<DatapathReport, DatapathError>) -> bool {
        match seen {
            Ok(seen) => {
                for mended in &seen.mended {
                    info!(%mended, "repaired the port mapping setup");
                }
                for container in &seen.put {
                    warn!(%container, "restored a container's port mappings");
                }
                for container in &seen.removed {
                    info!(%container, "removed mapped ports of a container that is gone");
                }
                let entries = seen.entries.saturating_add(seen.put.len());
                self.entries = Some(entries.saturating_sub(seen.removed.len()));
                self.mended = self.mended.saturating_add(seen.mended.len()).saturating_add(seen.put.len());
                self.trouble = None;
                !seen.mended.is_empty()
            }
            Err(error) => {
                let error = mill_drivers_system::error_chain(&error);
                warn!(error, "failed to reconcile mapped ports; existing mappings are unchanged");
                self.trouble = Some(error);
                false
            }
        }
    }
}
