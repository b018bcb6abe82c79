//! Tests persistent volumes with the kernel's loop devices and ext4.

mod deleted;
mod mirror;
mod standby;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mill_drivers_storage::volumes::{
    NewCopy, ReplacedCopies as _, StandbyCopies as _, VolumeError, VolumeStatus, Volumes as _,
};
use mill_drivers_system::{files, mounts};
use mill_model::volume::{Inspection, percent_full};
use mill_model::{Bytes, Timestamp, VolumeId};
use rustix::mount::{MountFlags, UnmountFlags};
use rustix::thread::{CapabilitySet, capabilities};

use super::image::Image;
use super::programs::run;
use super::*;

const STAMP: Option<Timestamp> = Some(Timestamp(7));

/// One volume on a disk of 256 MiB.
struct Disk {
    dir: tempfile::TempDir,
    volumes: LocalVolumes,
    id: VolumeId,
    point: PathBuf,
}

impl Disk {
    fn new() -> Self {
        assert!(rustix::process::geteuid().is_root(), "this test mounts: it needs root, mount and e2fsprogs");
        let dir = tempfile::tempdir().unwrap();
        rustix::mount::mount("tmpfs", dir.path(), "tmpfs", MountFlags::empty(), c"size=256m").unwrap();
        let (volumes, point) = (
            LocalVolumes::new(dir.path().join("volumes"), "/mill", Arc::default()),
            dir.path().join("volumes/shop/data"),
        );
        Self { dir, volumes, id: "shop/data".parse().unwrap(), point }
    }

    async fn mount(&self, mebibytes: u64) {
        let mounted = self.volumes.mount(&self.id, STAMP, Bytes(mebibytes << 20).nonzero()).await.unwrap();
        assert_eq!(mounted.path, self.point);
    }

    async fn status(&self) -> VolumeStatus {
        self.volumes.status(&self.id).await.unwrap()
    }

    fn image(&self) -> Image {
        Image::at(&self.point)
    }

    fn write(&self, name: &str, bytes: usize) -> io::Result<()> {
        fs::write(self.point.join(name), vec![1; bytes])
    }

    fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.point.parent().unwrap()).unwrap().flatten();
        let names: BTreeSet<String> = entries.map(|entry| entry.file_name().into_string().unwrap()).collect();
        names.into_iter().collect()
    }

    /// Mounts the volume a second time, as a container does.
    fn hold(&self) -> PathBuf {
        let held = self.dir.path().join("held");
        fs::create_dir(&held).unwrap();
        rustix::mount::mount_bind(&self.point, &held).unwrap();
        held
    }

    fn cause_error(&self) {
        let device = self.image().device().unwrap();
        fs::write(Path::new("/sys/fs/ext4").join(device).join("trigger_fs_error"), "a test").unwrap();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        for point in
            mounts::within(self.dir.path()).unwrap().iter().map(PathBuf::as_path).chain([self.dir.path()])
        {
            let _ = rustix::mount::unmount(point, UnmountFlags::DETACH);
        }
    }
}

#[test]
fn start_of_a_writer_counts_once_it_is_over() {
    let directory = tempfile::tempdir().unwrap();
    let volumes = LocalVolumes::new(directory.path().join("volumes"), "/mill", Arc::default());
    let id: VolumeId = "shop/data".parse().unwrap();
    let start = volumes.begin_writer_start(&id);
    assert_eq!(volumes.writer_starts(&id), None);
    drop(start);
    assert_eq!(volumes.writer_starts(&id), Some(1));
}

