//! Tells the cluster how much disk space this node has for further mirrors.

use std::time::Duration;

use mill_fsm::level::MIRROR_CHANGES;
use mill_fsm::mirror::MirrorCommand;
use mill_model::Bytes;

use super::MirrorOperation;
use crate::context::Context;
use crate::operation::{Operation, OperationError, Reply};
use crate::runner::{Next, Procedure, Recovery};

/// A person who has freed some space repeats a command after about this time.
const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(5);

/// Each report is an entry in the log. Logs and images change the space by less than this all the time.
const CHANGE_MIN: Bytes = Bytes(64 << 20);

/// A change by this part of the space is reported at once.
const LARGE_CHANGE_DIVISOR: u64 = 8;

/// Time between two reports of smaller changes.
const SMALL_CHANGES_EVERY: Duration = Duration::from_secs(5 * 60);

#[derive(Default)]
pub(super) struct RoomReport {
    /// Uptimes of the next measurement and of the last report.
    due: Duration,
    reported_at: Duration,
    report: Option<MirrorCommand>,
}

pub(super) fn is_due(context: &Context<'_>) -> bool {
    let cluster = context.cluster;
    cluster.level >= MIRROR_CHANGES && cluster.can_mirror(context.node) && cluster.nodes.len() > 1
}

impl Procedure for RoomReport {
    fn next(&mut self, context: &Context<'_>) -> Result<Next, OperationError> {
        if let Some(report) = self.report.take() {
            self.reported_at = context.uptime;
            return Ok(Next::Run(Operation::write(report)));
        }
        if context.uptime < self.due {
            return Ok(Next::WaitUntil("scheduled", self.due));
        }
        self.due = context.uptime + MEASUREMENT_INTERVAL;
        Ok(Next::Run(Operation::Mirror(MirrorOperation::MeasureRoom)))
    }

    fn finish(&mut self, context: &Context<'_>, reply: Reply) -> Result<(), OperationError> {
        if let Reply::Room(room) = reply {
            let known = context.cluster.nodes.get(&context.node).and_then(|node| node.volume_room);
            let is_due = is_worth_reporting(known, room, context.uptime.saturating_sub(self.reported_at));
            self.report = is_due.then_some(MirrorCommand::ReportRoom(context.node, room));
        }
        Ok(())
    }

    fn fail(&mut self, _: &Context<'_>, _: &OperationError) -> Recovery {
        Recovery::Continue
    }
}

fn is_worth_reporting(known: Option<Bytes>, found: Option<Bytes>, since_report: Duration) -> bool {
    let (Some(old), Some(new)) = (known, found) else { return known != found };
    let change = old.0.abs_diff(new.0);
    change >= CHANGE_MIN.0 && (change >= old.0 / LARGE_CHANGE_DIVISOR || since_report >= SMALL_CHANGES_EVERY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_changes_are_reported_at_once_and_tiny_ones_never() {
        let is_reported = |mebibytes: u64, seconds| {
            is_worth_reporting(
                Some(Bytes(8000 << 20)),
                Some(Bytes(mebibytes << 20)),
                Duration::from_secs(seconds),
            )
        };
        assert!(is_reported(7000, 5) && is_reported(8100, 300));
        assert!(!is_reported(8100, 5) && !is_reported(8010, 3000));
        assert!(is_worth_reporting(None, Some(Bytes(0)), Duration::ZERO));
    }
}
