//! Keeps a cloud volume of this node mounted, and unmounts it when it leaves (see `mill_fsm::cloud`).

use std::time::Duration;

use mill_fsm::cloud::{BlockVolume, CloudCommand, CloudDisk, DiskPhase, DiskStep};
use mill_model::VolumeId;
use mill_model::volume::Disk;

use crate::context::Context;
use crate::operation::{Operation, OperationError, Reply, StorageOperation};
use crate::runner::{Next, Procedure, Recovery};

pub(crate) struct DiskMount {
    id: VolumeId,
    step: Step,
    /// The state on which the current step is based.
    disk: Option<CloudDisk>,
    /// Uptime at which the device was last seen, or first looked for.
    seen_at: Duration,
    /// The failure that was reported last, with its phase.
    reported: Option<(DiskPhase, String)>,
}

enum Step {
    /// Waits for a change of the disk's state, or until this uptime.
    Idle(Duration),
    /// Holds the step to report if the mount succeeds.
    Mounting(Option<DiskStep>),
    /// A node that replays old entries may see a move that was called off since, while a restore writes to the disk.
    CatchingUp,
    CaughtUp,
    Unmounting,
    Report(DiskStep),
}

pub(crate) fn own_disk<'a>(context: &Context<'a>, id: &VolumeId) -> Option<&'a CloudDisk> {
    context.cluster.disk(id).filter(|(volume, _)| volume.node == context.node).map(|(_, disk)| disk)
}

impl DiskMount {
    pub(crate) const fn new(context: &Context<'_>, id: VolumeId) -> Self {
        Self { id, step: Step::Idle(Duration::ZERO), disk: None, seen_at: context.uptime, reported: None }
    }

    fn check(&mut self, context: &Context<'_>, disk: &CloudDisk) -> Next {
        let is_confirmed = matches!(self.step, Step::CaughtUp) && self.disk.as_ref() == Some(disk);
        self.disk = Some(disk.clone());
        let operation = match (disk.phase, &disk.block) {
            (DiskPhase::Leaving(_), _) if context.cluster.volume_users(&self.id).next().is_some() => {
                self.disk = None;
                return Next::Wait("waiting for its containers to stop");
            }
            (DiskPhase::Leaving(_), _) if !is_confirmed => {
                self.step = Step::CatchingUp;
                return Next::Run(Operation::CatchUp);
            }
            (DiskPhase::Leaving(_), _) => {
                self.step = Step::Unmounting;
                StorageOperation::UnmountDisk
            }
            (DiskPhase::Attaching | DiskPhase::Mounted, Some(block)) => self.mount(context, disk, block),
            _ => return Next::Wait("waiting for the provider"),
        };
        Next::Run(Operation::Storage(self.id.clone(), operation))
    }

    fn mount(&mut self, context: &Context<'_>, disk: &CloudDisk, block: &BlockVolume) -> StorageOperation {
        let is_attaching = disk.phase == DiskPhase::Attaching;
        let needed = context.cluster.needed_size(&self.id);
        let grows = disk.usable.is_some_and(|usable| usable < needed.min(block.size));
        // A new one may have been formatted before it was enlarged.
        let grows_to = (grows || disk.usable.is_none()).then_some(block.size);
        // The report also clears a failure that is over.
        let has_recovered = disk.trouble.is_some() && needed <= block.size;
        let is_news = is_attaching || grows || has_recovered;
        self.step = Step::Mounting(grows_to.or(disk.usable).filter(|_| is_news).map(DiskStep::Mounted));
        StorageOperation::MountDisk(Disk {
            device: block.device.clone().into(),
            epoch: disk.since,
            is_new: disk.usable.is_none(),
            may_replace: is_attaching,
            grows_to,
        })
    }

    fn phase(&self) -> Option<DiskPhase> {
        self.disk.as_ref().map(|disk| disk.phase)
    }

    fn idle(&self, context: &Context<'_>) -> Step {
        let is_awaited = matches!(self.phase(), Some(DiskPhase::Attaching | DiskPhase::Leaving(_)))
            && self.reported.is_none();
        let pause = if is_awaited { context.timings.readiness_look } else { context.timings.usage_every };
        Step::Idle(context.uptime + pause)
    }
}

impl Procedure for DiskMount {
    fn next(&mut self, context: &Context<'_>) -> Result<Next, OperationError> {
        let Some(disk) = own_disk(context, &self.id) else { return Ok(Next::Done) };
        Ok(match (&self.step, &self.disk) {
            (Step::Report(step), Some(checked)) => {
                let phases = [(self.id.clone(), checked.since)].into();
                Next::Run(Operation::write(CloudCommand::AdvanceDisks(phases, step.clone())))
            }
            (Step::Idle(until), Some(checked)) if checked == disk && context.uptime < *until => {
                let phase =
                    if disk.phase == DiskPhase::Mounted { "mounted" } else { "waiting for the device" };
                Next::WaitUntil(phase, *until)
            }
            _ => self.check(context, disk),
        })
    }

    fn finish(&mut self, context: &Context<'_>, reply: Reply) -> Result<(), OperationError> {
        let is_mounted = self.phase() == Some(DiskPhase::Mounted);
        let report = match &mut self.step {
            Step::Mounting(report) if reply == Reply::Found(true) => {
                self.seen_at = context.uptime;
                self.reported = None;
                report.take()
            }
            Step::Mounting(_) => {
                // udev may be making the link again.
                let is_overdue = context.uptime >= self.seen_at + context.timings.disk_appears_within;
                (is_mounted && is_overdue).then_some(DiskStep::Lost)
            }
            Step::Unmounting => Some(DiskStep::Unmounted),
            Step::CatchingUp => {
                self.step = Step::CaughtUp;
                return Ok(());
            }
            Step::Idle(_) | Step::CaughtUp | Step::Report(_) => None,
        };
        self.step = report.map_or_else(|| self.idle(context), Step::Report);
        Ok(())
    }

    fn fail(&mut self, context: &Context<'_>, error: &OperationError) -> Recovery {
        let reason = context.reason(error);
        let failure = self.phase().map(|phase| (phase, reason.clone()));
        if matches!(self.step, Step::CatchingUp | Step::Report(_)) {
            self.reported = None;
        } else if self.reported != failure {
            self.reported = failure;
            self.step = Step::Report(DiskStep::Trouble(reason));
            return Recovery::Continue;
        }
        self.step = self.idle(context);
        Recovery::Continue
    }
}