#[tokio::test]
async fn volume_keeps_its_data_when_it_is_mounted_again_and_enlarged() {
    let disk = Disk::new();
    disk.mount(8).await;
    assert_eq!(fs::read_dir(&disk.point).unwrap().count(), 0, "it starts empty");
    disk.write("file", 4).unwrap();
    assert_eq!(disk.write("big", 12 << 20).unwrap_err().kind(), ErrorKind::StorageFull);
    // As after a reboot.
    disk.image().unmount().unwrap();
    for (asked, size) in [(8, 8), (4, 8), (0, 8), (32, 32)] {
        disk.mount(asked).await;
        assert_eq!(fs::read(disk.point.join("file")).unwrap(), [1; 4]);
        assert_eq!(disk.status().await.size, Some(Bytes(size << 20)));
    }
    disk.write("big", 12 << 20).unwrap();
    // As after a crash between the two steps of an enlargement.
    disk.image().unmount().unwrap();
    File::options().write(true).open(disk.image().file).unwrap().set_len(64 << 20).unwrap();
    File::create(disk.point.with_extension("grows")).unwrap();
    disk.mount(64).await;
    disk.write("bigger", 36 << 20).unwrap();
    assert_eq!(disk.names(), ["data", "data.img", "data.stamp"]);
    for _ in 0..2 {
        disk.volumes.remove(&disk.id, STAMP).await.unwrap();
    }
    assert_eq!((disk.volumes.status(&disk.id).await, disk.names()), (None, vec![]));
}

#[tokio::test]
async fn volume_grows_beside_its_users_if_the_kernel_lets_it_and_else_after_them() {
    let disk = Disk::new();
    disk.mount(8).await;
    let held = disk.hold();
    disk.mount(32).await;
    let may_resize = capabilities(None).unwrap().effective.contains(CapabilitySet::SYS_RESOURCE);
    assert_eq!(fs::write(held.join("big"), vec![1; 12 << 20]).is_ok(), may_resize);
    assert_eq!(disk.status().await.size, Some(Bytes(if may_resize { 32 << 20 } else { 8 << 20 })));
    rustix::mount::unmount(&held, UnmountFlags::empty()).unwrap();
    disk.mount(32).await;
    disk.write("big", 20 << 20).unwrap();
}

#[tokio::test]
async fn volume_without_a_free_inode_grows() {
    let disk = Disk::new();
    disk.mount(8).await;
    let files = (0..).take_while(|number| disk.write(&number.to_string(), 0).is_ok()).count();
    disk.mount(32).await;
    disk.write("another", 4).unwrap();
    assert_eq!(fs::read_dir(&disk.point).unwrap().count(), files + 1);
}

#[tokio::test]
async fn volume_without_a_size_is_counted_and_never_hidden_by_an_image() {
    let disk = Disk::new();
    disk.mount(0).await;
    disk.write("file", 3 << 20).unwrap();
    disk.mount(8).await;
    let used = loop {
        if let Some(used) = disk.status().await.used {
            break used;
        }
    };
    assert_eq!((used, disk.status().await.size), (Bytes(3 << 20), None));
    disk.volumes.remove(&disk.id, STAMP).await.unwrap();
    assert_eq!(disk.names(), [""; 0]);
}

#[tokio::test]
async fn volume_leaves_a_twentieth_of_the_disk_free() {
    let disk = Disk::new();
    let refusal =
        async || disk.volumes.mount(&disk.id, STAMP, Some(Bytes(250 << 20))).await.unwrap_err().to_string();
    assert!(
        refusal().await.contains("no space for a volume of 250M: 243M is available"),
        "{}",
        refusal().await
    );
    assert_eq!((disk.volumes.status(&disk.id).await, disk.names()), (None, vec!["data.stamp".to_owned()]));
    disk.mount(8).await;
    assert!(refusal().await.contains("no space"));
    assert_eq!(disk.status().await.size, Some(Bytes(8 << 20)));
    assert_eq!(disk.names(), ["data", "data.img", "data.stamp"]);
}

#[tokio::test]
async fn volume_that_takes_no_further_byte_is_full() {
    let disk = Disk::new();
    disk.mount(64).await;
    let percent = async || {
        disk.status().await.used.zip(disk.status().await.free).map(|(used, free)| percent_full(used, free))
    };
    assert_eq!(percent().await, Some(1));
    let mut file = File::create(disk.point.join("big")).unwrap();
    while file.write_all(&[1; 1024]).is_ok() {}
    assert_eq!(percent().await, Some(100));
}

