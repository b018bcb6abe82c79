//! Models the two daemons of a mirror, the replicated agreement, a writer, and faults.

use mill_fsm::mirror::{MirrorPhase, MirrorStep, Pair};
use mill_model::NodeId;
use mill_model::mirror::{DeviceState, DiskState, Link, MirrorEpoch};

use super::super::decision::{Action, Facts, Memory, Obstacle, decide};
use super::super::drbd_model::{self as drbd, Device, Replica};
use super::event::{Event, Fault, Omission};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct World {
    pub(super) pair: Pair,
    /// True once a node has served or spread stale data while the other one had all, or one fault has destroyed a write.
    pub(super) has_lost_a_write: bool,
    copies: [Replica; 2],
    daemons: [Daemon; 2],
    wish: Wish,
    pub(super) faults: u8,
    /// The node whose disk was restored to a snapshot of the present epoch. Only its peer's running device reveals that.
    reverted: Option<usize>,
    /// A snapshot of the node that has shut down last, from the time in which it was off.
    snapshot: Option<(usize, Replica)>,
    omission: Option<Omission>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
struct Daemon {
    /// `None` until it has caught up.
    view: Option<Pair>,
    memory: Memory,
    /// It has chosen this action in that view, and for a request also sent it.
    action: Option<(Action, Pair)>,
    /// A request for which nothing waits any more.
    late_request: Option<(MirrorStep, Pair)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Wish {
    None,
    NewPlan,
    Switch,
}

impl World {
    /// The first node has the data, and has just been told of the mirror.
    pub(super) fn new(omission: Option<Omission>) -> Self {
        Self {
            pair: Pair {
                epoch: MirrorEpoch(1),
                primary: id(0),
                secondary: Some(id(1)),
                phase: MirrorPhase::Left,
                primary_epoch: MirrorEpoch(0),
            },
            has_lost_a_write: false,
            copies: [Replica::new(true), Replica::new(false)],
            daemons: [Daemon::default(); 2],
            wish: Wish::None,
            faults: 0,
            reverted: None,
            snapshot: None,
            omission,
        }
    }

    pub(super) fn is_serving(&self) -> bool {
        (0..2).any(|node| self.pair.primary == id(node) && self.can_write(node))
    }

    pub(super) fn resumes(&self, node: usize) -> bool {
        self.choose(node, false).is_some_and(|(action, _)| action == Action::Resume)
    }

    pub(super) fn events(&self, faults_max: u8) -> Vec<Event> {
        let mut events = vec![];
        // Both disks have lost a write, which no rule can prevent.
        if !self.copies[0].has_all && !self.copies[1].has_all {
            return events;
        }
        for node in 0..2 {
            self.add_progress(node, &mut events);
            if self.faults < faults_max {
                self.add_faults(node, &mut events);
            }
        }
        events
    }

    pub(super) fn after(mut self, event: Event) -> Self {
        match event {
            Event::CatchUp(node) => self.daemons[node].view = Some(self.pair),
            Event::Decide(node) => self.daemons[node].action = self.choose(node, false),
            Event::TimeOut(node) => self.daemons[node].action = self.choose(node, true),
            Event::Act(node) => self.act(node),
            Event::CommitLateRequest(node) => {
                if let Some((step, view)) = self.daemons[node].late_request.take() {
                    self.commit(node, step, view);
                }
            }
            Event::NoticeLostPeer(node) => self.copies[node].lose_link(Link::Waiting),
            Event::Handshake(node) => {
                let (source, target) = self.both(node);
                if drbd::handshake(source, target) {
                    let is_lost = target.has_all && !source.has_all;
                    target.miss_write();
                    self.has_lost_a_write |= is_lost;
                    self.snapshot.iter_mut().for_each(|(_, copy)| copy.miss_copy());
                }
            }
            Event::FinishCopy(node) => {
                let (source, target) = self.both(node);
                drbd::finish_copy(source, target);
            }
            Event::Write(node) => self.write(node),
            Event::Fault(fault) => self.suffer(fault),
        }
        drbd::exchange_states(&mut self.copies);
        self.has_lost_a_write |= self.faults <= 1 && !self.copies[0].has_all && !self.copies[1].has_all;
        self.renumber_epochs();
        self
    }

    /// Only the order of epochs matters, so states that differ in their numbers are the same.
    fn renumber_epochs(&mut self) {
        let mut epochs = vec![&mut self.pair.epoch, &mut self.pair.primary_epoch];
        let snapshot = self.snapshot.iter_mut().map(|(_, copy)| copy);
        epochs.extend(self.copies.iter_mut().chain(snapshot).map(|copy| &mut copy.epoch));
        for Daemon { view, memory, action, late_request } in &mut self.daemons {
            let of_requests =
                action.iter_mut().map(|it| &mut it.1).chain(late_request.iter_mut().map(|it| &mut it.1));
            for pair in view.iter_mut().chain(of_requests) {
                epochs.extend([&mut pair.epoch, &mut pair.primary_epoch]);
            }
            if let Memory::Closed(epoch) = memory {
                epochs.push(epoch);
            }
        }

        // Zero stands for none, and stays.
        let used = epochs.iter().fold(1_u64, |used, epoch| used | 1 << epoch.0);
        for epoch in epochs {
            epoch.0 = (used & ((1 << epoch.0) - 1)).count_ones().into();
        }
    }

    fn add_progress(&self, node: usize, events: &mut Vec<Event>) {
        let daemon = &self.daemons[node];
        let (own, peer) = (&self.copies[node], &self.copies[1 - node]);
        let may_connect = own.link() == Link::Waiting && peer.link() == Link::Waiting;
        let is_connected = own.is_connected() && peer.is_connected();
        let possible = [
            (daemon.view != Some(self.pair), Event::CatchUp(node)),
            (daemon.action.is_some(), Event::Act(node)),
            (daemon.late_request.is_some(), Event::CommitLateRequest(node)),
            (own.is_connected() && !peer.is_connected(), Event::NoticeLostPeer(node)),
            (may_connect && (own.is_primary() || !peer.is_primary()), Event::Handshake(node)),
            (
                is_connected && own.has_disk(DiskState::Complete) && peer.has_disk(DiskState::Incomplete),
                Event::FinishCopy(node),
            ),
            (self.choose(node, false).is_some(), Event::Decide(node)),
            (
                own.link() == Link::Waiting && self.is_peer_gone(node) && self.waits_for_timer(node),
                Event::TimeOut(node),
            ),
            (self.wish != Wish::Switch && self.can_write(node), Event::Write(node)),
        ];
        events.extend(possible.into_iter().filter(|(is_possible, _)| *is_possible).map(|(_, event)| event));
    }

    fn add_faults(&self, node: usize, events: &mut Vec<Event>) {
        let (own, peer) = (&self.copies[node], &self.copies[1 - node]);
        let is_primary = self.pair.primary == id(node);
        let is_in_sync = self.pair.phase == MirrorPhase::InSync;
        // A restored primary that nothing reveals is a stated limit. So its peer must stay up until it has taken over.
        let may_fail = self.reverted != Some(1 - node);
        let is_covered =
            is_in_sync && own.is_connected() && peer.is_connected() && peer.has_disk(DiskState::Complete);
        let has_copy = peer.has_all && (!is_primary || self.pair.primary_epoch > MirrorEpoch(0));
        let has_snapshot = self.snapshot.is_some_and(|(of, _)| of == node);
        let is_alone =
            self.pair.phase == MirrorPhase::Alone && own.link() == Link::Closed && self.can_write(node);
        let possible = [
            (may_fail, Fault::PowerCut(node)),
            (may_fail && own.is_connected(), Fault::Reboot(node)),
            (true, Fault::KillDaemon(node)),
            (may_fail && own.device.is_some() && !own.has_disk(DiskState::Failed), Fault::FailDisk(node)),
            (own.is_connected() && peer.is_connected(), Fault::BreakConnection(node)),
            (self.waits_for_timer(node), Fault::EarlyTimeOut(node)),
            (may_fail && has_copy && (is_covered || self.faults > 0), Fault::RestoreEarlierEpoch(node)),
            (may_fail && is_covered, Fault::RestorePresentEpoch(node)),
            (may_fail && !is_primary && has_copy && has_snapshot, Fault::RestoreShutdown(node)),
            (is_primary && is_alone && self.daemons[node].action.is_none(), Fault::VisitThirdNode(node)),
            (is_primary && self.wish == Wish::None, Fault::ChangePlan),
            (is_primary && self.wish == Wish::None && is_in_sync, Fault::BeginSwitch),
        ];
        events.extend(
            possible.into_iter().filter(|(is_possible, _)| *is_possible).map(|(_, it)| Event::Fault(it)),
        );
    }

    /// Returns true if the node's peer won't connect in this epoch, however long the node waits.
    fn is_peer_gone(&self, node: usize) -> bool {
        let peer = &self.copies[1 - node];
        let is_yet_to_connect = peer.device.is_some() && peer.epoch < self.pair.epoch;
        peer.link() == Link::Closed && !is_yet_to_connect
    }

    fn waits_for_timer(&self, node: usize) -> bool {
        self.choose(node, false).is_none() && self.choose(node, true).is_some()
    }

    /// Returns `None` if the daemon is busy, or would wait.
    fn choose(&self, node: usize, is_overdue: bool) -> Option<(Action, Pair)> {
        let daemon = &self.daemons[node];
        let pair = daemon.view.filter(|_| daemon.action.is_none())?;
        let mut copy = self.copies[node];
        let mut facts = Facts {
            pair,
            node: id(node),
            copies: &[],
            memory: daemon.memory,
            needs_change: self.wish == Wish::NewPlan,
            is_handing_over: self.wish == Wish::Switch,
            may_take_over: true,
            is_overdue,
        };
        let is_copying_alone =
            pair.phase == MirrorPhase::Copying && copy.is_primary() && copy.link() == Link::Closed;
        match self.omission {
            Some(Omission::ConnectsTwice) if is_copying_alone => copy.epoch = pair.primary_epoch,
            Some(Omission::LeavesWhenAhead) => copy.is_ahead = false,
            Some(Omission::IgnoresEarlierEpoch) => facts.pair.primary_epoch = MirrorEpoch(0),
            Some(Omission::ResumesInAnyEpoch) if copy.is_clean => facts.pair.primary_epoch = copy.epoch,
            _ => {}
        }

        let copies = [copy.inspect()];
        facts.copies = &copies;
        let mut action = decide(&facts);
        if action == Action::Blocked(Obstacle::Secondary) && self.omits(Omission::StartsWithoutSecondary) {
            facts.pair.phase = MirrorPhase::Left;
            action = decide(&facts);
        }
        (!matches!(action, Action::Wait | Action::Blocked(_))).then_some((action, pair))
    }

    /// Does what the driver does for an action.
    fn act(&mut self, node: usize) {
        let Some((action, view)) = self.daemons[node].action.take() else { return };
        let epoch = view.epoch;
        let is_primary = view.primary == id(node);
        match action {
            Action::Wait | Action::Blocked(_) => {}
            Action::Ask(step) => {
                let is_accepted = self.commit(node, step, view) || self.omits(Omission::IgnoresRefusal);
                if !self.omits(Omission::IgnoresRefusal) {
                    self.daemons[node].view = Some(self.pair);
                }
                if !is_accepted {
                    return;
                }
            }
            Action::Close => self.close(node, is_primary.then_some(epoch)),
            Action::Serve => self.copies[node].serve(),
            Action::Connect if is_primary => self.copies[node].connect(epoch),
            Action::Connect | Action::Resume => self.receive(node, epoch, action == Action::Resume),
            Action::Release => self.copies[node].change(|state| state.is_primary = false),
            Action::Stop => {
                if self.omits(Omission::ResumesContainers) && self.copies[node].has_disk(DiskState::Complete)
                {
                    self.copies[node].lose_link(Link::Closed);
                    self.write(node);
                }
                self.copies[node].device = None;
            }
        }
        self.daemons[node].memory = Memory::after(action, epoch);
    }

    fn close(&mut self, node: usize, mark: Option<MirrorEpoch>) {
        let stays_connected = self.omits(Omission::StaysConnected);
        let keeps_cache = self.omits(Omission::KeepsCache);
        let own = &mut self.copies[node];
        if !stays_connected {
            own.lose_link(Link::Closed);
        }
        if !keeps_cache {
            own.flush();
        }
        if let Some(epoch) = mark {
            own.mark(epoch);
        }
    }

    fn receive(&mut self, node: usize, epoch: MirrorEpoch, resumes: bool) {
        let always_keeps = self.omits(Omission::KeepsMetadata);
        let keeps_device = resumes || self.omits(Omission::KeepsDeviceInAnyEpoch);
        let own = &mut self.copies[node];
        own.prepare_to_receive(
            keeps_device,
            resumes && own.is_clean || always_keeps && own.epoch > MirrorEpoch(0),
        );
        own.connect(epoch);
    }

    fn commit(&mut self, node: usize, step: MirrorStep, view: Pair) -> bool {
        let accepts_late = self.omits(Omission::AcceptsLateRequests);
        let epoch = if accepts_late { self.pair.epoch } else { view.epoch };
        let Some(pair) = self.pair.after(id(node), epoch, view.phase, step) else { return false };
        if step == MirrorStep::ContinueAlone || self.wish == Wish::Switch && pair.phase != MirrorPhase::InSync
        {
            self.wish = Wish::None;
        }
        if step == MirrorStep::Promote {
            self.reverted = None;
        }
        self.pair = pair;
        for daemon in &mut self.daemons {
            daemon.late_request.take_if(|(_, view)| view.epoch < pair.epoch && !accepts_late);
        }
        true
    }

    fn can_write(&self, node: usize) -> bool {
        self.copies[node].can_write(&self.copies[1 - node])
    }

    fn write(&mut self, node: usize) {
        let (own, peer) = self.both(node);
        let is_stale = own.write(peer);
        self.has_lost_a_write |= is_stale;
        self.snapshot.iter_mut().for_each(|(_, copy)| copy.miss_write());
    }

    fn suffer(&mut self, fault: Fault) {
        self.faults += 1;
        match fault {
            Fault::PowerCut(node) => self.boot(node),
            Fault::Reboot(node) => {
                self.copies[node].shut_down();
                self.boot(node);
                self.snapshot = Some((node, self.copies[node])).filter(|(_, copy)| copy.is_clean);
            }
            Fault::RestoreShutdown(node) => {
                self.boot(node);
                self.copies[node] = self.snapshot.take().map_or(self.copies[node], |(_, copy)| copy);
            }
            Fault::KillDaemon(node) => self.restart_daemon(node),
            Fault::FailDisk(node) => self.copies[node].change(|state| state.disk = DiskState::Failed),
            Fault::BreakConnection(node) => self.copies[node].lose_link(Link::Waiting),
            Fault::EarlyTimeOut(node) => self.daemons[node].action = self.choose(node, true),
            Fault::RestoreEarlierEpoch(node) => {
                self.boot(node);
                self.copies[node] = Replica::new(false);
            }
            Fault::RestorePresentEpoch(node) => {
                self.boot(node);
                self.copies[node] = Replica { epoch: self.copies[node].epoch, ..Replica::new(false) };
                self.reverted = (self.pair.primary == id(node)).then_some(node);
            }
            Fault::VisitThirdNode(node) => {
                self.copies[1 - node].miss_copy();
                self.snapshot.iter_mut().for_each(|(_, copy)| copy.miss_copy());
                // Each change of the secondary begins an epoch.
                for _ in 0..2 {
                    self.copies[node].mark(self.pair.epoch);
                    self.commit(node, MirrorStep::ContinueAlone, self.pair);
                }
                self.daemons[node].view = Some(self.pair);
            }
            Fault::ChangePlan => self.wish = Wish::NewPlan,
            Fault::BeginSwitch => self.wish = Wish::Switch,
        }
    }

    fn boot(&mut self, node: usize) {
        let trusts_copy = self.omits(Omission::TrustsCopyAfterBoot);
        let own = &mut self.copies[node];
        let had_device = own.device.is_some() && !own.is_primary();
        own.lose_cache();
        if trusts_copy && had_device {
            let state = DeviceState { disk: DiskState::Complete, ..Device::NEW.state };
            own.device = Some(Device { state, ..Device::NEW });
        }
        self.restart_daemon(node);
    }

    fn restart_daemon(&mut self, node: usize) {
        let old = self.daemons[node];
        let late_request = match old.action {
            Some((Action::Ask(step), view)) => Some((step, view)),
            _ => old.late_request,
        };
        self.daemons[node] = Daemon { late_request, ..Daemon::default() };
    }

    /// Returns the node's copy, and its peer's.
    const fn both(&mut self, node: usize) -> (&mut Replica, &mut Replica) {
        let [first, second] = &mut self.copies;
        if node == 0 { (first, second) } else { (second, first) }
    }

    fn omits(&self, omission: Omission) -> bool {
        self.omission == Some(omission)
    }
}

const fn id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}
