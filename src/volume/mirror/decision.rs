//! Chooses a node's next action in a mirror, from the replicated agreement and the state of its devices.
//!
//! DRBD holds back a primary's I/O when it loses a peer that had every write. Everything else is decided here, by these rules.
//! `model` checks them against every order of events, and fails without any one of them.
//!
//! 1. **Disconnect, then look, then ask.** A node asks to continue without its peer only after it has closed the connection,
//!    and has then found its own disk complete. While connected, the peer's disk may take writes that its own has failed.
//! 2. **A secondary writes its copy to disk before it asks.** DRBD acknowledges writes that are still in the secondary's cache.
//! 3. **A primary writes alone only after its own request has succeeded.** Its view of the agreement may be old.
//! 4. **A node connects once in each epoch.** After it has closed the connection, its request may still be on its way.
//! 5. **A copy is complete only while its device has run since it was filled.** After a boot, a secondary may lack its cache or be
//!    a restored snapshot. So it never takes over, and it is compared block by block, unless rule 10 applies.
//! 6. **After a boot, a primary waits for a secondary that was connected.** That may have writes which its own disk has failed.
//! 7. **A secondary with such writes doesn't leave.** It takes over, or a person decides.
//! 8. **A primary whose disk has an earlier epoch doesn't start.** It was restored from a snapshot.
//! 9. **A deposed primary kills its containers before it lets their writes end.** DRBD reports those as done.
//! 10. **A copy gets only the later changes if it has lost its connection or was shut down in sync, and only in the next epoch.** The
//!     primary has one bitmap, which a copy to any node clears, and none can have begun since. A snapshot from before the shutdown
//!     isn't clean, and a later restore comes too late.

use mill_fsm::mirror::{MirrorPhase, MirrorStep, Pair};
use mill_model::NodeId;
use mill_model::mirror::{CopyFiles, CopyState, DeviceState, DiskState, Link, MirrorEpoch};

#[derive(Debug, Clone, Copy)]
pub(super) struct Facts<'a> {
    /// At least as new as when the daemon started.
    pub(super) pair: Pair,
    pub(super) node: NodeId,
    /// One for each volume. They were read after the node's last action.
    pub(super) copies: &'a [CopyState],
    pub(super) memory: Memory,
    /// True if the plan or a size has changed.
    pub(super) needs_change: bool,
    /// True if the users have ended for a planned switch.
    pub(super) is_handing_over: bool,
    /// False if the users need a volume that the secondary lacks.
    pub(super) may_take_over: bool,
    /// True if the connection has been down for so long that the peer has had its chance to act, or the cluster has abandoned the primary.
    pub(super) is_overdue: bool,
}

/// The result of a node's last action. A new daemon has none.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Memory {
    #[default]
    Nothing,
    /// It has closed the connection of this epoch.
    Closed(MirrorEpoch),
    /// The cluster has let it write alone.
    Granted,
}

/// Most are a [`super::MirrorOperation`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Action {
    Wait,
    Blocked(Obstacle),
    Ask(MirrorStep),
    Close,
    Serve,
    Connect,
    /// As [`Self::Connect`], for a secondary whose intact devices and clean copies keep their metadata.
    Resume,
    Release,
    Stop,
}

/// A reason to wait that a person may have to remove.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Obstacle {
    /// The secondary may have newer data.
    Secondary,
    Unreadable,
    Missing,
    Outdated,
}

impl Memory {
    /// Returns the memory after an action has succeeded.
    pub(super) const fn after(action: Action, epoch: MirrorEpoch) -> Self {
        match action {
            Action::Close => Self::Closed(epoch),
            Action::Ask(MirrorStep::ContinueAlone | MirrorStep::Promote) => Self::Granted,
            _ => Self::Nothing,
        }
    }
}

pub(super) fn decide(facts: &Facts<'_>) -> Action {
    if facts.pair.primary == facts.node { as_primary(facts) } else { as_secondary(facts) }
}

