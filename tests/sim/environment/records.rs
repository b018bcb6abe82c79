//! Simulates the records of allocs on the disk, and the disk's free space.

use mill_alloc::{Record, RecordError};
use mill_model::{AllocId, Failure, Phase};

use crate::world::log::note;
use crate::world::{Event, SimResult, World, broken};

/// An alloc's record.
#[derive(Debug, Clone)]
pub(crate) struct FakeRecord {
    bytes: Vec<u8>,
    /// Final phase of the alloc, if it couldn't be written to the disk.
    over: Option<Phase>,
    /// Its checksum is wrong.
    pub(crate) damaged: bool,
}

/// Ability of the disk to accept writes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Space {
    #[default]
    Plenty,
    /// Nothing can be written; names can be changed and removed.
    Full,
    /// Nothing can be changed.
    ReadOnly,
}

impl FakeRecord {
    /// Reads the record. `None` if it is damaged and the disk reports the damage.
    pub(crate) fn read(&self) -> Option<Result<Record, RecordError>> {
        let record = |record: Record| match self.over {
            Some(phase) => record.over(phase),
            None => record,
        };
        (!self.damaged).then(|| Record::decode(&self.bytes).map(record))
    }
}

impl World {
    /// Writes a record: the old one is there or the new one, whenever the daemon dies. Why not, if it can't be.
    pub(crate) fn keep(&mut self, alloc: &AllocId, record: &Record) -> SimResult<Option<Failure>> {
        let chance = self.weather.records_fail;
        let fails = self.dice.below(1000) < chance;
        if self.here.space == Space::Plenty && !fails {
            let Ok(bytes) = record.encode() else { return broken("a record can't be encoded") };
            self.here.records.insert(alloc.clone(), FakeRecord { bytes, over: None, damaged: false });
            self.spark()?;
            return Ok(None);
        }
        self.tally.records_refused += 1;
        let marks = self.here.space != Space::ReadOnly && (!fails || self.dice.percent(60));
        if let Some(end) = record.end_to_mark().filter(|_| marks) {
            note!(self, "the record of {alloc} can't be kept, its end is marked");
            if let Some(kept) = self.here.records.get_mut(alloc) {
                kept.over = Some(end);
            }
            self.spark()?;
            return Ok(None);
        }
        note!(self, "the record of {alloc} can't be kept");
        Ok(Some(Failure::Runtime { detail: "its record can't be saved".to_owned() }))
    }

    /// Simulates the effect of a power loss on task runs. If the start of a task was in progress according to the
    /// disk, it is unknown if the task ran, so the task is started again.
    pub(crate) fn forget_unwritten_runs(&mut self) {
        let records = &self.here.records;
        self.here.runtime.ran.retain(|alloc| {
            let record = records.get(alloc).and_then(FakeRecord::read).and_then(Result::ok);
            record.is_none_or(|record| record.status.phase != Phase::Starting)
        });
    }

    /// Removes a record, if the disk lets it.
    pub(crate) fn drop_record(&mut self, alloc: &AllocId) {
        if self.here.space == Space::ReadOnly {
            return;
        }
        self.here.records.remove(alloc);
        // An id that isn't listed any more may be drawn again.
        self.here.runtime.forget(alloc);
    }

    /// Damages a record, as an operator or the disk might. The damage is noticed when the record is read, unless the
    /// record is written before.
    pub(crate) fn damage_record(&mut self) {
        let allocs: Vec<AllocId> = self.here.records.keys().cloned().collect();
        let Some(alloc) = self.dice.pick(&allocs).cloned() else { return };
        note!(self, "the record of {alloc} is damaged");
        self.tally.records_damaged += 1;
        if let Some(kept) = self.here.records.get_mut(&alloc) {
            kept.damaged = true;
        }
    }

    /// The disk takes nothing for a while.
    pub(crate) fn lose_space(&mut self) {
        self.here.space = if self.dice.percent(70) { Space::Full } else { Space::ReadOnly };
        note!(self, "the disk takes nothing: {:?}", self.here.space);
        self.tally.full_disks += u64::from(self.here.space == Space::Full);
        self.tally.read_only_disks += u64::from(self.here.space == Space::ReadOnly);
        match self.here.space {
            Space::ReadOnly => self.here.disk.set_read_only(true),
            _ => self.here.disk.set_capacity(self.here.disk.used()),
        }
        let ms = if self.dice.percent(70) { self.dice.below(20_000) } else { self.dice.below(200_000) };
        self.at(ms, Event::Space);
    }

    pub(crate) fn find_space(&mut self) {
        if self.here.space != Space::Plenty {
            note!(self, "the disk takes what it gets");
        }
        self.here.space = Space::Plenty;
        self.here.disk.set_read_only(false);
        self.here.disk.set_capacity(u64::MAX);
    }
}
