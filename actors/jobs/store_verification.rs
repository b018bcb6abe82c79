//! Reads the latest backups in full at their scheduled times, where this node leads.

use std::sync::Arc;

use mill_control::backups::{History, verification};
use mill_drivers_storage::store::{StoreError, StoreTask};
use mill_fsm::DataCommand;
use mill_fsm::backup::{FailedVerification, StoreVerified};
use mill_model::VolumeId;
use mill_model::backup::{Snapshot, Subject};
use mill_model::limits::VOLUME_REASON_CHARS_MAX;
use mill_model::text::{cut, short_id};

use super::state_backups::while_responsible;
use crate::backups::store::OpenStore;
use crate::kit::{Job, JobError, JobResult};
use crate::member::{JobContext, MemberContext};

pub(super) struct StoreVerification(pub(super) JobContext);

impl Job for StoreVerification {
    type Work = ();

    async fn next(&mut self) {
        let node = &self.0.node;
        node.until_due(|| {
            let cluster = node.cluster();
            node.leads_with_keys(&cluster).then(|| verification::due(&cluster, &node.timings))?
        })
        .await;
    }

    async fn run(&mut self, (): ()) -> JobResult {
        let JobContext { node, log } = &self.0;
        let cluster = node.cluster();
        let Some(store) = &cluster.backup_store else { return Ok("there is no store".to_owned()) };
        let begun_at = node.now();
        let is_scheduled = verification::scheduled(store).is_some_and(|due| due <= begun_at);
        let subjects = verification::subjects(&cluster, store, is_scheduled);
        let count = subjects.len();
        let Some(result) = while_responsible(node, &cluster, verify_all(node, subjects)).await else {
            return Ok("cancelled".to_owned());
        };
        // A store that is away says nothing about its backups. The job is repeated.
        let failures = result.map_err(|error| {
            JobError::because("the backup store can't be verified", &error)
                .retry_after(node.timings.backup_retry)
        })?;
        let summary = format!("{} of {count} failed", failures.len());
        let at = if is_scheduled { begun_at } else { store.status.verified.at };
        log.propose(DataCommand::StoreVerified(StoreVerified { at, retried_at: begun_at, failures }).into())
            .await?;
        Ok(summary)
    }
}

async fn verify_all(
    node: &MemberContext,
    subjects: Vec<Option<VolumeId>>,
) -> Result<Vec<FailedVerification>, StoreError> {
    let mut failures = vec![];
    for subject in subjects {
        failures.extend(verify(node, subject).await?);
    }
    Ok(failures)
}

/// Lists the store for each subject, because backups expire during a long run.
async fn verify(
    node: &MemberContext,
    volume: Option<VolumeId>,
) -> Result<Option<FailedVerification>, StoreError> {
    let drivers = &node.outside.drivers;
    let cluster = node.cluster();
    let store = OpenStore::of(&cluster, &drivers.stores, &*drivers.seal)?;
    let all = store.list().await?.snapshots;
    let size = volume.as_ref().and_then(|id| cluster.volumes.get(id)?.size);
    for snapshot in verification::snapshots(&cluster, &History::new(&cluster, &all), volume.as_ref()) {
        let task = StoreTask::Restore { id: snapshot.id.clone(), directory: None, size };
        if let Err(error) = store.run(task, Arc::default()).await {
            let reason = cut(format!("{}: {error}", describe(snapshot)), VOLUME_REASON_CHARS_MAX);
            return Ok(Some(FailedVerification { volume, backup: snapshot.id.clone(), reason }));
        }
    }
    Ok(None)
}

fn describe(snapshot: &Snapshot) -> String {
    let id = short_id(&snapshot.id);
    match &snapshot.subject {
        Subject::Volume(volume) => format!("{id} of {}", volume.id),
        Subject::State { .. } => format!("{id} of the cluster's state"),
        Subject::Image { repository, .. } => format!("{id} of the image {repository}"),
    }
}
