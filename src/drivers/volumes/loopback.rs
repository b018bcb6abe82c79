//! The real [`EphemeralVolumes`]: ext4 in sparse files, mounted through loop devices.
//!
//! `DIRECTORY/ALLOC/VOLUME.img` is mounted at `DIRECTORY/ALLOC/VOLUME`. The image exists under its name only once it
//! is formatted; the mount holds its loop device, which the kernel frees with it. Whatever a kill -9 leaves is found
//! in the directory and in the mount table.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::ErrorKind::{DirectoryNotEmpty, NotADirectory, NotFound, ReadOnlyFilesystem};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use mill_drivers_storage::volumes::{EphemeralVolumes, LAYER, VolumeError, system};
use mill_drivers_system::data_directory::IMAGE_VOLUMES;
use mill_drivers_system::files::Measurement;
use mill_drivers_system::{files, mounts};
use mill_model::names::VolumeName;
use mill_model::{AllocId, Bytes, limits};
use rustix::mount::UnmountFlags;

use super::nfs;
use super::programs::run;

/// Permissions of a volume: every user in the container may write, as into `/tmp`, whatever user its image has.
const MODE: u32 = 0o1777;

/// Ephemeral volumes below one directory, which nothing else uses.
#[derive(Debug, Clone)]
pub struct LoopScratch {
    directory: PathBuf,
    /// Disk space of the `VOLUME`s of images.
    of_images: Arc<Measurement<BTreeMap<AllocId, u64>>>,
}

/// The files of one volume.
struct Paths {
    image: PathBuf,
    fresh: PathBuf,
    point: PathBuf,
}

impl LoopScratch {
    /// Volumes below `directory`: `/var/lib/mill/scratch`.
    pub fn new(directory: PathBuf) -> Self {
        Self { directory, of_images: Arc::default() }
    }

    fn paths(&self, alloc: &AllocId, volume: &str) -> Paths {
        let alloc = self.directory.join(alloc.as_str());
        Paths {
            image: alloc.join(format!("{volume}.img")),
            fresh: alloc.join(format!("{volume}.new")),
            point: alloc.join(volume),
        }
    }

    /// Mounts a file system of an alloc, unless it is mounted. Returns its directory, and whether it is new.
    async fn mount(&self, alloc: &AllocId, name: &str, size: Bytes) -> Result<(PathBuf, bool), VolumeError> {
        let least = Bytes(limits::SCRATCH_BYTES_MIN);
        if size < least {
            return Err(VolumeError::TooSmall { size, least });
        }
        let paths = self.paths(alloc, name);
        if is_mounted(&paths.point)? {
            return Ok((paths.point, false));
        }
        // A volume is open to every user, so that its container's can write it. The directory above keeps the node's out.
        files::create_private_directory(&self.directory).map_err(system("create", &self.directory))?;
        std::fs::create_dir_all(&paths.point).map_err(system("create", &paths.point))?;
        // The volume isn't mounted, so the image's content is from before a reboot, or the volume is still unused.
        format(&paths, size).await?;
        // `discard` gives what is deleted in the volume back to the node's disk. The inode tables are holes of the image,
        // which read as zeros: writing them would take a sixtieth of the volume's size from the disk.
        let options = "loop,discard,nodev,nosuid,noinit_itable";
        run("mount", &["-t", "ext4", "-o", options], &[&paths.image, &paths.point]).await?;
        Ok((paths.point, true))
    }
}

#[async_trait]
impl EphemeralVolumes for LoopScratch {
    async fn make(
        &self,
        alloc: &AllocId,
        volume: &VolumeName,
        size: Option<Bytes>,
    ) -> Result<PathBuf, VolumeError> {
        let size = size.unwrap_or(Bytes(limits::SCRATCH_BYTES_DEFAULT));
        let (point, is_new) = self.mount(alloc, volume.as_str(), size).await?;
        if is_new {
            open_up(&point)?;
        }
        Ok(point)
    }

    async fn make_layer(&self, alloc: &AllocId, size: Option<Bytes>) -> Result<PathBuf, VolumeError> {
        if let Some(size) = size {
            return self.mount(alloc, LAYER, size).await.map(|(point, _)| point);
        }
        let point = self.paths(alloc, LAYER).point;
        files::create_private_directory(&self.directory).map_err(system("create", &self.directory))?;
        std::fs::create_dir_all(&point).map_err(system("create", &point))?;
        Ok(point)
    }

