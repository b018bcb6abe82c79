//! Gives a size to the volumes of this node that need a mirror, and enlarges them as they fill.
//!
//! A mirror needs an image of a fixed size, but a config without one promises room for as long as the disk has some.

use std::time::Duration;

use mill_control::leader::coming_spec;
use mill_control::leader::transfers::{VolumeGroup, new_transfer};
use mill_fsm::mirror::MirrorCommand;
use mill_fsm::presence::Presence;
use mill_fsm::transfer::{TransferKind, TransferState};
use mill_fsm::volume::Volume;
use mill_fsm::volume_kind::Backing;
use mill_fsm::{Command, DataCommand};
use mill_model::limits::{MIRROR_GROWS_AT_PERCENT, MIRROR_SIZE_MIN};
use mill_model::mirror::{automatic_size, grown_size};
use mill_model::{ProjectName, VolumeId};

use super::{MirrorOperation, VolumeUse};
use crate::context::Context;
use crate::operation::{Operation, OperationError, Reply};
use crate::runner::{Next, Procedure, Recovery};

/// Time between two measurements. At 100 MB/s, the smallest volume takes six seconds from its threshold to being full.
const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Sizing {
    project: ProjectName,
    /// Uptime of the next measurement.
    due: Duration,
    change: Option<Command>,
    /// In an old state, a volume may lack the size that it has got since.
    has_caught_up: bool,
}

/// Lists the projects whose volumes on this node have a mirror, or may need one.
pub(super) fn due_projects<'a>(context: &Context<'a>) -> impl Iterator<Item = ProjectName> + 'a {
    let Context { cluster, node, .. } = *context;
    let is_due = move |name: &ProjectName, project: &mill_fsm::Project| {
        cluster.can_mirror(node)
            && project.services.values().any(|service| service.spec.requires_high_availability())
            && cluster.volumes.iter().any(|(id, volume)| id.project == *name && volume.node == node)
    };
    let required = cluster.projects.iter().filter(move |(name, project)| is_due(name, project));
    // A project has no config during its first deploy, and after `mill down`.
    let mirrors = cluster.mirrors.values().filter(move |mirror| mirror.pair.primary == node);
    required.map(|(name, _)| name).chain(mirrors.map(|mirror| &mirror.project)).cloned()
}

impl Sizing {
    pub(super) const fn new(project: ProjectName) -> Self {
        Self { project, due: Duration::ZERO, change: None, has_caught_up: false }
    }

    /// Lists the volumes whose size is Mill's to choose.
    fn volumes(&self, context: &Context<'_>) -> Vec<VolumeId> {
        let cluster = context.cluster;
        let spec = coming_spec(cluster, &self.project);
        let needed = cluster.volumes_to_mirror(&self.project);
        let is_configured = |id: &VolumeId| {
            let mut mounts =
                spec.iter().flat_map(|spec| spec.containers()).flat_map(|it| it.persistent_volumes());
            mounts.any(|mount| mount.name == id.name && mount.size().is_some())
        };
        // A smaller volume has its size from a config that is gone.
        let is_used_without_size = |id: &VolumeId, size| {
            let mut mounts = cluster.volume_users(id).map(|(_, mount)| mount).peekable();
            size >= MIRROR_SIZE_MIN && mounts.peek().is_some() && mounts.all(|mount| mount.size().is_none())
        };
        let is_automatic = |id: &VolumeId, volume: &Volume| match volume.size {
            None => needed.contains(&id.name),
            Some(_) if is_configured(id) => false,
            Some(size) => {
                needed.contains(&id.name) || cluster.mirror_of(id).is_some() && is_used_without_size(id, size)
            }
        };

        let here = cluster.volumes.iter().filter(|(id, volume)| {
            id.project == self.project && volume.node == context.node && volume.presence == Presence::Present
        });
        here.filter(|(id, volume)| is_automatic(id, volume)).map(|(id, _)| id.clone()).collect()
    }

    /// One transfer has all volumes without a size, so that their services restart once.
    fn first_sizes(&self, context: &Context<'_>, uses: &[VolumeUse]) -> Option<Command> {
        let cluster = context.cluster;
        let mut sizes = VolumeGroup::new();
        for id in self.volumes(context) {
            if cluster.backing(&id)? == Backing::Directory {
                let used = uses.iter().find(|it| it.volume == id)?.used;
                sizes.insert(id.name, Some(automatic_size(used)));
            }
        }

        let is_in_the_way = |state: &TransferState| match state {
            TransferState::Done { .. } => false,
            TransferState::Failed { at, .. } | TransferState::Cancelled { at } => {
                context.now < at.after(context.timings.failed_move_rest)
            }
            TransferState::Copying | TransferState::Copied | TransferState::Paused { .. } => true,
        };
        let mut transfers =
            cluster.transfers.values().filter(|it| it.project == self.project && it.makes_copies());
        if sizes.is_empty()
            || cluster.active_deploy(&self.project).is_some()
            || transfers.any(|it| is_in_the_way(&it.state))
        {
            return None;
        }
        let kind = TransferKind::Move { from: context.node, is_for_drain: false };
        let id = cluster.next_transfer(context.now);
        Some(
            DataCommand::BeginTransfer(new_transfer(id, (self.project.clone(), sizes), context.node, kind))
                .into(),
        )
    }
}

impl Procedure for Sizing {
    fn next(&mut self, context: &Context<'_>) -> Result<Next, OperationError> {
        if !self.has_caught_up {
            return Ok(Next::Run(Operation::CatchUp));
        }
        if let Some(change) = self.change.take() {
            return Ok(Next::Run(Operation::write(change)));
        }
        if context.uptime < self.due {
            return Ok(Next::WaitUntil("scheduled", self.due));
        }
        self.due = context.uptime + MEASUREMENT_INTERVAL;
        Ok(Next::Run(Operation::Mirror(MirrorOperation::Measure(self.volumes(context)))))
    }

    fn finish(&mut self, context: &Context<'_>, reply: Reply) -> Result<(), OperationError> {
        self.has_caught_up = true;
        if let Reply::Uses(uses) = reply {
            self.change =
                uses.iter().find_map(|it| growth(context, it)).or_else(|| self.first_sizes(context, &uses));
        }
        Ok(())
    }

    fn fail(&mut self, _: &Context<'_>, _: &OperationError) -> Recovery {
        Recovery::Backoff
    }

    /// The volume is filling meanwhile.
    fn backoff(&self, _: &Context<'_>, _: u32) -> Duration {
        MEASUREMENT_INTERVAL
    }
}

/// Returns `None` while an earlier enlargement isn't complete.
fn growth(context: &Context<'_>, found: &VolumeUse) -> Option<Command> {
    let cluster = context.cluster;
    let size = cluster.volumes.get(&found.volume)?.size?;
    let wanted = grown_size(size, found.needed(), found.room);
    let is_due = found.percent_full()? >= MIRROR_GROWS_AT_PERCENT
        && found.size >= Some(size)
        && wanted > size
        && cluster.mirror_of(&found.volume).is_none_or(|it| cluster.coming_size(it, &found.volume).is_none())
        && !cluster.is_growth_blocked(&found.volume);
    is_due.then(|| MirrorCommand::Grow(found.volume.clone(), wanted).into())
}
