//! Lists what can happen in the model, and the rules that it can break on purpose.

/// Nodes are named by their index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    CatchUp(usize),
    Decide(usize),
    /// As [`Self::Decide`], with a connection that is overdue.
    TimeOut(usize),
    Act(usize),
    CommitLateRequest(usize),
    NoticeLostPeer(usize),
    /// Names the primary, or either node if there is none.
    Handshake(usize),
    FinishCopy(usize),
    Write(usize),
    Fault(Fault),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    PowerCut(usize),
    Reboot(usize),
    KillDaemon(usize),
    /// It works again for the next device.
    FailDisk(usize),
    /// The node notices it first.
    BreakConnection(usize),
    /// It gives up a peer that is still connected, or would have come back.
    EarlyTimeOut(usize),
    RestoreEarlierEpoch(usize),
    RestorePresentEpoch(usize),
    /// The node returns to the state of its last shutdown.
    RestoreShutdown(usize),
    /// The primary fills the copy of a third node, which then leaves again.
    VisitThirdNode(usize),
    ChangePlan,
    BeginSwitch,
}

/// A rule that the model breaks on purpose, by the number that [`crate::mirror::decision`] gives it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Omission {
    /// Breaks rule 1.
    StaysConnected,
    /// Breaks rule 2.
    KeepsCache,
    /// Breaks rule 3.
    IgnoresRefusal,
    /// Breaks rule 4.
    ConnectsTwice,
    /// Breaks rule 5.
    TrustsCopyAfterBoot,
    /// Breaks rule 5.
    KeepsMetadata,
    /// Breaks rule 6.
    StartsWithoutSecondary,
    /// Breaks rule 7.
    LeavesWhenAhead,
    /// Breaks rule 8.
    IgnoresEarlierEpoch,
    /// Breaks rule 9.
    ResumesContainers,
    /// Breaks rule 10.
    ResumesInAnyEpoch,
    /// Breaks rule 10.
    KeepsDeviceInAnyEpoch,
    /// The agreement accepts a request of any epoch.
    AcceptsLateRequests,
}

impl Omission {
    pub(super) const ALL: [Self; 13] = [
        Self::StaysConnected,
        Self::KeepsCache,
        Self::IgnoresRefusal,
        Self::ConnectsTwice,
        Self::TrustsCopyAfterBoot,
        Self::KeepsMetadata,
        Self::StartsWithoutSecondary,
        Self::LeavesWhenAhead,
        Self::IgnoresEarlierEpoch,
        Self::ResumesContainers,
        Self::ResumesInAnyEpoch,
        Self::KeepsDeviceInAnyEpoch,
        Self::AcceptsLateRequests,
    ];
}

impl Event {
    pub(super) const fn node(self) -> Option<usize> {
        match self {
            Self::CatchUp(node) | Self::Decide(node) | Self::TimeOut(node) | Self::Act(node) => Some(node),
            _ => None,
        }
    }
}