#[tokio::test]
async fn room_that_fstrim_gave_away_is_taken_back() {
    let disk = Disk::new();
    disk.mount(64).await;
    disk.write("file", 4).unwrap();
    let held = || files::disk_bytes(&fs::metadata(disk.image().file).unwrap()) >> 20;
    run("fstrim", &[], &[&disk.point]).await.unwrap();
    assert!(held() < 32, "{}", held());
    disk.volumes.keep_room(&disk.id).await.unwrap();
    // The kernel may be zeroing inode tables meanwhile.
    assert!(held() >= 56, "{}", held());
    assert_eq!(fs::read(disk.point.join("file")).unwrap(), [1; 4]);
}

#[tokio::test]
async fn damaged_volume_is_read_only_until_it_is_repaired_while_no_other_has_it() {
    let disk = Disk::new();
    let starting = disk.volumes.mount(&disk.id, STAMP, Some(Bytes(8 << 20))).await.unwrap();
    disk.write("file", 4).unwrap();
    rustix::fs::syncfs(File::open(&disk.point).unwrap()).unwrap();
    disk.cause_error();
    let is_closed = async || disk.status().await.is_damaged && disk.write("more", 4).is_err();
    disk.mount(8).await;
    assert!(is_closed().await, "a container is being started with it");
    drop(starting);
    let held = disk.hold();
    disk.mount(8).await;
    assert!(is_closed().await, "a container has it");
    rustix::mount::unmount(&held, UnmountFlags::empty()).unwrap();
    disk.mount(8).await;
    assert!(!disk.status().await.is_damaged);
    disk.write("more", 4).unwrap();
    assert_eq!(fs::read(disk.point.join("file")).unwrap(), [1; 4]);
}

#[tokio::test]
async fn volume_that_cannot_be_repaired_safely_is_not_mounted() {
    let disk = Disk::new();
    disk.mount(8).await;
    disk.cause_error();
    disk.image().unmount().unwrap();
    let image = disk.image().file;
    // The root directory is lost.
    run("debugfs", &["-w", "-R", "clri <2>"], &[&image]).await.unwrap();
    let refused = disk.volumes.mount(&disk.id, STAMP, None).await.unwrap_err();
    assert!(matches!(refused, VolumeError::Damaged { .. }), "{refused}");
    assert_eq!(disk.status().await.used, None);
}

#[tokio::test]
async fn foreign_data_is_set_aside_and_never_used_or_removed() {
    let disk = Disk::new();
    // From an earlier version, then from another cluster.
    for (stamp, size) in [(None, Some(Bytes(8 << 20))), (Some(Timestamp(1)), None), (STAMP, None)] {
        assert!(!disk.volumes.has(&disk.id, stamp).await.unwrap());
        disk.volumes.mount(&disk.id, stamp, size).await.unwrap();
        assert_eq!(fs::read_dir(&disk.point).unwrap().count(), 0, "{stamp:?}");
        disk.write("file", 4).unwrap();
        assert!(disk.volumes.has(&disk.id, stamp).await.unwrap());
    }
    let aside = ["aside-1", "aside-1.img"].map(|ending| disk.point.with_extension(ending));
    assert_eq!(disk.status().await.set_aside, aside);
    disk.volumes.remove(&disk.id, Some(Timestamp(9))).await.unwrap();
    assert_eq!(disk.names(), ["data.aside-1", "data.aside-1.img", "data.aside-2"]);
    assert!(aside[0].join("file").exists());
}

/// Stages a copy with a file in it, which is to replace the data of [`STAMP`].
async fn stage(disk: &Disk, mebibytes: u64) -> Option<Timestamp> {
    let copy =
        NewCopy { replaces: Some(STAMP), ..NewCopy::new(Timestamp(8), Bytes(mebibytes << 20).nonzero()) };
    fs::write(disk.volumes.stage(&disk.id, copy).await.unwrap().join("new"), "").unwrap();
    Some(copy.stamp)
}

