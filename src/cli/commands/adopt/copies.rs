//! Copies Docker's volumes: most of the data while the containers run, and the rest after they have stopped.

use futures::future::try_join_all;
use mill_api::Api;
use mill_api::adoption::ASSIGN;
use mill_model::limits::TRANSFERS_MAX;
use mill_model::{NodeName, VolumeId};
use mill_project::subjects::moves::DirectoryCopy;

use super::plan::AdoptionPlan;
use super::storage::VolumeCopy;
use crate::error::CliError;
use crate::storage::volumes::directory_import::DirectoryImport;

/// Volumes that are copied while Docker runs. The cluster's other transfer slots stay free for drains and restores.
const LIVE_COPIES_MAX: usize = TRANSFERS_MAX * 3 / 4;

pub(super) struct Copies<'a> {
    api: &'a Api,
    node: &'a NodeName,
    live: Vec<OpenImport<'a>>,
    later: Vec<(VolumeId, &'a VolumeCopy)>,
}

struct OpenImport<'a> {
    volume: VolumeId,
    copy: &'a VolumeCopy,
    import: DirectoryImport,
}

impl<'a> Copies<'a> {
    pub(super) async fn begin(api: &'a Api, plan: &'a AdoptionPlan) -> Result<Self, CliError> {
        let mut all = vec![];
        for member in &plan.members {
            all.extend(
                member.storage.copies.iter().map(|(name, copy)| (VolumeId::new(&member.project, name), copy)),
            );
        }
        // Named volumes are usually the larger ones.
        all.sort_by_key(|(_, copy)| copy.owner.is_some());
        let later = all.split_off(all.len().min(LIVE_COPIES_MAX));
        let mut live = vec![];
        for (volume, copy) in all {
            live.push(OpenImport::begin(api, &plan.node, volume, copy).await?);
        }
        Ok(Self { api, node: &plan.node, live, later })
    }

    /// Copies the changes since the last pass. Returns the bytes of all passes.
    pub(super) async fn pass(&mut self) -> Result<u64, CliError> {
        let mut bytes = 0;
        for open in &mut self.live {
            bytes += open.import.pass().await?;
        }
        Ok(bytes)
    }

    /// Completes the volumes. Nothing may write to Docker's any more.
    pub(super) async fn finish(self) -> Result<(), CliError> {
        try_join_all(self.live.into_iter().map(|import| import.finish(self.api))).await?;
        for (volume, copy) in self.later {
            OpenImport::begin(self.api, self.node, volume, copy).await?.finish(self.api).await?;
        }
        Ok(())
    }
}

impl<'a> OpenImport<'a> {
    async fn begin(
        api: &Api,
        node: &NodeName,
        volume: VolumeId,
        copy: &'a VolumeCopy,
    ) -> Result<Self, CliError> {
        let source = copy.source.display().to_string();
        let directory = DirectoryCopy { node: node.clone(), source, volume: volume.clone(), size: copy.size };
        Ok(Self { volume, copy, import: DirectoryImport::begin(api, directory).await? })
    }

    async fn finish(self, api: &Api) -> Result<(), CliError> {
        self.import.finish(api).await?;
        if let Some(owner) = &self.copy.owner {
            api.call(ASSIGN, &self.volume, owner).await?;
        }
        Ok(())
    }
}
