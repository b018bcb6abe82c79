//! Removes the remains of a task that containerd was creating when it was killed.
//!
//! For each task containerd keeps a directory, its bundle, in which the shim works. If containerd is killed before it
//! could reach the shim, it finds the directory again but can't have the shim clean up. It keeps the directory, with
//! a pipe and perhaps a shim, until another process removes it (containerd issue 11071). No call of its API does so.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mill_drivers_system::files::unless_gone;
use mill_drivers_system::mounts::{self, resolved};

use crate::containerd::NAMESPACE;
use crate::containers::ContainerError;
use crate::containers::shim::Shim;

/// Name of the directory in containerd's state that holds the bundles.
const TASKS: &str = "io.containerd.runtime.v2.task";

/// Prefix with which containerd marks a bundle that it is removing. If containerd is killed during the removal, it
/// never looks at the bundle again.
const HIDDEN: char = '.';

/// The bundles of Mill's containers.
#[derive(Debug, Clone)]
pub(super) struct Bundles {
    /// Possible directories of the bundles. containerd doesn't report the path of its state. By default the state is
    /// beside its socket, and that of Mill's own containerd is below it.
    places: [PathBuf; 2],
}

impl Bundles {
    /// Those of the containerd at `socket`.
    pub(super) fn of(socket: &Path) -> Self {
        let beside = socket.parent().unwrap_or(Path::new("/"));
        Self { places: [beside, &beside.join("state")].map(|state| state.join(TASKS).join(NAMESPACE)) }
    }

    /// Names of all.
    pub(super) fn names(&self) -> Result<Vec<String>, ContainerError> {
        let mut names = vec![];
        for path in &self.places {
            match fs::read_dir(path) {
                Ok(entries) => {
                    let found = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
                    names.extend(found.map(|name| name.trim_start_matches(HIDDEN).to_owned()));
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(source) => return Err(failed(path)(source)),
            }
        }
        Ok(names)
    }

    /// Removes one whose task containerd has deleted or never made. Nothing happens if there is none.
    pub(super) fn remove(&self, name: &str) -> Result<(), ContainerError> {
        let hidden = format!("{HIDDEN}{name}");
        let paths = self.places.iter().flat_map(|place| [place.join(name), place.join(&hidden)]);
        paths.filter(|bundle| bundle.is_dir()).try_for_each(|bundle| {
            tracing::info!(bundle = %bundle.display(), "removing what a killed containerd left");
            kill_shims(&bundle, name);
            remove(&bundle).map_err(failed(&bundle))
        })
    }
}

/// Kills the container's shims that work in its bundle. Other processes whose working directory is the bundle are
/// left alone.
fn kill_shims(bundle: &Path, name: &str) {
    let (proc, bundle) = (Path::new("/proc"), resolved(bundle));
    let stands = |pid: u32| fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|place| place == bundle);
    let shims = Shim::all(proc).filter(|shim| shim.container.to_string() == name);
    shims.filter(|shim| stands(shim.pid)).for_each(|shim| shim.kill(proc));
}

/// A runc that was at work when its root was taken away has left directories of its own in the place of it.
fn remove(bundle: &Path) -> io::Result<()> {
    let work = fs::read_link(bundle.join("work"));
    mounts::remove_dir_all(bundle)?;
    match work {
        Ok(work) if work.ends_with(name_of(bundle)) => unless_gone(fs::remove_dir_all(work)),
        _ => Ok(()),
    }
}

/// `TASKS/NAMESPACE/NAME`: how the path of a bundle ends, and that of its working directory.
fn name_of(bundle: &Path) -> PathBuf {
    let name = bundle.file_name().unwrap_or_default().to_string_lossy();
    [TASKS, NAMESPACE, name.trim_start_matches(HIDDEN)].iter().collect()
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> ContainerError {
    move |source| ContainerError::State { path: path.to_owned(), source: Arc::new(source) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bundle_goes_with_its_working_directory_and_what_is_mounted_in_its_root_stays() {
        assert!(rustix::process::geteuid().is_root(), "this test mounts: it needs root");
        let dir = tempfile::tempdir().unwrap();
        let bundles = Bundles::of(&dir.path().join("containerd.sock"));
        let bundle = dir.path().join("state").join(TASKS).join(NAMESPACE).join("web-2222.1");
        let work = dir.path().join("root").join(TASKS).join(NAMESPACE).join("web-2222.1");
        let (root, image) = (bundle.join("rootfs"), dir.path().join("image"));
        for folder in [&root.join("proc"), &work, &image] {
            fs::create_dir_all(folder).unwrap();
        }
        fs::write(image.join("data"), "precious").unwrap();
        // It was seen mounted twice, after a mount that was tried again.
        for _ in 0..2 {
            rustix::mount::mount_bind(&image, &root).unwrap();
        }
        std::os::unix::fs::symlink(&work, bundle.join("work")).unwrap();
        assert_eq!(bundles.names().unwrap(), ["web-2222.1"]);
        let mut visitor =
            std::process::Command::new("sleep").arg("600").current_dir(&bundle).spawn().unwrap();
        bundles.remove("web-2222.1").unwrap();
        assert_eq!(visitor.try_wait().unwrap(), None, "who stands there is no shim");
        visitor.kill().unwrap();
        visitor.wait().unwrap();
        assert!(!bundle.exists() && !work.exists());
        assert_eq!(fs::read_to_string(image.join("data")).unwrap(), "precious");
        bundles.remove("web-2222.1").unwrap();
        assert_eq!(bundles.names().unwrap(), [""; 0]);
    }

    #[test]
    fn one_half_removed_is_found_and_a_working_directory_elsewhere_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let bundle = dir.path().join(TASKS).join(NAMESPACE).join(".web-2222.1");
        fs::create_dir_all(&bundle).unwrap();
        fs::create_dir(dir.path().join("precious")).unwrap();
        std::os::unix::fs::symlink(dir.path().join("precious"), bundle.join("work")).unwrap();
        let bundles = Bundles::of(&dir.path().join("containerd.sock"));
        assert_eq!(bundles.names().unwrap(), ["web-2222.1"]);
        bundles.remove("web-2222.1").unwrap();
        assert!(!bundle.exists() && dir.path().join("precious").exists());
    }
}
