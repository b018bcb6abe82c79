//! Finds the versions of secrets that belong to a backup, and the retained ones that no backup needs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mill_fsm::retained_secret::RetainedSecret;
use mill_fsm::{Cluster, Project};
use mill_model::backup::Snapshot;
use mill_model::{Pin, ProjectName, SecretId, Timestamp};

use super::History;
use super::retention::record_of;

impl History<'_> {
    /// Lists the retained versions to erase. `grace` covers the backups that may be running. The versions from the time of
    /// another store stay, because its backups are unknown.
    pub fn unneeded_secrets(
        &self,
        now: Timestamp,
        grace: Duration,
        other_store_until: Option<Timestamp>,
    ) -> Vec<Pin> {
        let mut recorded = BTreeSet::new();
        recorded.extend(self.all.iter().filter_map(record_of).flat_map(|record| &record.secrets));
        let unrecorded: Vec<(&ProjectName, Timestamp)> = self
            .all
            .iter()
            .filter_map(|it| {
                it.volume().filter(|saved| saved.record.is_none()).map(|saved| (&saved.id.project, it.at))
            })
            .collect();

        let is_needed = |pin: &Pin, retained: &RetainedSecret| {
            let may_use = |project: &ProjectName| pin.secret.scope.is_open_to(project);
            let lifetime = retained.version.at..=retained.retired_at;
            recorded.contains(pin)
                || other_store_until.is_some_and(|until| retained.version.at <= until)
                || unrecorded.iter().any(|(project, at)| may_use(project) && lifetime.contains(at))
                || now.since(retained.retired_at) < grace
                    && self.cluster.volumes.keys().any(|id| may_use(&id.project))
        };
        let retained = self.cluster.retained_secrets.iter();
        retained.filter(|(pin, it)| !is_needed(pin, it)).map(|(pin, _)| pin.clone()).collect()
    }
}

/// Returns the stored version that each secret had at the time of a volume's backup. If the project didn't run with the latest yet,
/// its data has the one that it ran with.
pub fn secrets_of(cluster: &Cluster, backup: &Snapshot) -> Vec<Pin> {
    let Some(saved) = backup.volume() else { return vec![] };
    let mut versions: BTreeMap<&SecretId, u32> = BTreeMap::new();
    if let Some(record) = &saved.record {
        // Another cluster, or a secret that was erased and set again, has other values under the same numbers.
        let was_saved = |pin: &&Pin| cluster.stored_version(pin).is_some_and(|it| it.at <= saved_by(backup));
        for pin in record.secrets.iter().filter(was_saved) {
            versions.entry(&pin.secret).or_insert(pin.version);
        }
    } else {
        for (id, number, version) in cluster.stored_versions() {
            let retained = cluster.retained_secrets.get(&Pin { secret: id.clone(), version: number });
            let existed = version.at <= backup.at && retained.is_none_or(|it| it.retired_at >= backup.at);
            if existed && id.scope.project() == Some(&saved.id.project) {
                let newest = versions.entry(id).or_default();
                *newest = number.max(*newest);
            }
        }
    }
    versions.into_iter().map(|(id, version)| Pin { secret: id.clone(), version }).collect()
}

/// Returns the versions that a backup of a project records.
pub(super) fn in_use(cluster: &Cluster, project: &ProjectName) -> BTreeSet<Pin> {
    let mut pins = BTreeSet::new();
    if let Some(spec) = cluster.projects.get(project).map(Project::spec) {
        pins.extend(spec.pins().cloned());
    }
    let own = cluster.secrets().filter(|(id, _)| id.scope.project() == Some(project));
    pins.extend(own.map(|(id, secret)| Pin { secret: id.clone(), version: secret.latest }));
    pins
}

/// The latest time of the state that a backup may have seen. Its node's clock may be behind the leader's.
fn saved_by(backup: &Snapshot) -> Timestamp {
    backup.written_by.map_or(backup.at, |position| position.time.max(backup.at))
}
