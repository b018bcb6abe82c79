//! Removes containers, records and images that are no longer used. Runs periodically, and once a leader has sent all
//! its orders.

use std::collections::BTreeSet;

use mill_model::{AllocId, ContainerName, Incarnation, Phase};
use tracing::{debug, info, warn};

use super::{Agent, Msg};
use crate::images;
use crate::kit::ActorContext;
use crate::plane_link::OutputEvent;

#[derive(Debug, Default)]
pub struct LocalAllocs {
    /// Containers found on the node. `None` if they couldn't be listed.
    containers: Option<Vec<(AllocId, Incarnation)>>,
    records: Vec<AllocId>,
    volumes: Vec<AllocId>,
}

impl Agent {
    pub(super) fn sweep_later(&mut self, ctx: &ActorContext<Self>) {
        self.sweep_due = Some(ctx.send_after(ctx.timings().collect_every, Msg::Sweep));
    }

    /// Looks what there is; what of it is too much is decided when the answer is here, by what is known then.
    pub(super) fn clean_up(&mut self, ctx: &ActorContext<Self>) {
        let drivers = self.home.drivers.clone();
        let look = async move {
            let mut found = LocalAllocs::default();
            match drivers.containers.leftovers(&BTreeSet::new()).await {
                Ok(names) => {
                    let names = names.into_iter().map(|name| (name.alloc, name.incarnation));
                    found.containers = Some(names.collect());
                }
                Err(error) => debug!(%error, "containers can't be listed, a sweep tries again soon"),
            }
            match drivers.records.list().await {
                Ok(listed) => found.records = listed.into_iter().map(|listed| listed.alloc).collect(),
                Err(error) => warn!(%error, "records can't be listed"),
            }
            match drivers.scratch.leftovers(&BTreeSet::new()).await {
                Ok(allocs) => found.volumes = allocs.into_iter().collect(),
                Err(error) => warn!(%error, "ephemeral volumes can't be listed"),
            }
            found
        };
        self.sweeping = Some(ctx.spawn_task("look", look, Msg::Swept));
        if let Some(used) = self.node.images() {
            // That room may be between two lives; the next sweep comes.
            let _ = self.images.tell(images::Msg::Collect { used });
        }
        self.sweep_later(ctx);
    }

    /// Selects the allocs whose ephemeral volumes and writable layer no replica uses or waits for.
    fn unused_volumes(&self, mut allocs: Vec<AllocId>) -> Vec<AllocId> {
        let unknown = self.node.unknown(allocs.clone());
        let cluster = self.home.cluster.borrow();
        allocs.retain(|id| match cluster.allocs.get(id) {
            Some(alloc) if cluster.needs_layer(alloc) => false,
            Some(alloc) if alloc.status.phase == Phase::Stopped => true,
            _ => unknown.contains(id),
        });
        allocs
    }

    pub(super) fn swept(&mut self, ctx: &ActorContext<Self>, found: LocalAllocs) {
        let containers = match found.containers {
            Some(containers) => {
                self.failed_looks = 0;
                // That room may be between two lives; the next sweep comes.
                let _ = self.home.streams.tell(OutputEvent::All(self.node.outputs(&containers)));
                self.node.leftovers(&containers)
            }
            None => {
                self.failed_looks = self.failed_looks.saturating_add(1);
                self.sweep_due =
                    Some(ctx.send_after(ctx.timings().runtime_delay(self.failed_looks), Msg::Sweep));
                vec![]
            }
        };
        let records: Vec<AllocId> = self.node.unknown(found.records);
        let volumes = self.unused_volumes(found.volumes);
        let nothing = containers.is_empty() && records.is_empty() && volumes.is_empty();
        // What can't be removed takes its time, and must not keep the rest waiting: the last removal goes on.
        if nothing || self.removing.as_ref().is_some_and(|removing| !removing.is_finished()) {
            return;
        }
        let home = self.home.clone();
        let remove = async move {
            for (alloc, incarnation) in containers {
                let name = ContainerName { alloc, incarnation };
                match home.drivers.containers.remove(&name).await {
                    Ok(()) => {
                        info!(container = %name, "removed an orphaned container");
                        let _ = home.streams.tell(OutputEvent::Ended { name });
                    }
                    Err(error) => warn!(container = %name, %error, "a leftover can't be removed"),
                }
            }
            // After the containers that may use them.
            for alloc in volumes {
                match home.drivers.scratch.remove(&alloc).await {
                    Ok(()) => info!(%alloc, "removed orphaned ephemeral volumes"),
                    Err(error) => warn!(%alloc, %error, "ephemeral volumes can't be removed"),
                }
            }
            for alloc in records {
                info!(%alloc, "removed an orphaned alloc record");
                let _ = home.streams.tell(OutputEvent::Forget { alloc: alloc.clone() });
                if let Err(error) = home.drivers.records.remove(&alloc).await {
                    warn!(%alloc, %error, "a record can't be removed");
                }
            }
        };
        self.removing = Some(ctx.spawn_task("remove", remove, Msg::Done));
    }
}
