//! Allocs are placed, stopped, reported and forgotten.

use std::collections::BTreeMap;
use std::sync::Arc;

use mill_model::node::device_kind;
use mill_model::spec::DeviceRequest;
use mill_model::{AllocId, AllocStatus, NodeId, Phase, Resources};

use crate::alloc::{Alloc, StopReason};
use crate::cluster::{Cluster, Runnable};
use crate::command::{ApplyResult, CommandOutput, NewAlloc};
use crate::event::EventKind;
use crate::invariants::ChangedState;
use crate::node::Node;
use crate::rejected::Rejected;

impl Cluster {
    pub(super) fn place_allocs(&mut self, allocs: Vec<NewAlloc>, touched: &mut ChangedState) -> ApplyResult {
        let mut reserved: BTreeMap<NodeId, Resources> = BTreeMap::new();
        for new in allocs {
            if self.allocs.contains_key(&new.id) {
                return Err(Rejected::AllocExists(new.id));
            }
            let Some(runnable) = self.runnables.get(&new.version.hash) else {
                return Err(Rejected::VersionUnknown(new.id));
            };
            let pins = &runnable.container().pins;
            if let Some(pin) = pins.iter().find(|pin| self.sealed(pin).is_none()) {
                return Err(Rejected::SecretGone(pin.clone()));
            }
            if !self.may_be_placed(&new) {
                return Err(Rejected::NoSuchTask(new.id));
            }
            let node = self.nodes.get(&new.node).ok_or(Rejected::NoSuchNode(new.node))?;
            let wanted = runnable.container().reservation();
            let sum = reserved.entry(new.node).or_default();
            let devices = self.choose_devices(node, &runnable.container().options.cdi_devices);
            let Some(devices) = devices.filter(|_| node.free().minus(*sum).holds(&wanted)) else {
                return Err(Rejected::NoCapacity { node: new.node, alloc: new.id });
            };
            *sum = sum.plus(wanted);
            let is_task = matches!(runnable, Runnable::Task(_));
            let runnable = runnable.clone();
            self.mount_volumes(&new, runnable.container())?;
            let mut alloc = Alloc { devices, ..self.placed(new, wanted, is_task) };
            if runnable.container().options.network.is_private() {
                alloc.address = self.assign_address(alloc.node);
            }
            alloc.network_of =
                runnable.container().network_owner().and_then(|owner| self.choose_owner(&alloc, owner));
            if !is_task {
                self.inherit_layer(&mut alloc);
                alloc.anonymous_volumes = self.attach_anonymous_volumes(&alloc, runnable.container())?;
                self.prepare_replacement(&mut alloc);
            }
            self.insert_alloc(alloc, touched);
        }
        for (id, sum) in reserved {
            self.reserve(id, |reserved| reserved.plus(sum));
        }
        Ok(CommandOutput::Plain)
    }

    /// The first free devices of each kind. `None` if too few are free.
    fn choose_devices(&self, node: &Node, wanted: &[DeviceRequest]) -> Option<Vec<String>> {
        let mut chosen = vec![];
        for DeviceRequest { kind, count } in wanted {
            let mut free = self.free_devices(node).filter(|device| device_kind(device) == kind);
            for _ in 0..*count {
                chosen.push(free.next()?.to_owned());
            }
        }
        Some(chosen)
    }

    fn placed(&self, new: NewAlloc, resources: Resources, is_task: bool) -> Alloc {
        let status = AllocStatus::pending(new.id.clone(), self.time);
        Alloc {
            id: new.id,
            workload: new.workload,
            is_task,
            index: new.index,
            version: new.version,
            node: new.node,
            deploy: new.deploy,
            placed_at: self.time,
            resources,
            devices: vec![],
            address: None,
            network_of: None,
            anonymous_volumes: vec![],
            layer_of: None,
            seeded_from: None,
            is_layer_retained: false,
            completion: None,
            awaits_dependencies: false,
            stop: None,
            status,
        }
    }

    fn insert_alloc(&mut self, alloc: Alloc, touched: &mut ChangedState) {
        touched.nodes.insert(alloc.node);
        self.record(EventKind::AllocPlaced {
            deploy: alloc.deploy,
            workload: alloc.workload.clone(),
            alloc: alloc.id.clone(),
            node: alloc.node,
        });
        self.put_alloc(alloc);
    }

    fn reserve(&mut self, node: NodeId, change: impl FnOnce(Resources) -> Resources) {
        if let Some(node) = self.nodes.get_mut(&node) {
            node.reserved = change(node.reserved);
        }
    }

