//! Describes rehearsals, and the results of those that the verification runs.

use mill_api::rehearsals::{Rehearsal, RehearsedVolume};
use mill_api::status::Alarm;
use mill_fsm::Cluster;
use mill_fsm::rehearsal::{self as stored, RehearsalEnd};
use mill_model::ProjectName;

use crate::warnings::Warning;

pub fn last_of(cluster: &Cluster, project: &ProjectName) -> Option<Rehearsal> {
    let last = cluster.rehearsals.get(project)?;
    let volume = |it: &stored::RehearsedVolume| RehearsedVolume {
        name: it.name.clone(),
        backup: it.backup.clone(),
        saved_at: it.saved_at,
        bytes: it.bytes,
    };
    Some(Rehearsal {
        project: project.clone(),
        copy: project.rehearsal_copy()?,
        copy_exists: cluster.has_copy(project),
        begun_at: last.begun_at,
        volumes: last.volumes.iter().map(volume).collect(),
        restored_at: last.restored_at,
        deploy: last.deploy,
        ended_at: last.end.as_ref().map(|end| end.at),
        passed: last.end.as_ref().is_some_and(|end| end.failure.is_none()),
        failure: last.end.as_ref().and_then(|end| end.failure.clone()),
    })
}

/// The notes of `mill status`.
pub(crate) fn notes(cluster: &Cluster) -> impl Iterator<Item = String> {
    let passed = results(cluster).filter(|(_, end)| end.failure.is_none());
    passed.map(|(project, end)| format!("{project} last started from its backups at {}", end.at))
}

pub(crate) fn warnings(cluster: &Cluster) -> impl Iterator<Item = Warning> {
    results(cluster).filter_map(|(project, end)| {
        let detail = format!(": {project}, at {}: {}", end.at, end.failure.as_ref()?);
        Some(Warning::new(Alarm::BackupStart, project, detail).in_project(project))
    })
}

fn results(cluster: &Cluster) -> impl Iterator<Item = (&ProjectName, &RehearsalEnd)> {
    let is_listed =
        |project| cluster.backup_store.as_ref().is_some_and(|it| it.schedule.rehearsed.contains(project));
    cluster
        .verified_starts
        .iter()
        .filter(move |(project, _)| is_listed(*project) && cluster.projects.contains_key(*project))
}
