//! Executes both ends of the syncs of standby copies.

use std::collections::BTreeMap;
use std::time::Duration;

use mill_model::{Bytes, NodeId, Timestamp, VolumeId};
use mill_volume::{Activity, ErrorKind, Reply, StandbyTarget, SyncOperation};

use super::{Progress, RunningOperation, VolumeMessage, Worker};
use crate::environment::storage::{Content, Stamp, VolumeFiles};
use crate::world::data::SkippedStep;
use crate::world::{SimResult, World};

/// A connection over which one volume is synced. It is removed when either end closes it.
#[derive(Debug, Clone)]
pub(crate) struct StandbyLink {
    volume: VolumeId,
    /// The stamp of the volume's own data.
    source: Stamp,
    to: NodeId,
    /// The life of that node's daemon.
    life: u64,
    serial: u64,
    /// The stamp of the copy, once the other node has opened it.
    copy: Option<Timestamp>,
    /// The outcome of the last pass, until it is sent.
    stored: Option<Content>,
}

impl World {
    pub(super) fn sync(
        &mut self,
        running: &mut RunningOperation,
        operation: SyncOperation,
    ) -> SimResult<Progress> {
        if let SyncOperation::Connect { serial, .. } = operation {
            self.close_earlier_links(&running.worker, serial)?;
        }
        let numbers = self.resources(&running.worker)?.links.clone();
        let result = match operation {
            _ if running.read.is_none() && self.fails_by_chance() => {
                Err(Progress::failed(ErrorKind::Failed, "a disk fails"))
            }
            SyncOperation::Check(volumes) => volumes.into_iter().try_for_each(|(id, stamp)| {
                let has_data = self.files(&id).is_some_and(|files| files.open(stamp));
                has_data
                    .then_some(())
                    .ok_or_else(|| Progress::failed(ErrorKind::Failed, "the node has no data"))
            }),
            SyncOperation::Connect { to, serial, volumes, .. } if numbers.is_empty() => {
                return self.connect_standby(&running.worker, (to, serial), volumes);
            }
            SyncOperation::Connect { .. } => numbers.iter().try_for_each(|it| self.open_link(*it).map(drop)),
            SyncOperation::Pass { is_last, .. } => {
                let read = self.read_for_sync(running, &numbers, is_last);
                return Ok(read.err().unwrap_or(Progress::reply(Reply::Copied(Bytes(1)))));
            }
            SyncOperation::Flush => numbers.iter().try_for_each(|it| self.flush(*it)),
            SyncOperation::Seal(_) => numbers.iter().try_for_each(|it| self.seal(*it)),
            SyncOperation::Apply if self.slows_sync(running)? => Err(Progress::Later(20_000)),
            SyncOperation::Apply => self.apply_sync(&numbers),
        };
        Ok(result.err().unwrap_or(Progress::reply(Reply::Done)))
    }

    /// Serves a connection until the volume's node closes it.
    pub(super) fn keep_standby(&mut self, worker: &Worker, target: StandbyTarget) -> SimResult<Progress> {
        let number = self.resources(worker)?.links.first().copied().unwrap_or_default();
        let Some(link) = self.volumes.standby_links.get_mut(&number) else {
            return Ok(Progress::reply(Reply::Done));
        };
        if link.copy.replace(target.copy.stamp).is_none() {
            let files = self.here.volumes.entry(link.volume.clone()).or_default();
            if !files.stage(target.copy) {
                self.volumes.standby_links.remove(&number);
                return Ok(Progress::failed(ErrorKind::Failed, "the copy is the volume"));
            }
            files.settle(target.copy.stamp, target.committed);
        }
        Ok(Progress::Later(5000))
    }

    /// The calm phase may last for hours, and nothing is written in it. A slow disk keeps its syncs few.
    fn slows_sync(&mut self, running: &RunningOperation) -> SimResult<bool> {
        let is_idle = self.daemon()?.raft.cluster.active_transfers().next().is_none();
        Ok(!self.wild && is_idle && self.up() < running.begun_at + Duration::from_secs(600))
    }

    /// A new connection replaces the one that a worker has, as before a move.
    fn close_earlier_links(&mut self, worker: &Worker, serial: u64) -> SimResult {
        let numbers = self.resources(worker)?.links.clone();
        let links = &mut self.volumes.standby_links;
        if numbers.iter().filter_map(|number| links.get(number)).any(|link| link.serial != serial) {
            links.retain(|number, _| !numbers.contains(number));
            self.resources(worker)?.links.clear();
        }
        Ok(())
    }