    pub(crate) fn stop_allocs(&mut self, allocs: &[AllocId], reason: StopReason) -> ApplyResult {
        for id in allocs {
            let Some(alloc) = self.allocs.get(id).filter(|alloc| alloc.is_wanted()) else { continue };
            let (deploy, workload) = (alloc.deploy, alloc.workload.clone());
            let is_layer_retained = self.has_heir(alloc, reason);
            let completion = if reason == StopReason::Moved { self.completion_to_keep(alloc) } else { None };
            let stopping =
                Alloc { stop: Some(reason), is_layer_retained, completion, ..alloc.as_ref().clone() };
            self.note_last_use(&stopping);
            self.put_alloc(stopping);
            self.record(EventKind::AllocStopping { deploy, workload, alloc: id.clone(), reason });
        }
        Ok(CommandOutput::Plain)
    }

    pub(super) fn report_allocs(
        &mut self,
        node: NodeId,
        statuses: Vec<AllocStatus>,
        touched: &mut ChangedState,
    ) -> ApplyResult {
        if !self.nodes.contains_key(&node) {
            return Err(Rejected::NoSuchNode(node));
        }
        for status in statuses {
            self.report_alloc(node, status, touched);
        }
        Ok(CommandOutput::Plain)
    }

    fn report_alloc(&mut self, node: NodeId, status: AllocStatus, touched: &mut ChangedState) {
        let Some(known) = self.allocs.get(&status.id).filter(|alloc| alloc.node == node) else { return };
        let stale = status.revision <= known.status.revision || status.incarnation < known.status.incarnation;
        if stale || known.status.phase.is_terminal() {
            return;
        }
        let ill = status.ailment.is_some() && known.status.ailment.is_none();
        let news =
            status.phase != known.status.phase || status.incarnation != known.status.incarnation || ill;
        let was_lost = known.status.phase == Phase::Lost;
        let updated = Alloc { status, ..known.as_ref().clone() };
        if was_lost && news {
            self.rebalance_after_return();
        }
        if news {
            self.record(changed(&updated));
        }
        if news && updated.status.phase == Phase::Healthy && updated.is_wanted() && !updated.is_task {
            self.protect_old_version(&updated);
        }
        if updated.status.phase.is_terminal() {
            let freed = updated.resources;
            self.reserve(node, |reserved| reserved.minus(freed));
        } else {
            self.take_ports_from_others(&updated);
        }
        touched.nodes.insert(node);
        self.put_alloc(updated);
    }

    /// A port is used again before the report of its release arrives: its owner's newer word wins.
    fn take_ports_from_others(&mut self, taker: &Alloc) {
        let taken = |alloc: &Alloc| {
            let mapped =
                |other: &Alloc| other.status.ports.iter().map(|port| port.mapped).collect::<Vec<_>>();
            let mine = mapped(taker);
            mapped(alloc).iter().any(|port| mine.contains(port))
        };
        let losers: Vec<Arc<Alloc>> = match taker.status.ports.is_empty() {
            true => vec![],
            false => self
                .allocs_on(taker.node)
                .filter(|alloc| alloc.id != taker.id && alloc.is_live() && taken(alloc))
                .cloned()
                .collect(),
        };
        for loser in losers {
            let mut loser = loser.as_ref().clone();
            loser.status.ports.clear();
            self.put_alloc(loser);
        }
    }

    pub(super) fn forget_allocs(&mut self, allocs: &[AllocId]) -> ApplyResult {
        for id in allocs {
            if let Some(alloc) = self.allocs.get(id).filter(|alloc| !alloc.is_live()).cloned() {
                self.note_last_writes(&alloc);
                self.drop_alloc(id);
                self.spawns.remove(id);
            }
            if self.spawns.get(id).is_some_and(|spawn| spawn.called_off_at.is_some()) {
                self.spawns.remove(id);
            }
        }
        self.prune_runnables();
        Ok(CommandOutput::Plain)
    }
}

pub(super) fn changed(alloc: &Alloc) -> EventKind {
    let status = &alloc.status;
    let failure = match status.phase {
        Phase::Waiting | Phase::Stopped | Phase::Failed => {
            status.last_end.as_ref().and_then(|end| end.failure.clone())
        }
        _ => status.ailment.clone(),
    };
    EventKind::AllocChanged {
        deploy: alloc.deploy,
        workload: alloc.workload.clone(),
        alloc: alloc.id.clone(),
        phase: status.phase,
        incarnation: status.incarnation,
        failure,
        stopping: alloc.stop.is_some(),
    }
}
