//! Begins the restores of all volumes after `mill backup restore --all`, where this node leads.

use mill_control::backups::recovery;
use mill_drivers_storage::store::StoreError;
use mill_drivers_system::error_chain;
use mill_fsm::DataCommand;
use mill_fsm::transfer::TransferStep;
use mill_model::Bytes;
use mill_model::backup::Snapshot;
use mill_model::limits::VOLUME_REASON_CHARS_MAX;
use mill_model::text::cut;
use mill_volume::new_copy;

use super::state_backups::while_responsible;
use crate::backups::store::OpenStore;
use crate::kit::{Job, JobError, JobResult};
use crate::member::{JobContext, MemberContext};

pub(super) struct VolumeRecovery(pub(super) JobContext);

impl Job for VolumeRecovery {
    type Work = ();

    async fn next(&mut self) {
        let node = &self.0.node;
        node.until_some(|| {
            let cluster = node.cluster();
            (node.leads_with_keys(&cluster) && recovery::next_volume(&cluster).is_some()).then_some(())
        })
        .await;
    }

    async fn run(&mut self, (): ()) -> JobResult {
        let JobContext { node, log } = &self.0;
        let Some(listed) = while_responsible(node, &node.cluster(), list(node)).await else {
            return Ok("cancelled".to_owned());
        };
        let all =
            listed.map_err(|error| JobError::because("the backups to restore can't be listed", &error))?;
        loop {
            let cluster = node.cluster();
            let Some(id) = recovery::next_volume(&cluster) else {
                return Ok(format!("volumes to restore: {}", cluster.recovery.pending.len()));
            };
            if let Some(import) = recovery::empty_cache(&cluster, id, node.identity.node, node.now()) {
                log.propose(DataCommand::BeginTransfer(import.clone()).into()).await?;
                let step = match node.outside.drivers.volumes.stage(id, new_copy(&cluster, &import, id)).await
                {
                    Ok(_) => TransferStep::Copied(Bytes(0)),
                    Err(error) => TransferStep::Fail(cut(error_chain(&error), VOLUME_REASON_CHARS_MAX)),
                };
                log.propose(DataCommand::AdvanceTransfer(import.id, step).into()).await?;
            } else {
                let down = node.published.down_nodes(&node.timings);
                log.propose(recovery::restore(&cluster, &all, id, &down, node.now()).into()).await?;
            }
            log.catch_up().await?;
        }
    }
}

async fn list(node: &MemberContext) -> Result<Vec<Snapshot>, StoreError> {
    let drivers = &node.outside.drivers;
    Ok(OpenStore::of(&node.cluster(), &drivers.stores, &*drivers.seal)?.list().await?.snapshots)
}