    fn connect_standby(
        &mut self,
        worker: &Worker,
        (to, serial): (NodeId, u64),
        volumes: BTreeMap<VolumeId, Stamp>,
    ) -> SimResult<Progress> {
        let Some(life) = self.life_of(to) else { return Ok(closed()) };
        let from = self.here.id;
        for (volume, source) in volumes {
            if !self.files(&volume).is_some_and(|files| files.open(source)) {
                return Ok(Progress::failed(ErrorKind::Failed, "the node has no data"));
            }
            let link = self.number();
            let new =
                StandbyLink { volume: volume.clone(), source, to, life, serial, copy: None, stored: None };
            self.volumes.standby_links.insert(link, new);
            self.resources(worker)?.links.push(link);
            self.visit(to);
            self.tell_volumes(
                5,
                VolumeMessage::Connected { volume, activity: Activity::KeepStandby(from, serial), link },
            );
            self.visit(from);
        }
        Ok(Progress::Later(50))
    }

    /// Returns a connection that the other node serves, with the stamp of its copy.
    fn open_link(&self, number: u64) -> Result<(StandbyLink, Timestamp), Progress> {
        let link =
            self.volumes.standby_links.get(&number).filter(|link| self.life_of(link.to) == Some(link.life));
        let link = link.ok_or_else(closed)?;
        self.machine(link.to).filter(|machine| machine.stall.is_none()).ok_or(Progress::Later(500))?;
        Ok((link.clone(), link.copy.ok_or(Progress::Later(50))?))
    }

    fn on_standby<T>(
        &mut self,
        number: u64,
        act: impl FnOnce(&mut VolumeFiles, Timestamp, u64) -> T,
    ) -> Result<T, Progress> {
        let (link, stamp) = self.open_link(number)?;
        let from = self.here.id;
        self.visit(link.to);
        let result = act(self.here.volumes.entry(link.volume).or_default(), stamp, link.serial);
        self.visit(from);
        Ok(result)
    }

    fn send_changes(&mut self, number: u64, content: Content) -> Result<(), Progress> {
        let is_direct = self.volumes.skipped == Some(SkippedStep::Journal);
        self.on_standby(number, |files, stamp, serial| files.write_sync(stamp, serial, content, is_direct))
    }

    fn read_for_sync(
        &mut self,
        running: &mut RunningOperation,
        numbers: &[u64],
        is_last: bool,
    ) -> Result<(), Progress> {
        let content_of = |number| {
            let link = self.volumes.standby_links.get(number)?;
            self.here.volumes.get(&link.volume)?.content(link.source)
        };
        let now = numbers.iter().map(content_of).collect::<Option<Vec<_>>>().ok_or_else(closed)?;
        let read = self.read_slowly(running, now);
        for (index, number) in numbers.iter().enumerate() {
            let content = read.as_ref().ok().and_then(|all| all.get(index).copied()).unwrap_or(Content::Torn);
            if is_last {
                self.volumes.standby_links.entry(*number).and_modify(|link| link.stored = Some(content));
            } else {
                self.send_changes(*number, content)?;
            }
        }
        read.map(drop)
    }

    fn flush(&mut self, number: u64) -> Result<(), Progress> {
        let (link, _) = self.open_link(number)?;
        link.stored.map_or(Ok(()), |content| self.send_changes(number, content))?;
        self.volumes.standby_links.entry(number).and_modify(|link| link.stored = None);
        Ok(())
    }

    fn seal(&mut self, number: u64) -> Result<(), Progress> {
        let (link, stamp) = self.open_link(number)?;
        let content = self.on_standby(number, |files, _, _| files.seal())?;
        self.volumes.sealed.insert((link.volume, stamp, link.serial), content.unwrap_or(Content::Torn));
        Ok(())
    }

    /// It may break off between two volumes.
    fn apply_sync(&mut self, numbers: &[u64]) -> Result<(), Progress> {
        numbers.iter().try_for_each(|number| self.open_link(*number).map(drop))?;
        for number in numbers {
            self.on_standby(*number, |files, stamp, serial| files.settle(stamp, Some(serial)))?;
            self.volumes.standby_links.entry(*number).and_modify(|link| link.serial += 1);
            if self.fails_by_chance() {
                return Err(closed());
            }
        }
        self.tally.syncs += 1;
        Ok(())
    }
}

fn closed() -> Progress {
    Progress::failed(ErrorKind::Unavailable, "the connection is closed")
}
