//! Renews leases through the log, kills the containers whose leases expire, and checks that no holder runs twice.

use std::collections::BTreeMap;

use mill_alloc::Exit;
use mill_consensus::ReadReady;
use mill_control::leases::may_renew;
use mill_model::{AllocId, Timestamp};

use crate::environment::{Container, Name};
use crate::world::{Event, SimResult, World, broken};

/// The renewals of one daemon.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    last_request: Timestamp,
    /// Confirmed reads: the index that must be applied, and the time of the request.
    confirmed: Vec<(u64, Timestamp)>,
    expiries: BTreeMap<AllocId, Timestamp>,
}

impl Leases {
    pub(super) fn confirm(&mut self, reads: Vec<ReadReady>) {
        for ReadReady { context, index } in reads {
            if let Some(time) = context.first_chunk() {
                self.confirmed.push((index, Timestamp(u64::from_be_bytes(*time))));
            }
        }
    }
}

impl World {
    pub(super) fn request_renewal(&mut self) -> SimResult {
        let is_due = self.daemon()?.leases.last_request.after(self.timings.lease_renewal) <= self.now;
        if is_due && !self.lease_holders()?.is_empty() {
            let now = self.now;
            let context = [now.0.to_be_bytes(), self.here.id.0.to_be_bytes()].concat();
            let daemon = self.daemon()?;
            if daemon.raft.replica.read_index(context).is_ok() {
                daemon.leases.last_request = now;
            }
        }
        Ok(())
    }

    pub(super) fn renew_leases(&mut self) -> SimResult {
        let daemon = self.daemon()?;
        let applied = daemon.raft.applied;
        let ready = daemon.leases.confirmed.extract_if(.., |(index, _)| *index <= applied);
        let Some(requested) = ready.map(|(_, requested)| requested).max() else { return Ok(()) };

        let expiry = requested.after(self.timings.lease_duration);
        for alloc in self.lease_holders()? {
            let daemon = self.daemon()?;
            if may_renew(&daemon.raft.cluster, &alloc) {
                daemon.leases.expiries.insert(alloc.clone(), expiry);
                let own = self.here.runtime.containers.iter_mut().filter(|(name, _)| name.0 == alloc);
                own.for_each(|(_, container)| container.lease = container.lease.max(Some(expiry)));
            }
        }
        Ok(())
    }

    /// Returns the expiry of an alloc's lease, or a time in the past if it had no renewal.
    pub(super) fn lease_of(&self, alloc: &AllocId) -> Timestamp {
        let known = self.here.daemon.as_ref().and_then(|daemon| daemon.leases.expiries.get(alloc));
        known.copied().unwrap_or_default()
    }

    /// Does the work of a container's first process.
    pub(crate) fn enforce_lease(&mut self, name: &Name) {
        let running = self.here.runtime.containers.get(name).filter(|container| container.is_running());
        match running.and_then(|container| container.lease) {
            Some(expiry) if expiry > self.now => self.at(expiry.0 - self.now.0, Event::Expiry(name.clone())),
            Some(_) => {
                self.tally.expired_leases += 1;
                self.note_expiry(&name.0);
                self.end_container(name, Exit::LeaseExpired);
            }
            None => {}
        }
    }

    /// Checks a container that has just started. A user who removes or recovers nodes vouches that the others are off.
    pub(super) fn judge_lease_of(&self, name: &Name) -> SimResult {
        let holds_lease = |container: &Container| container.is_running() && container.lease.is_some();
        let Some(new) = self.here.runtime.containers.get(name).filter(|it| holds_lease(it)) else {
            return Ok(());
        };
        let Some((_, cluster)) = self.truth.as_ref().filter(|(_, it)| !it.was_removed(self.here.id)) else {
            return Ok(());
        };
        for (node, other, container) in self.containers() {
            let is_twin = container.assignment.workload == new.assignment.workload
                && container.assignment.index == new.assignment.index;
            if other != name && is_twin && holds_lease(container) && !cluster.was_removed(node) {
                return broken(format!("{} starts while {} runs on {node} with a lease", name.0, other.0));
            }
        }
        Ok(())
    }

    fn lease_holders(&mut self) -> SimResult<Vec<AllocId>> {
        let actors = self.daemon()?.agent.actors.iter();
        let holders = actors.filter(|(_, actor)| actor.life.assignment().container.options.lease);
        Ok(holders.map(|(alloc, _)| alloc.clone()).collect())
    }
}
