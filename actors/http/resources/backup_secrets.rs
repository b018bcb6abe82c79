//! Brings back the secrets and settings that belong to restored data, and erases the secrets that are kept only for backups.

use mill_api::secrets::{self, ErasedVersions};
use mill_api::transfers::BackupSecret;
use mill_api::{ApiError, Code};
use mill_control::backups::{History, secrets_of};
use mill_fsm::level::BACKUP_HISTORY;
use mill_fsm::{Cluster, DataCommand};
use mill_model::backup::{Snapshot, find};
use mill_model::{Pin, ProjectName, SecretId};

use super::backups;
use crate::router::{Answer, Call, Router};

pub(crate) fn serve(router: &mut Router) {
    router.serve(secrets::ERASE, erase).serve(secrets::ERASE_SHARED, erase);
}

/// Brings the deleted secrets of a project's backup back, and lists those that have another value now. A project that runs
/// keeps its secrets as they are, because it may have replaced a leaked one.
pub(super) async fn restore(
    call: &Call,
    project: &ProjectName,
    backup: &Snapshot,
) -> Answer<Vec<BackupSecret>> {
    let Call { server, caller, .. } = call;
    let cluster = server.cluster();
    if cluster.level < BACKUP_HISTORY || !is_of_project(backup, project) {
        return Ok(vec![]);
    }
    // A closed port protects the project's data, whichever cluster has saved it.
    restore_settings(call, project).await?;

    let is_running = cluster.projects.get(project).is_some_and(|it| !it.services.is_empty());
    let mut differing = vec![];
    let mut revived = vec![];
    for pin in changed_since(&cluster, project, backup) {
        let restored =
            !is_running && pin.secret.scope.project().is_some() && cluster.secret(&pin.secret).is_none();
        differing.push(BackupSecret { secret: pin.secret.clone(), version: pin.version, restored });
        revived.extend(restored.then_some(pin));
    }

    if !revived.is_empty() {
        let command = DataCommand::ReviveSecrets(revived).into();
        server.propose(&caller.for_part("/secrets").doing("secrets"), command).await?;
    }
    Ok(differing)
}

/// Lists the secrets that have another value than in a project's backup, and changes none.
pub(super) async fn list(call: &Call, project: &ProjectName, backup: &str) -> Answer<Vec<BackupSecret>> {
    call.caller.may_deploy(project)?;
    let all = backups::visible(&call.server, &call.caller).await?;
    let pins = find(&all, backup).map(|backup| changed_since(&call.cluster, project, backup));
    let describe = |Pin { secret, version }| BackupSecret { secret, version, restored: false };
    Ok(pins.unwrap_or_default().into_iter().map(describe).collect())
}

/// Brings back the closed ports and the other settings that a purge has removed.
pub(super) async fn restore_settings(
    Call { server, caller, .. }: &Call,
    project: &ProjectName,
) -> Answer<()> {
    let cluster = server.cluster();
    let purged_at = cluster.purged_projects.get(project).map(|purged| purged.at);
    if !purged_at.is_some_and(|at| server.may_recover(caller, project, at)) {
        return Ok(());
    }
    if let Some(port) = cluster.ports_reopened_since_purge(project).first() {
        return Err(ApiError::new(
            Code::Conflict,
            format!("the earlier data of `{project}` would be served at {port}"),
        )
        .because("that port was closed before the purge, and is published now")
        .hint(format!(
            "run `mill up --close-port {port}` first, or confirm it with `mill up --open-port {port}`"
        )));
    }
    let command = DataCommand::RestoreProject(project.clone()).into();
    server.propose(&caller.for_part("/settings").doing("settings"), command).await?;
    Ok(())
}

/// Lists the versions in a backup of a project whose secrets have been changed or deleted since.
fn changed_since(cluster: &Cluster, project: &ProjectName, backup: &Snapshot) -> Vec<Pin> {
    if !is_of_project(backup, project) || !History::new(cluster, &[]).is_related(backup) {
        return vec![];
    }
    let mut pins = secrets_of(cluster, backup);
    pins.retain(|pin| !is_present_value(cluster, pin));
    pins
}

fn is_of_project(backup: &Snapshot, project: &ProjectName) -> bool {
    backup.volume().is_some_and(|saved| saved.id.project == *project)
}

fn is_present_value(cluster: &Cluster, pin: &Pin) -> bool {
    let latest = cluster.secret(&pin.secret).and_then(|secret| secret.versions.get(&secret.latest));
    latest == cluster.stored_version(pin)
}

async fn erase(Call { server, caller, cluster, .. }: Call, id: SecretId) -> Answer<ErasedVersions> {
    let pins: Vec<Pin> = cluster.retained_versions(&id).cloned().collect();
    let erased = ErasedVersions { versions: pins.iter().map(|pin| pin.version).collect() };
    if !pins.is_empty() {
        server.propose(&caller.answering(&erased), DataCommand::EraseSecrets(pins).into()).await?;
    }
    Ok(erased)
}