#[tokio::test]
async fn copy_takes_the_place_of_a_volume_whether_the_old_data_is_removed_before_or_after() {
    for (old, new, discards_first) in [(0, 0, false), (0, 16, true), (16, 0, false), (16, 16, true)] {
        let disk = Disk::new();
        disk.mount(old).await;
        disk.write("old", 1).unwrap();
        let stamp = stage(&disk, new).await;
        assert!(disk.point.join("old").exists() && disk.volumes.has(&disk.id, stamp).await.unwrap());
        if discards_first {
            disk.volumes.discard(&disk.id, STAMP).await.unwrap();
        }
        disk.volumes.mount(&disk.id, stamp, None).await.unwrap();
        // Work that has an old state finds nothing, and takes nothing away.
        assert!(matches!(disk.volumes.open(&disk.id, STAMP).await, Err(VolumeError::NoData)));
        let again = NewCopy::new(Timestamp(8), None);
        assert!(matches!(disk.volumes.stage(&disk.id, again).await, Err(VolumeError::InPlace)));
        disk.volumes.discard(&disk.id, STAMP).await.unwrap();
        assert_eq!([disk.point.join("new").exists(), disk.point.join("old").exists()], [true, false]);
        let expected =
            if new == 0 { &["data", "data.stamp"][..] } else { &["data", "data.img", "data.stamp"] };
        assert_eq!(disk.names(), expected);
    }
}

#[tokio::test]
async fn crash_between_the_steps_of_a_replacement_is_made_up_for_by_the_next_mount() {
    for steps in 1..=3 {
        let disk = Disk::new();
        disk.mount(0).await;
        disk.write("old", 1).unwrap();
        let stamp = stage(&disk, 0).await;
        copies::retire(&disk.point, STAMP).unwrap();
        if steps >= 2 {
            foreign::claim(&disk.point, stamp).unwrap();
        }
        if steps == 3 {
            fs::rename(disk.point.with_extension("incoming-8").join("data"), &disk.point).unwrap();
        }
        disk.volumes.mount(&disk.id, stamp, None).await.unwrap();
        assert!(disk.point.join("new").exists(), "after {steps} steps");
        assert_eq!(disk.names(), ["data", "data.retired-7", "data.stamp"]);
    }
}

#[tokio::test]
async fn copy_that_is_given_up_goes_and_the_volume_stays() {
    let disk = Disk::new();
    disk.mount(0).await;
    disk.write("old", 150 << 20).unwrap();
    let stamp = stage(&disk, 16).await;
    disk.volumes.discard(&disk.id, stamp).await.unwrap();
    assert!(matches!(
        disk.volumes.snapshot_directory(&disk.id, &disk.point).await,
        Err(VolumeError::NoRoomForSnapshot { .. })
    ));
    assert!(disk.point.join("old").exists());
    assert_eq!(disk.names(), ["data", "data.stamp"]);
}

#[tokio::test]
async fn replaced_data_survives_a_cancelled_revert_and_returns_with_the_next() {
    for (old, new) in [(0, 16), (16, 0)] {
        let disk = Disk::new();
        let Disk { volumes, id, point, .. } = &disk;
        disk.mount(old).await;
        disk.write("old", 1).unwrap();
        let imported = stage(&disk, new).await;
        volumes.keep_replaced(id, STAMP, Timestamp(100)).await.unwrap();
        volumes.discard(id, STAMP).await.unwrap();
        volumes.mount(id, imported, None).await.unwrap();
        let kept = volumes.replaced().await.unwrap().remove(0);
        assert_eq!(kept.size, Bytes(old << 20).nonzero());

        let revert = NewCopy { replaces: Some(imported), ..NewCopy::new(Timestamp(9), kept.size) };
        volumes.stage_replaced(&kept, revert).await.unwrap();
        assert!(matches!(volumes.remove_replaced(&kept).await, Err(VolumeError::Reverting)));
        volumes.keep_replaced(id, Some(revert.stamp), Timestamp(101)).await.unwrap();
        volumes.discard(id, Some(revert.stamp)).await.unwrap();

        volumes.stage_replaced(&kept, revert).await.unwrap();
        volumes.mount(id, Some(revert.stamp), None).await.unwrap();
        assert!(point.join("old").exists() && !point.join("new").exists());
        volumes.keep_replaced(id, imported, Timestamp(102)).await.unwrap();
        let times: Vec<_> = volumes.replaced().await.unwrap().iter().map(|copy| copy.replaced_at).collect();
        assert_eq!(times, [Timestamp(102)]);
        volumes.remove(id, Some(revert.stamp)).await.unwrap();
        assert_eq!(disk.names(), [""; 0]);
    }
}

