//! Executes both ends of a move, and restores.

use mill_model::volume::NewCopy;
use mill_model::{Bytes, NodeId, TransferId, VolumeId};
use mill_volume::{Activity, ErrorKind, Reply, TransferOperation};

use super::{Progress, RunningOperation, VolumeMessage, Worker};
use crate::environment::storage::{Content, Stamp};
use crate::world::data::SkippedStep;
use crate::world::{SimResult, World};

/// A connection over which one volume is moved. It is removed when either end closes it.
#[derive(Debug)]
pub(crate) struct Link {
    volume: VolumeId,
    sender: NodeId,
    /// The life of the sender's daemon.
    life: u64,
    state: LinkState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LinkState {
    Connecting,
    Sending(Stamp),
    SenderFailed,
}

impl World {
    pub(super) fn receive(
        &mut self,
        running: &mut RunningOperation,
        id: TransferId,
        operation: TransferOperation,
    ) -> SimResult<Progress> {
        Ok(match operation {
            TransferOperation::Connect { volume, from, copy } => {
                self.connect(&running.worker, volume, from, copy)?
            }
            TransferOperation::Pass { is_last } => self.fetch_changes(running, id, is_last)?,
            TransferOperation::FindUpload => Progress::reply(Reply::Found(false)),
            _ if self.fails_by_chance() => Progress::failed(ErrorKind::Failed, "the store is away"),
            TransferOperation::FindBackups(named) => {
                let saved = self.volumes.backups.get(&named).into_iter().flat_map(|it| it.volumes.keys());
                Progress::reply(Reply::Backups(saved.map(|id| (id.clone(), named.clone())).collect()))
            }
            TransferOperation::Restore { volume, backup, copy } => {
                self.restore(running, &volume, &backup, copy)
            }
            TransferOperation::Verify { .. } => Progress::reply(Reply::Copied(Bytes(1))),
        })
    }

    /// Serves a connection until its receiver closes it.
    pub(super) fn serve_link(&mut self, worker: &Worker, id: &VolumeId, stamp: Stamp) -> SimResult<Progress> {
        let number = self.resources(worker)?.links.first().copied().unwrap_or_default();
        let Some(state) = self.volumes.links.get(&number).map(|link| link.state) else {
            return Ok(Progress::reply(Reply::Done));
        };
        if state == LinkState::Connecting {
            let has_data = self.files(id).is_some_and(|files| files.open(stamp));
            let state = if has_data { LinkState::Sending(stamp) } else { LinkState::SenderFailed };
            self.volumes.links.entry(number).and_modify(|link| link.state = state);
        }
        Ok(Progress::Later(2000))
    }

    fn connect(
        &mut self,
        worker: &Worker,
        volume: VolumeId,
        sender: NodeId,
        copy: NewCopy,
    ) -> SimResult<Progress> {
        if self.fails_by_chance() || !self.files_for(&volume, copy).is_some_and(|files| files.stage(copy)) {
            return Ok(Progress::failed(ErrorKind::Failed, "the copy can't be created"));
        }
        let Some(life) = self.life_of(sender) else {
            return Ok(Progress::failed(ErrorKind::Unavailable, "the old node can't be reached"));
        };
        let link = self.number();
        self.volumes
            .links
            .insert(link, Link { volume: volume.clone(), sender, life, state: LinkState::Connecting });
        self.resources(worker)?.links.push(link);
        let receiver = self.here.id;
        self.visit(sender);
        self.tell_volumes(5, VolumeMessage::Connected { volume, activity: Activity::Send(receiver), link });
        self.visit(receiver);
        Ok(Progress::reply(Reply::Done))
    }

    fn fetch_changes(
        &mut self,
        running: &mut RunningOperation,
        id: TransferId,
        is_last: bool,
    ) -> SimResult<Progress> {
        if is_last && self.volumes.skipped == Some(SkippedStep::LastPass) {
            return Ok(Progress::reply(Reply::Copied(Bytes(1))));
        }
        let links = self.resources(&running.worker)?.links.clone();
        let (volumes, originals): (Vec<VolumeId>, Vec<Content>) =
            match links.iter().map(|link| self.read_link(*link)).collect() {
                Ok(read) => read,
                Err(progress) => return Ok(progress),
            };
        let read = self.read_slowly(running, originals);
        for (index, volume) in volumes.iter().enumerate() {
            let content = read.as_ref().ok().and_then(|all| all.get(index).copied()).unwrap_or(Content::Torn);
            if !self.files(volume).is_some_and(|files| files.fill(id.stamp(), content)) {
                return Ok(Progress::failed(ErrorKind::Failed, "the copy is gone"));
            }
        }
        Ok(read.err().unwrap_or(Progress::reply(Reply::Copied(Bytes(1)))))
    }

    fn read_link(&self, number: u64) -> Result<(VolumeId, Content), Progress> {
        let link =
            self.volumes.links.get(&number).filter(|link| self.life_of(link.sender) == Some(link.life));
        let link =
            link.ok_or_else(|| Progress::failed(ErrorKind::Unavailable, "the connection is closed"))?;
        let sender =
            self.machine(link.sender).filter(|sender| sender.stall.is_none()).ok_or(Progress::Later(500))?;
        let content = match link.state {
            LinkState::Connecting => return Err(Progress::Later(50)),
            LinkState::Sending(stamp) => {
                sender.volumes.get(&link.volume).and_then(|files| files.content(stamp))
            }
            LinkState::SenderFailed => None,
        };
        let content =
            content.ok_or_else(|| Progress::failed(ErrorKind::SenderFailed, "the old node has no data"))?;
        Ok((link.volume.clone(), content))
    }

    /// Returns the life of another machine's daemon, if that can be reached.
    pub(super) fn life_of(&self, node: NodeId) -> Option<u64> {
        let machine = self.machine(node).filter(|machine| machine.daemon.is_some())?;
        self.wires.cut_since(self.here.id, node).is_none().then_some(machine.life)
    }

    fn restore(
        &mut self,
        running: &mut RunningOperation,
        id: &VolumeId,
        backup: &str,
        copy: NewCopy,
    ) -> Progress {
        let saved = self.volumes.backups.get(backup).and_then(|backup| backup.volumes.get(id));
        let is_first = running.read.is_none();
        let read = self.read_slowly(running, saved.into_iter().copied().collect());
        let content = read.as_ref().ok().and_then(|read| read.first().copied()).unwrap_or(Content::Torn);
        if !self
            .files_for(id, copy)
            .is_some_and(|files| (!is_first || files.stage(copy)) && files.fill(copy.stamp, content))
        {
            return Progress::failed(ErrorKind::Failed, "the copy can't be written");
        }
        read.err().unwrap_or(Progress::reply(Reply::Copied(Bytes(1))))
    }
}
