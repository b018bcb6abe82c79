//! Follows a transfer of volumes to its end.

use std::time::Duration;

use mill_api::Api;
use mill_api::transfers::{
    BackupSecret, GET, Transfer, TransferKind, TransferQuery, TransferRequest, TransferState,
};
use mill_api::volumes::Volume;
use mill_model::VolumeId;
use mill_model::text::space;
use tokio::time::{Instant, sleep};

use super::mirrors;
use super::recovery::{explain_undo, is_resize, warn_if_unused};
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::signals::interrupted;
use crate::ui::{Ui, duration};

/// Interval for looking at the cluster. It is short because a person waits.
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Interval for saying how much is copied.
pub(crate) const PROGRESS_EVERY: Duration = Duration::from_secs(5);

/// Time that services have to become healthy with their new data, as a deploy gives them by default.
const HEALTHY_WITHIN: Duration = mill_model::spec::defaults::UPDATE_DEADLINE;

pub(crate) const fn request(kind: TransferKind) -> TransferRequest {
    TransferRequest {
        kind,
        node: None,
        size: None,
        backup: None,
        together: false,
        except: vec![],
        displaces: false,
        only_new: false,
        clean_task: None,
    }
}

/// Follows a transfer, and answers with its outcome.
pub(crate) async fn finish(
    ui: &mut Ui<'_>,
    api: &Api,
    id: &VolumeId,
    begun: Transfer,
) -> Result<(), CliError> {
    let done = follow(ui, api, id, begun).await?;
    warn_if_unused(ui, api, &done).await?;
    ui.answer(&done, |done, _| {
        let gap = done
            .gap_ms
            .map(|gap| format!("; its services were down for {}", duration(Duration::from_millis(gap))));
        let what = match (done.kind, done.volumes.len()) {
            _ if is_resize(done) => "has its new size on",
            (TransferKind::Move, 1) => "is on",
            (TransferKind::Move, _) => "are on",
            (_, 1) => "has its new data on",
            _ => "have their new data on",
        };
        format!(
            "{} {what} {} ({} copied){}\n",
            names(done),
            done.to,
            space(done.bytes.0),
            gap.unwrap_or_default()
        )
    })
}

/// Waits until a transfer is done and its services are healthy, and tells of each stage.
pub(crate) async fn follow(
    ui: &mut Ui<'_>,
    api: &Api,
    id: &VolumeId,
    mut transfer: Transfer,
) -> Result<Transfer, CliError> {
    let mut interrupted = std::pin::pin!(interrupted());
    let (mut said, mut said_at) = (None, Instant::now());
    let mut was_done = false;
    loop {
        // This comes before the wait for the services, which may never become healthy with the new data.
        if transfer.state == TransferState::Done && !was_done {
            was_done = true;
            explain_undo(ui, api, id, &transfer).await?;
            mirrors::wait_with_services(ui, api, &transfer).await?;
        }
        let stage = match transfer.state {
            TransferState::Failed | TransferState::Cancelled => return Err(failure(&transfer)),
            TransferState::Done if transfer.starting.is_empty() && transfer.reason.is_none() => {
                let is_meant = |volume: &Volume| mirrors::is_part_of(&transfer, volume);
                mirrors::wait_or_warn(ui, api, mirrors::STALLED_AFTER, is_meant).await?;
                return Ok(transfer);
            }
            TransferState::Done if !transfer.starting.is_empty() => {
                Some(format!("starting {} on {}", list(&transfer.starting), transfer.to))
            }
            _ if transfer.reason.is_some() => {
                transfer.reason.as_ref().map(|reason| format!("waiting: {reason}"))
            }
            TransferState::Paused => Some("stopping the services that use the volume".to_owned()),
            TransferState::Copying | TransferState::Copied | TransferState::Done => None,
        };
        if stage != said || stage.is_none() && said_at.elapsed() >= PROGRESS_EVERY {
            ui.say(&stage.clone().unwrap_or_else(|| format!("{} copied", space(transfer.bytes.0))))?;
            (said, said_at) = (stage, Instant::now());
        }
        if let Some(service) = transfer.starting.first().filter(|_| said_at.elapsed() >= HEALTHY_WITHIN) {
            return Err(CliError::new(
                Exit::Failed,
                format!("{id} has its data on {}, but {service} isn't healthy", transfer.to),
            )
            .hint(format!("`mill why {}/{service}` says why", transfer.project)));
        }
        if was_done && let Some(reason) = &transfer.reason {
            check_cleanup(api, id, reason).await?;
        }
        let look = async {
            sleep(LOOK_EVERY).await;
            api.call(GET, id, &TransferQuery::of(transfer.id)).await
        };
        tokio::select! {
            answer = look => match answer {
                Ok(now) => transfer = now,
                Err(error) if error.is_transient() => {}
                Err(error) => return Err(error.into()),
            },
            () = &mut interrupted => return Err(detached(id, was_done)),
        }
    }
}

