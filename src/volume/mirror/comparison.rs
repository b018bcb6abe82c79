//! Compares the copies of this node's secondaries with their primaries once a week.
//!
//! # Why
//! - **One slice at a time, with pauses.** DRBD reads 40 MiB/s even from a busy disk, and does so for each volume at once.
//! - **Only the secondary begins a comparison.** DRBD first waits for the node's own writes. On a primary that has just lost its peer,
//!   those end only after a command that this one would hold up (`drbd_adm_start_ov`).

use std::time::Duration;

use mill_fsm::mirror::Mirror;
use mill_model::{Bytes, VolumeId};

use super::MirrorOperation;
use super::schedule::Schedule;
use crate::context::Context;
use crate::operation::{Operation, OperationError, Reply};
use crate::runner::{Next, Procedure, Recovery};

/// A slice keeps the disks busy for about a second. The kernel logs some lines for each.
const SLICE: Bytes = Bytes(64 << 20);

/// A pause is so many times as long as the slice before it, so the application has the disks for three quarters of the time.
const PAUSE_FACTOR: u32 = 3;

/// Time between two looks at the clock, which may be set.
const CLOCK_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Comparison {
    schedule: Schedule,
    /// The volumes that aren't done, with the start of their next slice. The running slice is that of the first.
    remaining: Vec<(VolumeId, Bytes)>,
    /// The uptimes at which the last slice has begun, and the next may.
    begun_at: Duration,
    next_at: Duration,
}

/// Lists the mirrors whose secondary is this node.
pub(super) fn secondaries<'a>(context: &Context<'a>) -> impl Iterator<Item = &'a Mirror> + use<'a> {
    let Context { cluster, node, .. } = *context;
    cluster.mirrors.values().filter(move |mirror| mirror.pair.secondary == Some(node))
}

impl Procedure for Comparison {
    fn next(&mut self, context: &Context<'_>) -> Result<Next, OperationError> {
        if self.schedule.take_due(context.now) {
            let ids = secondaries(context).flat_map(Mirror::volume_ids);
            self.remaining = ids.map(|id| (id, Bytes(0))).collect();
        }
        if context.uptime < self.next_at {
            return Ok(Next::WaitUntil("pausing", self.next_at));
        }

        let mirror_of = |id: &VolumeId| secondaries(context).find(|mirror| mirror.has(id));
        let size_of = |id: &VolumeId| Some(mirror_of(id)?.volumes.get(&id.name)?.size);
        self.remaining.retain(|(id, start)| size_of(id).is_some_and(|size| *start < size));
        let is_ready = |id: &VolumeId| {
            mirror_of(id).is_some_and(|it| it.is_in_sync() && context.cluster.coming_size(it, id).is_none())
        };
        let ready = self.remaining.iter().position(|(id, _)| is_ready(id));
        self.remaining.rotate_left(ready.unwrap_or(0));
        let Some((id, start)) = ready.and(self.remaining.first()) else {
            return Ok(Next::WaitUntil("scheduled", context.uptime + CLOCK_INTERVAL));
        };

        self.begun_at = context.uptime;
        let slice = *start..Bytes(start.0.saturating_add(SLICE.0));
        Ok(Next::Run(Operation::Mirror(MirrorOperation::Compare(id.clone(), slice))))
    }

    fn finish(&mut self, context: &Context<'_>, _: Reply) -> Result<(), OperationError> {
        if let Some((_, start)) = self.remaining.first_mut() {
            start.0 = start.0.saturating_add(SLICE.0);
        }
        self.next_at = context.uptime + context.uptime.saturating_sub(self.begun_at) * PAUSE_FACTOR;
        Ok(())
    }

    /// A volume that keeps failing doesn't hold up the others.
    fn fail(&mut self, _: &Context<'_>, _: &OperationError) -> Recovery {
        let failed = self.remaining.len().min(1);
        self.remaining.rotate_left(failed);
        Recovery::Backoff
    }
}
