//! Follows the restore of all volumes, and then the start of the services.

use std::collections::BTreeSet;
use std::time::Duration;

use mill_api::backups::{LIST, RecoveryFailure, STORE, StoredBackup};
use mill_api::routes::PortState;
use mill_api::services::{Service, ServiceState};
use mill_api::transfers::{self, TransferQuery, TransferState};
use mill_api::volumes::Volume;
use mill_api::{Api, ClientError};
use mill_model::spec::defaults::UPDATE_DEADLINE;
use mill_model::text::{short_id, space};
use mill_model::{Timestamp, TransferId, VolumeId, Workload};
use tokio::time::{Instant, sleep};

use crate::error::CliError;
use crate::exit::Exit;
use crate::storage::volumes::transfer::{LOOK_EVERY, PROGRESS_EVERY, say_secrets};
use crate::ui::signals::interrupted;
use crate::ui::{Ui, count, duration};

/// Time after which a service that no node can take is reported. The leader has tried to place it by then.
const UNPLACED_PATIENCE: Duration = Duration::from_secs(5);

/// `state_time` is the time of the restored state. `None` if an earlier command has restored it.
pub(super) async fn follow(
    ui: &mut Ui<'_>,
    api: &Api,
    state_time: Option<Timestamp>,
) -> Result<(), CliError> {
    let begun = Instant::now();
    let work = async {
        let failures = follow_volumes(ui, api, state_time).await?;
        Ok::<_, CliError>((failures, follow_services(ui, api).await?))
    };
    let (failures, down) = tokio::select! {
        outcome = work => outcome?,
        () = interrupted() => {
            return Err(CliError::new(Exit::Interrupted, "the restore continues in the background")
                .hint("`mill status` shows what is left"));
        }
    };
    for RecoveryFailure { volume, reason } in &failures {
        ui.say(&format!("{volume} wasn't restored: {reason}"))?;
    }
    for Service { workload, problem, .. } in &down {
        ui.say(&format!(
            "{workload} isn't healthy: {}",
            problem.as_deref().unwrap_or("it is still starting")
        ))?;
    }
    match (failures.first(), down.first()) {
        (Some(RecoveryFailure { volume, .. }), _) => Err(CliError::new(
            Exit::Failed,
            format!("the cluster is restored without {}", count(failures.len(), "volume")),
        )
        .hint(format!(
            "`mill volume restore {volume} --from BACKUP` tries another backup, and `mill volume reset {volume}` continues without the data"
        ))),
        (None, Some(Service { workload, .. })) => Err(CliError::new(
            Exit::Failed,
            format!("the data is restored, but {} can't run yet", count(down.len(), "service")),
        )
        .hint(format!("`mill why {workload}` shows the next step"))),
        (None, None) => {
            warn_of_closed_ports(ui, api).await?;
            ui.say(&format!("all services are running again after {}", duration(begun.elapsed())))
        }
    }
}

/// Names the ports that are published only on an address of a lost node.
async fn warn_of_closed_ports(ui: &mut Ui<'_>, api: &Api) -> Result<(), CliError> {
    let mut projects = BTreeSet::new();
    projects.extend(api.services().await?.into_iter().map(|service| service.workload.project));
    for project in projects {
        let all = patiently(ui, async || api.project_ports(&project).await).await?;
        let is_nowhere = |port| all.iter().all(|it| it.port != port || it.state == PortState::Elsewhere);
        if let Some(closed) = all.iter().find(|status| is_nowhere(status.port)) {
            ui.say(&format!(
                "warning: port {} of {project} is closed, because no node has its address; correct that, and deploy again",
                closed.port
            ))?;
        }
    }
    Ok(())
}

/// Returns the volumes that weren't restored.
async fn follow_volumes(
    ui: &mut Ui<'_>,
    api: &Api,
    state_time: Option<Timestamp>,
) -> Result<Vec<RecoveryFailure>, CliError> {
    // Only their times are needed.
    let backups = api.call(LIST, &(), &()).await.unwrap_or_default();
    let mut waiting: Vec<VolumeId> = vec![];
    if state_time.is_some() {
        // The node may have taken some over already, with their data on its disk.
        let volumes = patiently(ui, async || api.volumes().await).await?;
        let own = volumes.iter().filter(|it| !it.deleted && !it.node_removed && it.cloud.is_none());
        waiting.extend(own.map(Volume::id));
    }
    let mut said_at = None;
    let mut compared = vec![];
    loop {
        let recovery =
            patiently(ui, async || api.call(STORE, &(), &()).await).await?.recovery.unwrap_or_default();
        let is_done = |id: &&VolumeId| {
            !recovery.pending.contains(id) && recovery.failures.iter().all(|it| it.volume != **id)
        };
        for id in waiting.iter().filter(is_done) {
            let transfer = transfer_of(api, id).await;
            let transfer = transfer.filter(|it| it.state == TransferState::Done && it.ended_at > state_time);
            ui.say(&outcome(id, transfer.as_ref(), &backups))?;
            if let Some(transfer) = transfer.filter(|it| !compared.contains(&it.id)) {
                compared.push(transfer.id);
                name_changed_secrets(ui, api, id, transfer.id).await?;
            }
        }
        waiting = recovery.pending;
        if waiting.is_empty() {
            return Ok(recovery.failures);
        }
        if said_at.is_none_or(|at: Instant| at.elapsed() >= PROGRESS_EVERY) {
            ui.say(&progress(api, &waiting).await)?;
            said_at = Some(Instant::now());
        }
        sleep(LOOK_EVERY).await;
    }
}