/// Describes what is left after Ctrl-C. A transfer that is done can't be cancelled, although its services are still starting.
fn detached(id: &VolumeId, is_done: bool) -> CliError {
    if is_done {
        return CliError::new(Exit::Interrupted, format!("stopped waiting for the services of {id}"))
            .because("the operation is complete, and they are starting")
            .hint("`mill status` shows their health");
    }
    CliError::new(Exit::Interrupted, "the operation continues in the background")
        .hint(format!("`mill volume list` shows where {id} is; until the operation is complete, `mill volume cancel {id}` cancels it"))
}

pub(crate) fn failure(transfer: &Transfer) -> CliError {
    let (what, hint) = match transfer.kind {
        _ if transfer.failover => {
            ("didn't fail over", "the volume still belongs to its old node; fix the cause and try again")
        }
        _ if is_resize(transfer) => (
            "wasn't resized",
            "the volume is unchanged. The size must also hold the file system's own tables, and the disk both copies",
        ),
        TransferKind::Move => {
            ("wasn't moved", "the volume is still on its original node, with all of its data")
        }
        TransferKind::Restore => ("wasn't restored", "the volume's data is unchanged"),
        TransferKind::Import => ("wasn't imported", "the volume's data is unchanged"),
        TransferKind::Verify => (
            "can't be restored from this backup",
            "fix the cause; if data is missing or damaged, `mill volume backup VOLUME` sends it again",
        ),
    };
    CliError::new(Exit::Failed, format!("{} {what}", names(transfer)))
        .because(transfer.reason.as_deref().unwrap_or("it was cancelled"))
        .hint(hint)
}

pub(crate) fn names(transfer: &Transfer) -> String {
    list(&transfer.volumes.iter().map(|name| VolumeId::new(&transfer.project, name)).collect::<Vec<_>>())
}

fn list(names: &[impl ToString]) -> String {
    names.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Names the secrets that the restored data may need.
pub(crate) fn say_secrets(ui: &mut Ui<'_>, restore: &Transfer) -> Result<(), CliError> {
    let volumes = names(restore);
    for BackupSecret { secret, version, restored } in &restore.secrets {
        ui.say(&if *restored {
            format!("the deleted secret {secret} is back, with its value from the time of the backup of {volumes}")
        } else {
            let shared = if secret.scope.project().is_none() { " --shared" } else { "" };
            format!(
                "warning: the secret {secret} has changed since the backup of {volumes}. If the data needs the earlier value, \
                 `mill secret get {secret}{shared} --version {version}` prints it"
            )
        })?;
    }
    Ok(())
}

/// Fails if the node reports that it can't put a directory's files in place.
async fn check_cleanup(api: &Api, id: &VolumeId, reason: &str) -> Result<(), CliError> {
    let Some(cause) = api.call(mill_api::volumes::GET, id, &()).await.ok().and_then(|volume| volume.stuck)
    else {
        return Ok(());
    };
    Err(CliError::new(Exit::Failed, reason)
        .because(cause)
        .hint("fix the cause; the node keeps trying, and `mill status` reports it until then"))
}
