//! Snapshots (layers unpacked, and the writable layer of each container) and the diff service that fills them.

use std::collections::HashMap;
use std::path::PathBuf;

use containerd_client::services::v1 as api;
use containerd_client::services::v1::snapshots as snap;
use containerd_client::types::{Descriptor, Mount};

use super::content::Labels;
use super::{Containerd, NamespacedChannel, RuntimeError, SNAPSHOTTER};

/// A snapshot to be made final.
#[derive(Debug)]
pub(crate) struct Commit<'a> {
    /// Its name from now on.
    pub(crate) name: &'a str,
    /// Its key while it was being written.
    pub(crate) key: &'a str,
}

impl Containerd {
    /// Returns the labels of the snapshot with this name or key. `None` if there is none.
    pub(crate) async fn snapshot_labels(&self, key: &str) -> Result<Option<Labels>, RuntimeError> {
        let request = snap::StatSnapshotRequest { snapshotter: SNAPSHOTTER.to_owned(), key: key.to_owned() };
        let result = self.call("inspect a snapshot", self.snapshots().stat(request)).await;
        Ok(RuntimeError::unless_not_found(result)?.map(|answer| answer.info.unwrap_or_default().labels))
    }

    /// Sets some labels of a snapshot, and keeps its others.
    pub(crate) async fn label_snapshot(&self, name: &str, labels: Labels) -> Result<(), RuntimeError> {
        let paths = labels.keys().map(|name| format!("labels.{name}")).collect();
        let request = snap::UpdateSnapshotRequest {
            snapshotter: SNAPSHOTTER.to_owned(),
            info: Some(snap::Info { name: name.to_owned(), labels, ..Default::default() }),
            update_mask: Some(prost_types::FieldMask { paths }),
        };
        self.call("label a snapshot", self.snapshots().update(request)).await.map(|_| ())
    }

    /// Makes a writable snapshot over `parent` (empty: over nothing).
    pub(crate) async fn prepare_snapshot(
        &self,
        key: &str,
        parent: &str,
        labels: HashMap<String, String>,
    ) -> Result<Vec<Mount>, RuntimeError> {
        let request = snap::PrepareSnapshotRequest {
            snapshotter: SNAPSHOTTER.to_owned(),
            key: key.to_owned(),
            parent: parent.to_owned(),
            labels,
        };
        let answer = self.call("prepare a snapshot", self.snapshots().prepare(request)).await?;
        Ok(answer.mounts)
    }

    /// Makes a written snapshot final.
    pub(crate) async fn commit_snapshot(&self, commit: Commit<'_>) -> Result<(), RuntimeError> {
        let request = snap::CommitSnapshotRequest {
            snapshotter: SNAPSHOTTER.to_owned(),
            name: commit.name.to_owned(),
            key: commit.key.to_owned(),
            labels: HashMap::new(),
        };
        self.call("commit a snapshot", self.snapshots().commit(request)).await.map(|_| ())
    }

    /// Removes a snapshot. None there is as good.
    pub(crate) async fn remove_snapshot(&self, key: &str) -> Result<(), RuntimeError> {
        let request =
            snap::RemoveSnapshotRequest { snapshotter: SNAPSHOTTER.to_owned(), key: key.to_owned() };
        let result = self.call("remove a snapshot", self.snapshots().remove(request)).await;
        RuntimeError::unless_not_found(result).map(|_| ())
    }

    /// All snapshots of Mill's namespace.
    pub(crate) async fn all_snapshots(&self) -> Result<Vec<snap::Info>, RuntimeError> {
        let asked = "list snapshots";
        let request = snap::ListSnapshotsRequest { snapshotter: SNAPSHOTTER.to_owned(), filters: vec![] };
        let mut parts = self.call(asked, self.snapshots().list(request)).await?;
        let after = self.timings().runtime_deadline;
        let mut all = Vec::new();
        loop {
            let part = tokio::time::timeout(after, parts.message()).await;
            let part = part.map_err(|_| RuntimeError::Deadline { asked, after })?;
            match part.map_err(|status| RuntimeError::told(asked, status))? {
                Some(part) => all.extend(part.info),
                None => return Ok(all),
            }
        }
    }

    /// Directory that holds the snapshots, as this machine sees it.
    pub(crate) async fn snapshot_root(&self) -> Result<PathBuf, RuntimeError> {
        let asked = "locate snapshots";
        let filter = format!("type==io.containerd.snapshotter.v1,id=={SNAPSHOTTER}");
        let mut client =
            api::introspection_client::IntrospectionClient::with_interceptor(self.channel(), self.stamp());
        let request = api::PluginsRequest { filters: vec![filter] };
        let answer = self.call(asked, client.plugins(request)).await?;
        let root = answer.plugins.into_iter().find_map(|mut plugin| plugin.exports.remove("root"));
        root.map(PathBuf::from).ok_or(RuntimeError::Malformed { asked })
    }

    /// Bytes on disk of one snapshot alone.
    pub(crate) async fn snapshot_bytes(&self, key: &str) -> Result<u64, RuntimeError> {
        let request = snap::UsageRequest { snapshotter: SNAPSHOTTER.to_owned(), key: key.to_owned() };
        let answer = self.call("measure a snapshot", self.snapshots().usage(request)).await?;
        Ok(u64::try_from(answer.size).unwrap_or(0))
    }

    /// Unpacks a layer from the content store into mounts of a prepared snapshot. Answers the digest of what was
    /// unpacked, to be compared with the image's diff id.
    pub(crate) async fn apply_layer(
        &self,
        layer: Descriptor,
        mounts: Vec<Mount>,
    ) -> Result<String, RuntimeError> {
        let (asked, directory) = ("unpack a layer", mounts.iter().find_map(written_directory));
        let mut client = api::diff_client::DiffClient::with_interceptor(self.channel(), self.stamp());
        let request =
            api::ApplyRequest { diff: Some(layer), mounts, payloads: HashMap::new(), sync_fs: false };
        let answer = self.call_within(self.timings().unpack_deadline, asked, client.apply(request)).await?;
        // Else a loss of power leaves a snapshot that counts as complete, with empty files. containerd 1.6 ignores `sync_fs`.
        if let Some(directory) = directory.as_ref().and_then(|path| std::fs::File::open(path).ok()) {
            let synced = mill_drivers_system::files::off_thread(move || Ok(rustix::fs::syncfs(directory)?))
                .await
                .flatten();
            synced.map_err(|error| RuntimeError::told(asked, tonic::Status::data_loss(error.to_string())))?;
        } else {
            tracing::warn!(?directory, "an unpacked layer can't be synced, so a loss of power may damage it");
        }
        Ok(answer.applied.ok_or(RuntimeError::Malformed { asked })?.digest)
    }

    fn snapshots(&self) -> snap::snapshots_client::SnapshotsClient<NamespacedChannel> {
        snap::snapshots_client::SnapshotsClient::with_interceptor(self.channel(), self.stamp())
    }
}

/// The directory in which the writes to a mount land.
fn written_directory(mount: &Mount) -> Option<PathBuf> {
    let upper = mount.options.iter().find_map(|option| option.strip_prefix("upperdir="));
    upper.or((mount.r#type == "bind").then_some(mount.source.as_str())).map(PathBuf::from)
}