    async fn make_for_image(
        &self,
        alloc: &AllocId,
        layer_size: Option<Bytes>,
        number: usize,
    ) -> Result<PathBuf, VolumeError> {
        let path = self.make_layer(alloc, layer_size).await?.join(IMAGE_VOLUMES).join(number.to_string());
        std::fs::create_dir_all(&path).map_err(system("create", &path))?;
        Ok(path)
    }

    async fn mount_export(
        &self,
        alloc: &AllocId,
        volume: &VolumeName,
        export: &str,
    ) -> Result<PathBuf, VolumeError> {
        files::create_private_directory(&self.directory).map_err(system("create", &self.directory))?;
        let point = self.paths(alloc, volume.as_str()).point.with_extension(nfs::EXTENSION);
        nfs::mount(export, &point).await.map(|()| point)
    }

    async fn ping(&self, server: &str) -> Result<(), VolumeError> {
        nfs::ping(server).await
    }

    async fn used(&self) -> Result<BTreeMap<AllocId, Bytes>, VolumeError> {
        let (allocs, mut used) = (self.leftovers(&BTreeSet::new()).await?, BTreeMap::new());
        let trees: Vec<_> =
            allocs.iter().map(|it| (it.clone(), self.paths(it, LAYER).point.join(IMAGE_VOLUMES))).collect();
        let measure =
            move || trees.into_iter().map(|(alloc, tree)| (alloc, files::tree_bytes(&tree))).collect();
        let of_images = self.of_images.get(measure).await;
        for alloc in allocs {
            let directory = self.directory.join(alloc.as_str());
            // It may be removed meanwhile.
            let entries = std::fs::read_dir(&directory).into_iter().flatten().flatten();
            let images = entries.filter(|entry| {
                let path = entry.path();
                path.extension().is_some_and(|kind| kind == "img") && !path.ends_with(format!("{LAYER}.img"))
            });
            let bytes = images.filter_map(|image| Some(files::disk_bytes(&image.metadata().ok()?)));
            let bytes = bytes.chain(of_images.get(&alloc).copied()).sum();
            used.insert(alloc, Bytes(bytes));
        }
        Ok(used)
    }

    async fn remove(&self, alloc: &AllocId) -> Result<(), VolumeError> {
        let directory = self.directory.join(alloc.as_str());
        // To unmount is to write what isn't on disk yet.
        let interrupted = system("reach", &directory);
        files::off_thread({
            let directory = directory.clone();
            move || remove(&directory)
        })
        .await
        .map_err(interrupted)?
    }

    async fn remove_one(&self, alloc: &AllocId, volume: &VolumeName) -> Result<(), VolumeError> {
        let directory = self.directory.join(alloc.as_str());
        let paths = self.paths(alloc, volume.as_str());
        let work = move || {
            if directory.exists() {
                nfs::unmount_all(&directory)?;
            }
            unmount_and_delete(&paths.point)?;
            files::unless_gone(std::fs::remove_file(&paths.image)).map_err(system("remove", &paths.image))
        };
        files::off_thread(work).await.map_err(system("reach", &self.directory))?
    }

    async fn leftovers(&self, known: &BTreeSet<AllocId>) -> Result<BTreeSet<AllocId>, VolumeError> {
        let entries = match std::fs::read_dir(&self.directory) {
            Ok(entries) => entries,
            Err(error) if error.kind() == NotFound => return Ok(BTreeSet::new()),
            Err(error) => return Err(system("read", &self.directory)(error)),
        };
        let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        let allocs = names.filter_map(|name| name.parse::<AllocId>().ok());
        Ok(allocs.filter(|alloc| !known.contains(alloc)).collect())
    }
}

fn remove(directory: &Path) -> Result<(), VolumeError> {
    if !directory.exists() {
        return Ok(());
    }
    nfs::unmount_all(directory)?;
    unmount_and_delete(directory)
}

