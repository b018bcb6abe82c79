//! Tests cloud volumes on loop devices.

use std::fs;
use std::process::Command;
use std::sync::Arc;

use mill_drivers_storage::volumes::{NewCopy, Volumes as _};
use mill_model::{Timestamp, VolumeId};

use super::*;
use crate::LocalVolumes;

const STAMP: Option<Timestamp> = Some(Timestamp(7));

/// Two nodes' directories, and a device that goes with this value.
struct Scene {
    dir: tempfile::TempDir,
    disk: Disk,
    _holder: File,
}

impl Scene {
    fn new() -> Self {
        assert!(rustix::process::geteuid().is_root(), "this test mounts: it needs root");
        let dir = tempfile::tempdir().unwrap();
        let image = dir.path().join("image");
        File::create(&image).unwrap().set_len(16 << 20).unwrap();
        let device = dir.path().join("by-id");
        let path = losetup(&["--find", "--show", image.to_str().unwrap()]);
        let holder = File::open(&path).unwrap();
        // The kernel frees it when its last user has closed it.
        losetup(&["--detach", &path]);
        std::os::unix::fs::symlink(path, &device).unwrap();
        let disk = Disk { device, epoch: Timestamp(1), is_new: true, may_replace: true, grows_to: None };
        Self { dir, disk, _holder: holder }
    }

    fn node(&self, name: &str) -> LocalVolumes {
        LocalVolumes::new(self.dir.path().join(name), "/mill", Arc::default())
    }
}

impl Drop for Scene {
    fn drop(&mut self) {
        mounts::remove_dir_all(self.dir.path()).unwrap();
    }
}

fn losetup(arguments: &[&str]) -> String {
    let output = Command::new("losetup").args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

fn id() -> VolumeId {
    "shop/data".parse().unwrap()
}

#[tokio::test]
async fn files_go_with_the_device_and_a_node_with_an_old_epoch_is_refused() {
    let scene = Scene::new();
    let (first, second) = (scene.node("first"), scene.node("second"));
    assert!(matches!(first.mount_on_disk(&id(), STAMP).await, Err(VolumeError::NotMounted)));
    first.mount_disk(&id(), scene.disk.clone()).await.unwrap();
    let mounted = first.mount_on_disk(&id(), STAMP).await.unwrap();
    fs::write(mounted.path.join("file"), "kept").unwrap();
    assert!(matches!(first.unmount_disk(&id()).await, Err(VolumeError::DeviceBusy { .. })));
    drop(mounted);
    assert_eq!(scene.node("first").disks(), [(id(), false)].into(), "a new daemon finds it");
    first.unmount_disk(&id()).await.unwrap();
    assert_eq!(first.disks(), [].into());

    second.mount_disk(&id(), Disk { epoch: Timestamp(2), ..scene.disk.clone() }).await.unwrap();
    let path = second.mount_on_disk(&id(), STAMP).await.unwrap().path;
    assert_eq!(fs::read_to_string(path.join("file")).unwrap(), "kept");
    second.unmount_disk(&id()).await.unwrap();
    assert!(matches!(first.mount_disk(&id(), scene.disk.clone()).await, Err(VolumeError::Fenced)));
    assert!(matches!(first.mount_on_disk(&id(), STAMP).await, Err(VolumeError::NotMounted)));
}

#[tokio::test]
async fn device_is_formatted_only_if_it_is_new_and_blank() {
    let scene = Scene::new();
    let node = scene.node("node");
    node.mount_disk(&id(), Disk { is_new: false, ..scene.disk.clone() }).await.unwrap_err();
    File::options()
        .write(true)
        .open(&scene.disk.device)
        .and_then(|mut it| io::Write::write_all(&mut it, b"data"))
        .unwrap();
    node.mount_disk(&id(), scene.disk.clone()).await.unwrap_err();
    assert!(fs::read(&scene.disk.device).unwrap()[4..].iter().all(|byte| *byte == 0));
}

#[tokio::test]
async fn file_system_follows_its_device_when_that_grows_or_goes() {
    let scene = Scene::new();
    let (node, size) = (scene.node("node"), Bytes(64 << 20));
    node.mount_disk(&id(), scene.disk.clone()).await.unwrap();
    let grown = Disk { grows_to: Some(size), may_replace: false, ..scene.disk.clone() };
    assert!(matches!(node.mount_disk(&id(), grown.clone()).await, Err(VolumeError::NotGrown { .. })));
    File::options().write(true).open(scene.dir.path().join("image")).unwrap().set_len(size.0).unwrap();
    losetup(&["--set-capacity", grown.device.to_str().unwrap()]);
    node.mount_disk(&id(), grown.clone()).await.unwrap();
    assert!(node.status(&id()).await.unwrap().free > Some(Bytes(48 << 20)));

    fs::remove_file(&grown.device).unwrap();
    assert!(matches!(node.mount_disk(&id(), grown).await, Err(VolumeError::DeviceGone)));
    assert!(matches!(node.mount_disk(&id(), scene.disk.clone()).await, Err(VolumeError::NoDevice { .. })));
    assert!(matches!(node.open(&id(), STAMP).await, Err(VolumeError::NotMounted)));
}

#[tokio::test]
async fn copy_of_a_cloud_volume_is_made_on_its_device_or_not_at_all() {
    let scene = Scene::new();
    let node = scene.node("first");
    let copy = NewCopy {
        replaces: Some(STAMP),
        is_cloud: true,
        ..NewCopy::new(Timestamp(8), Some(Bytes(16 << 20)))
    };
    assert!(matches!(node.stage(&id(), copy).await, Err(VolumeError::NotMounted)));
    assert!(!scene.dir.path().join("first/shop").exists());

    node.mount_disk(&id(), scene.disk.clone()).await.unwrap();
    fs::write(node.stage(&id(), copy).await.unwrap().join("file"), "new").unwrap();
    let mounted = node.mount_on_disk(&id(), Some(copy.stamp)).await.unwrap();
    assert_eq!(fs::read_to_string(mounted.path.join("file")).unwrap(), "new");
}
