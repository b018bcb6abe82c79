//! Opens the files of a container that has ended: its kept layer on top of its image.

use std::collections::HashMap;
use std::fs::File;
use std::path::Path;
use std::sync::atomic::Ordering;

use mill_model::ImageRef;

use super::{RuntimeState, layer};
use crate::containers::{StartError, rootfs};
use crate::images;

impl RuntimeState {
    pub(super) async fn open_layer(&self, image: &ImageRef, place: &Path) -> Result<File, StartError> {
        let ready = images::ready(&self.containerd, image)
            .await
            .map_err(|error| StartError::Image(Box::new(error)))?;
        let ready = ready.ok_or_else(|| StartError::NoImage { image: image.clone() })?;

        // containerd tells the directories of an image only for a snapshot on top of it, which goes with its lease.
        let name = format!("mill-view-{}-{}", self.born.0, self.execs.fetch_add(1, Ordering::Relaxed));
        let lease =
            self.containerd.lease(name.clone(), self.containerd.timings().slow_start_deadline).await?;
        let mounts =
            self.containerd.leased(&lease).prepare_snapshot(&name, &ready.chain, HashMap::new()).await;
        self.containerd.release(&name, false).await?;

        let changes = Some(layer::kept_files(place)).filter(|path| path.exists());
        rootfs::open(mounts?, changes).await
    }
}
