//! Interprets the snapshots of a store for one cluster: which is a volume's latest, and which states have expired.
//!
//! # Why
//! - **A name doesn't identify a volume.** A snapshot belongs to the volume with its name and its data's origin. So the schedule of
//!   an empty volume never expires the backups of the deleted one whose name it has.
//! - **A cluster expires only its own series,** and prefers the series that it was restored from to all others. Those may be a test
//!   restore's.

use std::collections::{BTreeMap, BTreeSet};

use mill_fsm::Cluster;
use mill_fsm::epoch::Writer;
use mill_model::backup::{Snapshot, Subject};
use mill_model::text::short_id;
use mill_model::{Digest, ImageId, Timestamp, VolumeId};

/// The most recent backups of the state that are kept, whatever their times: those of a few deploys.
const RECENT_STATES_KEPT: usize = 20;

/// Hours for which the last backup of the state is kept: two days.
const HOURLY_STATES_KEPT: usize = 48;

const HOUR_MILLISECONDS: u64 = 60 * 60 * 1000;

pub struct History<'a> {
    pub(super) cluster: &'a Cluster,
    /// The oldest first.
    pub(super) all: &'a [Snapshot],
    pub(super) by_volume: BTreeMap<VolumeId, Vec<&'a Snapshot>>,
    /// The cluster's own series, then those that it was restored from.
    lineage: Vec<&'a str>,
}

impl<'a> History<'a> {
    /// `all` must be sorted by time.
    pub fn new(cluster: &'a Cluster, all: &'a [Snapshot]) -> Self {
        let mut by_volume: BTreeMap<VolumeId, Vec<&Snapshot>> = BTreeMap::new();
        for snapshot in all {
            if let Some(volume) = snapshot.volume() {
                by_volume.entry(volume.id.clone()).or_default().push(snapshot);
            }
        }
        let stores = cluster.backup_store.iter();
        let lineage = stores.flat_map(|store| [&store.series].into_iter().chain(&store.former_series));
        Self { cluster, all, by_volume, lineage: lineage.map(String::as_str).collect() }
    }