fn unmount_and_delete(directory: &Path) -> Result<(), VolumeError> {
    for point in mount_points(directory)? {
        match rustix::mount::unmount(&point, UnmountFlags::empty()) {
            Ok(()) | Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOENT) => {}
            Err(errno) => return Err(system("unmount", &point)(errno.into())),
        }
    }
    files::unless_gone(std::fs::remove_dir_all(directory)).map_err(system("remove", directory))
}

/// Lists the mount points below a directory, the innermost first.
fn mount_points(directory: &Path) -> Result<Vec<PathBuf>, VolumeError> {
    mounts::within(directory).map_err(system("read", Path::new(mounts::TABLE)))
}

pub(super) fn is_mounted(point: &Path) -> Result<bool, VolumeError> {
    Ok(mount_points(point)?.contains(&mounts::resolved(point)))
}

/// Makes the image: under another name until it is whole.
async fn format(paths: &Paths, size: Bytes) -> Result<(), VolumeError> {
    let file = File::create(&paths.fresh).map_err(system("create", &paths.fresh))?;
    file.set_len(size.0).map_err(system("size", &paths.fresh))?;
    drop(file);
    // No journal: after a crash of the machine it is made anew. No blocks kept for root.
    let options = ["-q", "-F", "-m", "0", "-O", "^has_journal", "-E", "lazy_itable_init=1,nodiscard"];
    run("mkfs.ext4", &options, &[&paths.fresh]).await?;
    std::fs::rename(&paths.fresh, &paths.image).map_err(system("name", &paths.image))
}

/// Removes the directory that mkfs put into a volume: a database refuses to start in one that isn't empty.
pub(super) fn remove_lost_and_found(point: &Path) -> Result<(), VolumeError> {
    let lost = point.join("lost+found");
    match std::fs::remove_dir(&lost) {
        // It has files if e2fsck has found some without a name.
        Err(error)
            if matches!(error.kind(), NotFound | DirectoryNotEmpty | NotADirectory | ReadOnlyFilesystem) =>
        {
            Ok(())
        }
        removed => removed.map_err(system("remove", &lost)),
    }
}