fn as_primary(facts: &Facts<'_>) -> Action {
    let Facts { pair, memory, .. } = *facts;
    let is_whole = facts.all_devices(|device| device.disk == DiskState::Complete);
    let has_complete_peer = matches!(pair.phase, MirrorPhase::Copying | MirrorPhase::InSync)
        && !facts.copies.is_empty()
        && facts.all_devices(|device| peer_disk(device) == Some(DiskState::Complete));
    if has_complete_peer && let Some(action) = with_complete_peer(facts, is_whole) {
        return action;
    }

    if facts.copies.iter().any(is_broken) {
        return Action::Stop;
    }
    if memory == Memory::Granted {
        return Action::Serve;
    }
    if pair.phase.involves_secondary() && !is_whole {
        return Action::Blocked(Obstacle::Secondary);
    }
    if let Some(obstacle) = facts.copies.iter().find_map(|copy| data_obstacle(copy, pair)) {
        return Action::Blocked(obstacle);
    }

    match pair.phase {
        _ if memory == Memory::Closed(pair.epoch) => Action::Ask(MirrorStep::ContinueAlone),
        _ if needs_new_epoch(facts) => Action::Close,
        MirrorPhase::Ready => Action::Ask(MirrorStep::Start),
        MirrorPhase::Copying if facts.any_files(|files| files.epoch < pair.epoch) => Action::Connect,
        _ => Action::Wait,
    }
}

/// Returns `None` if the primary has a reason to leave its peer.
fn with_complete_peer(facts: &Facts<'_>, is_whole: bool) -> Option<Action> {
    let is_serving = facts.all_devices(|device| device.is_primary);
    if facts.pair.phase == MirrorPhase::Copying {
        // DRBD also calls a peer complete when the own disk fails just before the copy begins.
        is_whole.then_some(Action::Ask(MirrorStep::InSync))
    } else if !is_whole {
        // The secondary takes over.
        Some(Action::Wait)
    } else if facts.copies.iter().any(is_broken) {
        None
    } else if facts.is_handing_over {
        let is_released = facts.all_devices(|device| !device.is_primary);
        Some(if is_released { Action::Wait } else { Action::Release })
    } else {
        (is_serving && !facts.needs_change).then_some(Action::Wait)
    }
}

fn needs_new_epoch(facts: &Facts<'_>) -> bool {
    let epoch = facts.pair.epoch;
    let has_closed = |copy: &CopyState| {
        copy.files.is_some_and(|files| files.epoch >= epoch)
            && copy.device.is_some_and(|it| it.link == Link::Closed)
    };
    let has_lost_peer = match facts.pair.phase {
        MirrorPhase::Left | MirrorPhase::InSync | MirrorPhase::Ahead => true,
        MirrorPhase::Alone | MirrorPhase::Ready => false,
        MirrorPhase::Copying => {
            facts.is_overdue || !facts.all_devices(|device| peer_disk(device) != Some(DiskState::Failed))
        }
    };
    has_lost_peer
        || facts.needs_change
        || facts.copies.iter().any(has_closed)
        || !facts.all_devices(|device| device.is_primary && !device.is_frozen)
}

fn as_secondary(facts: &Facts<'_>) -> Action {
    let Facts { pair, memory, .. } = *facts;
    if facts.copies.iter().any(|copy| copy.device.is_some_and(|device| device.is_primary)) {
        return Action::Stop;
    }
    if facts.copies.iter().any(|copy| copy.files.is_none()) {
        return Action::Blocked(Obstacle::Unreadable);
    }
    let has_connected = !facts.any_files(|files| files.epoch < pair.epoch);
    match pair.phase {
        MirrorPhase::Left | MirrorPhase::Ahead => return Action::Wait,
        MirrorPhase::Alone if !has_connected => {
            return if may_resume(facts) { Action::Resume } else { Action::Connect };
        }
        _ => {}
    }

    let is_intact = !facts.copies.iter().any(is_broken);
    let is_open = is_intact && facts.all_devices(|device| device.link != Link::Closed);
    if has_connected
        && is_open
        && let Some(action) = while_open(facts)
    {
        return action;
    }
    if memory != Memory::Closed(pair.epoch) {
        return Action::Close;
    }

    let is_whole =
        has_connected && is_intact && facts.all_devices(|device| device.disk == DiskState::Complete);
    let is_ahead = facts.any_files(|files| files.epoch == pair.epoch && files.is_ahead);
    Action::Ask(match pair.phase {
        MirrorPhase::InSync if is_whole && facts.may_take_over => MirrorStep::Promote,
        MirrorPhase::Copying | MirrorPhase::InSync if is_ahead => MirrorStep::Ahead,
        _ => MirrorStep::Leave,
    })
}

