//! Measures the disk space that containers take outside of their mounts: the upper layers of their root file systems.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::path::Path;

use mill_drivers_system::files::{Measurement, tree_bytes};
use mill_drivers_system::mounts;
use mill_model::{Bytes, ContainerName};

#[derive(Debug, Default)]
pub(super) struct DiskUse(Measurement<BTreeMap<ContainerName, Bytes>>);

impl DiskUse {
    /// Returns the disk use of each container. Measures it if that is due.
    pub(super) async fn get(&self) -> BTreeMap<ContainerName, Bytes> {
        let failed =
            |error: &io::Error| tracing::debug!(%error, "the disk use of containers can't be measured");
        self.0.get(move || measure().inspect_err(failed).unwrap_or_default()).await
    }
}

fn measure() -> io::Result<BTreeMap<ContainerName, Bytes>> {
    let overlays = mounts::all()?.into_iter().filter(|mount| mount.kind == "overlay");
    let layers =
        overlays.filter_map(|mount| Some((container(&mount.point)?, mount.option_path("upperdir")?)));
    Ok(layers.map(|(name, layer)| (name, Bytes(tree_bytes(&layer)))).collect())
}

/// Returns the container whose root file system is mounted at `BUNDLES/NAME/rootfs`.
fn container(point: &Path) -> Option<ContainerName> {
    let bundle = point.parent().filter(|_| point.file_name() == Some(OsStr::new("rootfs")))?;
    bundle.file_name()?.to_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_root_file_system_is_known_by_its_place() {
        for (point, name) in [
            ("/run/containerd/io.containerd.runtime.v2.task/mill/web-2222.3/rootfs", Some("web-2222.3")),
            ("/run/containerd/io.containerd.runtime.v2.task/mill/web-2222.3", None),
            ("/var/lib/docker/overlay2/0123/merged", None),
        ] {
            assert_eq!(container(Path::new(point)).map(|name| name.to_string()).as_deref(), name);
        }
    }
}
