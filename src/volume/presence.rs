//! Creates a new volume, and reports when its data disappears or returns (see `mill_fsm::presence`).

use std::time::Duration;

use mill_fsm::DataCommand;
use mill_fsm::level::PRESENCE;
use mill_fsm::presence::{Presence, PresenceReport};
use mill_fsm::volume::Volume;
use mill_model::limits::MIRROR_SIZE_MIN;
use mill_model::volume::Inspection;
use mill_model::{Bytes, Timestamp, VolumeId};

use crate::cleanup::due_leftover;
use crate::context::Context;
use crate::machine::Activity;
use crate::operation::{Operation, OperationError, Reply, StorageOperation};
use crate::runner::{Next, Procedure, Recovery};

/// Time between two inspections, each of a few system calls. Starts and copies inspect the data themselves, so this only delays
/// the alarm and the restart after the data's return.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(3);

pub(crate) struct Creation {
    id: VolumeId,
    stamp: Option<Timestamp>,
    step: CreationStep,
}

enum CreationStep {
    /// An old state may call a volume new that has had data since.
    CatchUp,
    Create,
    Report,
    Done,
}

pub(crate) struct PresenceCheck {
    id: VolumeId,
    /// Uptime of the next inspection.
    due: Duration,
    report: Option<PresenceReport>,
}

/// Returns the activity for a volume of this node.
pub(crate) fn due_activity(context: &Context<'_>, id: &VolumeId, volume: &Volume) -> Option<Activity> {
    let cluster = context.cluster;
    let is_released = cluster.is_former_directory(id) && !volume.is_missing();
    if cluster.level < PRESENCE || volume.is_deleted || volume.is_cloud() || is_released {
        return None;
    }
    if volume.presence == Presence::New && !volume.is_host_path() {
        // The copy of an earlier volume of this name would be set aside.
        let is_due = cluster.volume_users(id).next().is_some()
            && !(volume.awaits_mirror && due_leftover(context, id).is_some());
        return is_due.then(|| Activity::Create(volume.stamp()));
    }
    Some(Activity::Check(volume.stamp()))
}

/// Returns the size that the state has given to a volume because it will be mirrored.
fn size_for_mirror(context: &Context<'_>, id: &VolumeId) -> Option<Bytes> {
    let cluster = context.cluster;
    let volume = cluster.volumes.get(id).filter(|volume| volume.backing().has_size())?;
    if volume.awaits_mirror {
        return Some(MIRROR_SIZE_MIN);
    }
    cluster.volume_users(id).find_map(|(user, mount)| cluster.size_for_mirror(&user.workload, &mount.path))
}

impl Creation {
    pub(crate) const fn new(id: VolumeId, stamp: Option<Timestamp>) -> Self {
        Self { id, stamp, step: CreationStep::CatchUp }
    }
}

impl Procedure for Creation {
    fn next(&mut self, context: &Context<'_>) -> Result<Next, OperationError> {
        let volume = self.id.clone();
        let stamp = self.stamp;
        Ok(Next::Run(match self.step {
            CreationStep::CatchUp => Operation::CatchUp,
            CreationStep::Create => {
                // The volume's record has the largest size of any deploy, which may not have fit.
                let size = context.cluster.volume_users(&volume).filter_map(|(_, mount)| mount.size()).max();
                let size = size.or_else(|| size_for_mirror(context, &volume));
                Operation::Storage(volume, StorageOperation::Create { stamp, size })
            }
            CreationStep::Report => Operation::write(DataCommand::ReportPresence(PresenceReport {
                volume,
                node: context.node,
                stamp,
                presence: Presence::Present,
                fingerprint: None,
            })),
            CreationStep::Done => return Ok(Next::Done),
        }))
    }

    fn finish(&mut self, _: &Context<'_>, _: Reply) -> Result<(), OperationError> {
        self.step = match self.step {
            CreationStep::CatchUp => CreationStep::Create,
            CreationStep::Create => CreationStep::Report,
            CreationStep::Report | CreationStep::Done => CreationStep::Done,
        };
        Ok(())
    }

    fn fail(&mut self, _: &Context<'_>, _: &OperationError) -> Recovery {
        self.step = CreationStep::CatchUp;
        Recovery::Backoff
    }
}

impl PresenceCheck {
    pub(crate) const fn new(id: VolumeId) -> Self {
        Self { id, due: Duration::ZERO, report: None }
    }

    /// `None` if the state says the same already.
    fn report_of(&self, context: &Context<'_>, found: Inspection) -> Option<PresenceReport> {
        let volume = context.cluster.volumes.get(&self.id)?;
        let is_missing = context.cluster.lacks_data(&self.id, found);
        let fingerprint = match found {
            Inspection::HasFiles(fingerprint) => Some(fingerprint),
            Inspection::Absent if !is_missing => return None,
            Inspection::Absent | Inspection::Empty(_) | Inspection::Outdated => None,
        };

        let presence = match found {
            Inspection::Outdated => Presence::Outdated,
            _ if is_missing => Presence::Missing,
            _ => Presence::Present,
        };
        let has_changed =
            volume.presence != presence || fingerprint.is_some_and(|it| Some(it) != volume.fingerprint);
        has_changed.then(|| PresenceReport {
            volume: self.id.clone(),
            node: context.node,
            stamp: volume.stamp(),
            presence,
            fingerprint,
        })
    }
}

impl Procedure for PresenceCheck {
    fn next(&mut self, context: &Context<'_>) -> Result<Next, OperationError> {
        if let Some(report) = self.report.take() {
            return Ok(Next::Run(Operation::write(DataCommand::ReportPresence(report))));
        }
        if context.uptime < self.due {
            return Ok(Next::WaitUntil("scheduled", self.due));
        }
        self.due = context.uptime + INSPECTION_INTERVAL;
        let stamp = context.cluster.volumes.get(&self.id).and_then(Volume::stamp);
        Ok(Next::Run(Operation::Storage(self.id.clone(), StorageOperation::Inspect(stamp))))
    }

    fn finish(&mut self, context: &Context<'_>, reply: Reply) -> Result<(), OperationError> {
        if let Reply::Inspected(found) = reply {
            self.report = self.report_of(context, found);
        }
        Ok(())
    }

    fn fail(&mut self, _: &Context<'_>, _: &OperationError) -> Recovery {
        Recovery::Backoff
    }
}