/// Lets everybody in.
fn open_up(point: &Path) -> Result<(), VolumeError> {
    remove_lost_and_found(point)?;
    std::fs::set_permissions(point, std::fs::Permissions::from_mode(MODE)).map_err(system("open up", point))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names() -> (AllocId, VolumeName) {
        ("web-2222".parse().unwrap(), VolumeName::new("scratch").unwrap())
    }

    #[tokio::test]
    async fn a_volume_is_bounded_kept_over_restarts_and_removed_whole() {
        assert!(rustix::process::geteuid().is_root(), "this test mounts: it needs root, mount and mkfs.ext4");
        let dir = tempfile::Builder::new().prefix("mill scratch").tempdir().unwrap();
        let scratch = LoopScratch::new(dir.path().to_owned());
        let (alloc, volume) = names();
        let size = Some(Bytes(4 << 20));
        let point = scratch.make(&alloc, &volume, size).await.unwrap();
        assert_eq!(std::fs::read_dir(&point).unwrap().count(), 0, "it starts empty");
        assert_eq!(std::fs::metadata(&point).unwrap().permissions().mode() & 0o7777, MODE);

        let full = std::fs::write(point.join("big"), vec![1; 8 << 20]).unwrap_err();
        assert_eq!(full.kind(), std::io::ErrorKind::StorageFull);
        std::fs::write(point.join("big"), "kept").unwrap();
        let again = LoopScratch::new(dir.path().to_owned());
        assert_eq!(again.make(&alloc, &volume, size).await.unwrap(), point);
        assert_eq!(std::fs::read_to_string(point.join("big")).unwrap(), "kept");
        assert_eq!(again.leftovers(&BTreeSet::new()).await.unwrap(), [alloc.clone()].into());

        let mut removal = Box::pin(again.remove(&alloc));
        assert!(futures::poll!(&mut removal).is_pending(), "no other task waits for a disk meanwhile");
        removal.await.unwrap();
        again.remove(&alloc).await.unwrap();
        assert_eq!(mount_points(dir.path()).unwrap(), Vec::<PathBuf>::new());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        let loops = std::process::Command::new("losetup").arg("--list").output().unwrap();
        assert!(!String::from_utf8_lossy(&loops.stdout).contains(&*dir.path().to_string_lossy()));
    }

    #[tokio::test]
    async fn removal_of_an_alloc_leaves_the_files_of_an_export() {
        assert!(rustix::process::geteuid().is_root(), "this test mounts: it needs root");
        let (dir, (alloc, volume)) = (tempfile::tempdir().unwrap(), names());
        let (scratch, export) = (LoopScratch::new(dir.path().join("scratch")), dir.path().join("export"));
        let point = dir.path().join("scratch/web-2222/scratch.nfs");
        [&export, &point].into_iter().try_for_each(std::fs::create_dir_all).unwrap();
        std::fs::write(export.join("file"), "kept").unwrap();
        rustix::mount::mount_bind(&export, &point).unwrap();
        assert_eq!(scratch.mount_export(&alloc, &volume, "nas:/export").await.unwrap(), point);
        scratch.remove(&alloc).await.unwrap();
        assert_eq!((point.exists(), export.join("file").exists()), (false, true));
    }

    #[tokio::test]
    async fn volumes_are_closed_to_the_nodes_users_whatever_the_directory_was() {
        assert!(rustix::process::geteuid().is_root(), "this test mounts: it needs root, mount and mkfs.ext4");
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("scratch");
        let mode = || std::fs::metadata(&directory).unwrap().permissions().mode() & 0o777;
        let scratch = LoopScratch::new(directory.clone());
        let (alloc, volume) = names();
        for before in [None, Some(0o755)] {
            if let Some(before) = before {
                std::fs::set_permissions(&directory, std::fs::Permissions::from_mode(before)).unwrap();
            }
            scratch.make(&alloc, &volume, Some(Bytes(limits::SCRATCH_BYTES_MIN))).await.unwrap();
            assert_eq!(mode(), 0o700, "{before:?}");
            scratch.remove(&alloc).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_volume_below_a_link_is_found_as_it_was_left_and_goes() {
        assert!(rustix::process::geteuid().is_root(), "this test mounts: it needs root, mount and mkfs.ext4");
        let dir = tempfile::tempdir().unwrap();
        let (real, link) = (dir.path().join("srv"), dir.path().join("lib"));
        std::fs::create_dir(&real).unwrap();
        std::os::unix::fs::symlink(&real, &link).unwrap();
        let scratch = LoopScratch::new(link.join("scratch"));
        let (alloc, volume) = names();
        let size = Some(Bytes(4 << 20));
        let point = scratch.make(&alloc, &volume, size).await.unwrap();
        std::fs::write(point.join("file"), "kept").unwrap();
        assert_eq!(scratch.make(&alloc, &volume, size).await.unwrap(), point);
        assert_eq!(std::fs::read_to_string(point.join("file")).unwrap(), "kept");
        assert_eq!(mount_points(&real).unwrap().len(), 1, "it is mounted once");
        scratch.remove(&alloc).await.unwrap();
        assert_eq!(mount_points(&real).unwrap(), Vec::<PathBuf>::new());
        assert_eq!(std::fs::read_dir(real.join("scratch")).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn what_a_crash_left_half_made_is_made_anew_and_a_size_too_small_refused() {
        assert!(rustix::process::geteuid().is_root(), "this test mounts: it needs root, mount and mkfs.ext4");
        let dir = tempfile::tempdir().unwrap();
        let scratch = LoopScratch::new(dir.path().to_owned());
        let (alloc, volume) = names();
        let paths = scratch.paths(&alloc, volume.as_str());
        std::fs::create_dir_all(&paths.point).unwrap();
        std::fs::write(&paths.image, "torn").unwrap();
        std::fs::write(&paths.fresh, "half").unwrap();
        let point = scratch.make(&alloc, &volume, Some(Bytes(limits::SCRATCH_BYTES_MIN))).await.unwrap();
        std::fs::write(point.join("file"), "works").unwrap();
        scratch.remove(&alloc).await.unwrap();
        let small = scratch.make(&alloc, &volume, Some(Bytes(1))).await.unwrap_err();
        assert_eq!(small.to_string(), "a volume of 1 is too small: at least 2M");
    }
}