#[tokio::test]
async fn volume_above_half_of_its_disk_gives_its_free_space_to_its_copy() {
    let disk = Disk::new();
    let size = Some(Bytes(160 << 20));
    disk.mount(160).await;
    disk.write("file", 20 << 20).unwrap();
    let copy = |stamp| NewCopy { replaces: Some(STAMP), ..NewCopy::new(Timestamp(stamp), size) };
    for stamp in [8, 9] {
        disk.volumes.check_room_for_copy(&disk.id, size, Bytes(1)).await.unwrap();
        let staged = disk.volumes.stage(&disk.id, copy(stamp)).await.unwrap();
        fs::write(staged.join("file"), vec![2; 120 << 20]).unwrap();
        assert_eq!(fs::read(disk.point.join("file")).unwrap(), vec![1; 20 << 20]);
        disk.volumes.discard(&disk.id, Some(Timestamp(stamp))).await.unwrap();
        disk.volumes.keep_room(&disk.id).await.unwrap();
    }
    disk.write("more", 100 << 20).unwrap();
    let checked = disk.volumes.check_room_for_copy(&disk.id, size, Bytes(1)).await.err();
    for error in [checked, disk.volumes.stage(&disk.id, copy(10)).await.err()] {
        assert!(error.unwrap().to_string().contains("`mill volume reset shop/data`"));
    }
}

#[tokio::test]
async fn dense_copy_has_the_room_of_a_small_volume_that_was_enlarged() {
    let directory = tempfile::tempdir().unwrap();
    let volumes = LocalVolumes::new(directory.path().to_owned(), "/mill", Arc::default());
    let id: VolumeId = "shop/data".parse().unwrap();
    let size = Some(Bytes(512 << 20));
    let room = |path: &Path| {
        let room = rustix::fs::statvfs(path).unwrap();
        [room.f_ffree, room.f_bavail]
    };
    drop(volumes.mount(&id, STAMP, Some(Bytes(32 << 20))).await.unwrap());
    let enlarged = room(&volumes.mount(&id, STAMP, size).await.unwrap().path);
    let mut copies = vec![];
    for is_dense in [false, true] {
        let copy = NewCopy { replaces: Some(STAMP), is_dense, ..NewCopy::new(Timestamp(8), size) };
        let [files, blocks] = room(&volumes.stage(&id, copy).await.unwrap());
        // A new one may have `lost+found` or not.
        copies.push(files + 1 >= enlarged[0] && blocks >= enlarged[1]);
        volumes.discard(&id, Some(copy.stamp)).await.unwrap();
    }
    volumes.remove(&id, STAMP).await.unwrap();
    assert_eq!(copies, [false, true]);
}

#[tokio::test]
async fn inspection_tells_an_emptied_volume_from_a_replaced_or_absent_one() {
    let disk = Disk::new();
    let inspect = async |stamp| disk.volumes.inspect(&disk.id, stamp, None).await.unwrap();
    assert_eq!(inspect(STAMP).await, Inspection::Absent);
    disk.mount(0).await;
    disk.write("rows", 1).unwrap();
    let Inspection::HasFiles(original) = inspect(STAMP).await else { panic!("no files") };
    assert_eq!(inspect(Some(Timestamp(8))).await, Inspection::Absent);

    fs::remove_file(disk.point.join("rows")).unwrap();
    assert_eq!(inspect(STAMP).await, Inspection::Empty(original));
    fs::remove_dir(&disk.point).unwrap();
    assert_eq!(inspect(STAMP).await, Inspection::Absent);
    fs::create_dir_all(disk.point.join("lost+found")).unwrap();
    assert!(matches!(inspect(STAMP).await, Inspection::Empty(other) if other != original));
}