/// The state is newer than the volumes' backups, so a secret may have been rotated in between.
async fn name_changed_secrets(
    ui: &mut Ui<'_>,
    api: &Api,
    id: &VolumeId,
    restore: TransferId,
) -> Result<(), CliError> {
    match api.call(transfers::GET, id, &TransferQuery { id: Some(restore), secrets: true }).await {
        Ok(restore) => say_secrets(ui, &restore),
        Err(error) => {
            ui.say(&format!("warning: the secrets can't be compared with the backup of {id}: {error}"))
        }
    }
}

fn outcome(id: &VolumeId, done: Option<&transfers::Transfer>, backups: &[StoredBackup]) -> String {
    let Some(transfer) = done else {
        return format!(
            "{id} needs no restore, and keeps the data that its node has; `mill volume restore {id} --at TIME` replaces that"
        );
    };
    let Some(backup) = transfer.backup.as_deref() else {
        return format!("{id} starts empty, because its backup schedule is `never`");
    };
    let time = backups.iter().find(|it| it.id == backup).map(|it| format!(", saved at {}", it.at));
    let (backup, time) = (short_id(backup), time.unwrap_or_default());
    if transfer.volumes.len() > 1 {
        format!("{id} is restored to the point in time of {backup}{time}")
    } else {
        format!("{id} is restored from {backup}{time}")
    }
}

async fn progress(api: &Api, waiting: &[VolumeId]) -> String {
    let mut seen = BTreeSet::new();
    let mut line = format!("restoring {}", count(waiting.len(), "volume"));
    for id in waiting {
        let running = transfer_of(api, id).await.filter(|it| it.ended_at.is_none() && seen.insert(it.id));
        line.extend(running.map(|it| format!("; {id}: {}", it.reason.unwrap_or_else(|| space(it.bytes.0)))));
    }
    line
}

async fn transfer_of(api: &Api, id: &VolumeId) -> Option<transfers::Transfer> {
    api.call(transfers::GET, id, &TransferQuery::default()).await.ok()
}

/// Returns the services that aren't healthy when no further one is expected to become so.
async fn follow_services(ui: &mut Ui<'_>, api: &Api) -> Result<Vec<Service>, CliError> {
    let volumes = patiently(ui, async || api.volumes().await).await?;
    let mut waiting: Vec<Workload> = vec![];
    let mut changed_at = Instant::now();
    loop {
        let mut services = patiently(ui, async || api.services().await).await?;
        services.retain(is_starting);
        if services.is_empty() {
            return Ok(services);
        }
        let starting: Vec<Workload> = services.iter().map(|service| service.workload.clone()).collect();
        if starting != waiting {
            let names: Vec<String> = starting.iter().map(ToString::to_string).collect();
            ui.say(&format!("starting {}", names.join(", ")))?;
            (waiting, changed_at) = (starting, Instant::now());
        }
        let idle = changed_at.elapsed();
        if idle >= UPDATE_DEADLINE
            || idle >= UNPLACED_PATIENCE && are_all_blocked(api, &waiting, &volumes).await
        {
            return Ok(services);
        }
        sleep(LOOK_EVERY).await;
    }
}

const fn is_starting(service: &Service) -> bool {
    matches!(service.state, ServiceState::Down | ServiceState::Degraded | ServiceState::Deploying)
}

/// Returns true if each of these services lacks a volume or a node.
async fn are_all_blocked(api: &Api, services: &[Workload], volumes: &[Volume]) -> bool {
    for workload in services {
        let lacks = |volume: &Volume| {
            volume.node_removed
                && volume.project == workload.project
                && volume.used_by.as_ref() == Some(&workload.name)
        };
        let is_unplaced = async || {
            api.why(workload).await.is_ok_and(|why| why.reasons.iter().any(|it| !it.nodes.is_empty()))
        };
        if !volumes.iter().any(lacks) && !is_unplaced().await {
            return false;
        }
    }
    true
}

/// Repeats a request while the daemon restarts, and says what it waits for.
async fn patiently<T>(
    ui: &mut Ui<'_>,
    request: impl AsyncFn() -> Result<T, ClientError>,
) -> Result<T, CliError> {
    let mut said_at = Instant::now();
    loop {
        match request().await {
            Err(error) if error.is_transient() => {
                if said_at.elapsed() >= PROGRESS_EVERY {
                    ui.say(&format!("waiting for the daemon: {error}"))?;
                    said_at = Instant::now();
                }
                sleep(LOOK_EVERY).await;
            }
            answer => return Ok(answer?),
        }
    }
}