/// In the phase [`MirrorPhase::Alone`], the primary's epoch is the one before the present.
fn may_resume(facts: &Facts<'_>) -> bool {
    let with_metadata = facts.copies.iter().filter_map(|copy| {
        copy.files.filter(|files| files.is_clean || copy.device.is_some_and(|it| it.link != Link::Closed))
    });
    let mut epochs = with_metadata.map(|files| files.epoch).peekable();
    epochs.peek().is_some() && epochs.all(|epoch| epoch == facts.pair.primary_epoch)
}

/// Returns `None` if the secondary has a reason to leave its peer.
fn while_open(facts: &Facts<'_>) -> Option<Action> {
    let has_given_up = |device: DeviceState| match device.link {
        Link::Connected { peer_disk, peer_is_primary } => peer_disk == DiskState::Failed || !peer_is_primary,
        Link::Closed | Link::Waiting => false,
    };
    match facts.pair.phase {
        MirrorPhase::Alone => Some(Action::Ask(MirrorStep::Ready)),
        MirrorPhase::Ready => Some(Action::Wait),
        _ if facts.is_overdue => None,
        MirrorPhase::InSync => facts.all_devices(|device| !has_given_up(device)).then_some(Action::Wait),
        _ => Some(Action::Wait),
    }
}

/// Returns true if a device has lost its disk or its image.
fn is_broken(copy: &CopyState) -> bool {
    let is_deleted = copy.files.is_some_and(|files| files.size.is_none());
    copy.device.is_some_and(|device| device.disk == DiskState::Failed || is_deleted)
}

fn data_obstacle(copy: &CopyState, pair: Pair) -> Option<Obstacle> {
    match copy.files {
        None => Some(Obstacle::Unreadable),
        Some(files) if files.size.is_none() => Some(Obstacle::Missing),
        Some(files) => (files.epoch < pair.primary_epoch).then_some(Obstacle::Outdated),
    }
}

const fn peer_disk(device: DeviceState) -> Option<DiskState> {
    match device.link {
        Link::Connected { peer_disk, .. } => Some(peer_disk),
        Link::Closed | Link::Waiting => None,
    }
}

impl Facts<'_> {
    /// Returns false if a copy has no device.
    fn all_devices(&self, test: impl Fn(DeviceState) -> bool) -> bool {
        self.copies.iter().all(|copy| copy.device.is_some_and(&test))
    }

    fn any_files(&self, test: impl Fn(CopyFiles) -> bool) -> bool {
        self.copies.iter().any(|copy| copy.files.is_some_and(&test))
    }
}

#[cfg(test)]
mod tests {
    use mill_model::Bytes;

    use super::*;

    #[test]
    fn secondary_whose_image_was_deleted_leaves_instead_of_taking_over() {
        let epoch = MirrorEpoch::default();
        let action = |size, link, memory| {
            let files =
                CopyFiles { size, epoch, is_ahead: false, is_clean: false, has_too_small_blocks: false };
            let device = DeviceState { is_primary: false, is_frozen: false, disk: DiskState::Complete, link };
            let copy = CopyState {
                files: Some(files),
                device: Some(device),
                remaining: Bytes(0),
                waiting_io: None,
                received: Bytes(0),
            };
            let phase = MirrorPhase::InSync;
            decide(&Facts {
                pair: Pair {
                    epoch,
                    primary: NodeId(1),
                    secondary: Some(NodeId(2)),
                    phase,
                    primary_epoch: epoch,
                },
                node: NodeId(2),
                copies: &[copy],
                memory,
                needs_change: false,
                is_handing_over: false,
                may_take_over: true,
                is_overdue: false,
            })
        };

        let connected = Link::Connected { peer_disk: DiskState::Complete, peer_is_primary: true };
        for (size, first, then) in [
            (Some(Bytes(1 << 30)), Action::Wait, MirrorStep::Promote),
            (None, Action::Close, MirrorStep::Leave),
        ] {
            assert_eq!(action(size, connected, Memory::Nothing), first);
            assert_eq!(action(size, Link::Closed, Memory::Closed(epoch)), Action::Ask(then));
        }
    }
}