    /// The backup that a restore takes by default. Backups of earlier data with this name count only if the present data has none.
    /// Those of later data don't count: a revert or a restore has undone that.
    pub fn latest(&self, id: &VolumeId) -> Option<&'a Snapshot> {
        let data = self.cluster.data_id(id);
        let has_returned = self.cluster.volumes.get(id).is_none_or(|volume| volume.data_created_at.is_some());
        let is_undone = |snapshot: &Snapshot| {
            let saved = snapshot.volume().and_then(|saved| saved.created_at);
            has_returned && self.is_own(snapshot) && data.is_some() && saved > data
        };
        let usable = self.of_name(id).filter(|snapshot| !is_undone(snapshot) && self.set(snapshot).is_some());
        usable.max_by_key(|snapshot| {
            let kinship = self.kinship(snapshot);
            (kinship > 0, data.is_some_and(|data| belongs(snapshot, data)), kinship)
        })
    }

    /// As [`Self::latest`], but only a backup of this very volume, from this cluster or one that it was restored from.
    pub fn latest_own(&self, id: &VolumeId) -> Option<&'a Snapshot> {
        let volume = self.cluster.volumes.get(id)?;
        self.latest(id).filter(|snapshot| self.kinship(snapshot) > 0 && belongs(snapshot, volume.data_id()))
    }

    /// The latest backup of each volume and of the state.
    pub fn all_latest(&self) -> impl Iterator<Item = &'a Snapshot> {
        self.by_volume.keys().filter_map(|id| self.latest(id)).chain(self.latest_state())
    }

    pub fn latest_state(&self) -> Option<&'a Snapshot> {
        self.all.iter().filter(|snapshot| snapshot.is_state()).max_by_key(|snapshot| self.kinship(snapshot))
    }

    /// Returns a snapshot and the others of its instant. `None` if one of them is missing.
    pub fn set(&self, snapshot: &'a Snapshot) -> Option<Vec<&'a Snapshot>> {
        let set: Vec<&Snapshot> = self.present_set(snapshot).collect();
        (set.len() == 1 + snapshot.volume()?.with.len()).then_some(set)
    }

    /// Returns the old snapshots of the state, and those of images that neither the cluster nor a remaining state needs.
    pub fn expired_states(&self) -> Vec<String> {
        let own = || self.all.iter().rev().filter(|snapshot| self.is_own(snapshot));
        let mut needed: BTreeSet<&Digest> = self.cluster.images.keys().map(|id| &id.digest).collect();
        let mut hours = BTreeSet::new();
        let mut expired = vec![];
        for (newer, snapshot) in own().filter(|snapshot| snapshot.is_state()).enumerate() {
            let is_hourly =
                hours.len() < HOURLY_STATES_KEPT && hours.insert(snapshot.at.0 / HOUR_MILLISECONDS);
            match &snapshot.subject {
                Subject::State { images } if is_hourly || newer < RECENT_STATES_KEPT => needed.extend(images),
                _ => expired.push(snapshot.id.clone()),
            }
        }
        let mut seen = BTreeSet::new();
        for snapshot in own() {
            if let Subject::Image { repository, digest } = &snapshot.subject
                && !(needed.contains(digest) && seen.insert((repository, digest)))
            {
                expired.push(snapshot.id.clone());
            }
        }
        expired
    }

    /// The best snapshot of a pushed image.
    pub fn image(&self, id: &ImageId) -> Option<&'a Snapshot> {
        let subject = Subject::Image { repository: id.repository.clone(), digest: id.digest.clone() };
        self.all.iter().filter(|it| it.subject == subject).max_by_key(|snapshot| self.kinship(snapshot))
    }

    /// Describes each volume whose last backup has disappeared from the store.
    pub fn lost_backups(&self) -> impl Iterator<Item = String> {
        self.cluster.volumes.iter().filter_map(|(id, volume)| {
            let last = volume.backups.last.as_ref()?;
            let is_there = self.of_name(id).any(|it| it.id == last.id || it.at > last.begun_at);
            (!is_there).then(|| format!("the backup {} of {id} is missing", short_id(&last.id)))
        })
    }

    pub fn is_own(&self, snapshot: &Snapshot) -> bool {
        self.writer_of(snapshot).is_some_and(|writer| writer != Writer::Clone)
    }

    /// Returns true for a snapshot of this cluster, or of one that it was restored from.
    pub fn is_related(&self, snapshot: &Snapshot) -> bool {
        self.kinship(snapshot) > 0
    }

    /// Returns the newest backup which shows that this cluster is a clone, or was restored to an earlier state.
    pub fn of_original(&self) -> Option<&'a Snapshot> {
        self.all.iter().rfind(|snapshot| self.writer_of(snapshot) == Some(Writer::Original))
    }

    /// Returns a time for new snapshots of these volumes that sorts after their others, also if a clock was set back.
    pub fn next_time(&self, volumes: &BTreeSet<VolumeId>, now: Timestamp) -> Timestamp {
        let earlier = volumes.iter().flat_map(|id| self.of_name(id)).filter(|it| self.is_own(it));
        earlier.map(|snapshot| Timestamp(snapshot.at.0 + 1)).fold(now, Timestamp::max)
    }

    pub(super) fn of_name(
        &self,
        id: &VolumeId,
    ) -> impl DoubleEndedIterator<Item = &'a Snapshot> + use<'a, '_> {
        self.by_volume.get(id).into_iter().flatten().copied()
    }

    pub(super) fn present_set(&self, snapshot: &'a Snapshot) -> impl Iterator<Item = &'a Snapshot> {
        let others = snapshot
            .volume()
            .into_iter()
            .flat_map(|volume| volume.with.iter().map(|name| VolumeId::new(&volume.id.project, name)));
        let members = others.filter_map(move |id| {
            let all = self.by_volume.get(&id)?;
            let first = all.partition_point(|other| other.at < snapshot.at);
            let same_time = all.iter().skip(first).take_while(|other| other.at == snapshot.at);
            same_time.copied().find(|other| other.series == snapshot.series)
        });
        [snapshot].into_iter().chain(members)
    }

    /// Highest for the cluster's own series, and 0 for a foreign one. The state forgets its series when its store is removed, so
    /// backups from before that are recognized by their positions.
    pub(super) fn kinship(&self, snapshot: &Snapshot) -> usize {
        if self.writer_of(snapshot) == Some(Writer::Clone) {
            return 0;
        }
        match self.lineage.iter().rev().position(|series| *series == snapshot.series) {
            Some(index) => index + 2,
            None => usize::from(snapshot.written_by.is_some_and(|it| self.cluster.has_passed(it))),
        }
    }

    /// `None` for a snapshot of another series.
    fn writer_of(&self, snapshot: &Snapshot) -> Option<Writer> {
        let is_of_series = self.lineage.first().is_some_and(|own| *own == snapshot.series);
        is_of_series.then(|| snapshot.written_by.map_or(Writer::Own, |it| self.cluster.writer_of(it)))
    }
}

/// Snapshots without a creation time belong to the volume that existed when they were saved.
pub(super) fn belongs(snapshot: &Snapshot, data: Timestamp) -> bool {
    let created_at = snapshot.volume().and_then(|saved| saved.created_at);
    created_at.map_or(snapshot.at >= data, |at| at == data)
}
