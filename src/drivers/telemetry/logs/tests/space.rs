//! Tests logs on small disks, on two disks, and with limits of their own.

use std::ffi::CStr;
use std::path::Path;

use mill_drivers_system::host;
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_change, unmount};
use rustix::thread::{UnshareFlags, unshare_unsafe};

use super::*;

/// A file system that only this thread and its later children see. It ends with them, also if the test is killed.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(path: &Path, options: &CStr) -> Self {
        // SAFETY: the file descriptors stay shared with the other threads.
        #[expect(unsafe_code, reason = "some other flags of unshare(2) are unsafe")]
        unsafe { unshare_unsafe(UnshareFlags::NEWNS) }.unwrap();
        mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).unwrap();
        std::fs::create_dir_all(path).unwrap();
        mount("small", path, "tmpfs", MountFlags::empty(), options).unwrap();
        Self(path.to_owned())
    }

    fn free(&self) -> u64 {
        host::disk(&self.0).unwrap().free.0
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        unmount(&self.0, UnmountFlags::DETACH).unwrap();
    }
}

/// Prints lines of 32 KiB that begin with their numbers, and checks that none is dropped.
async fn print(rig: &Rig, lines: u64) {
    let mut running = Running::begin(rig, 1, Stream::Stdout).await;
    for number in 1..=lines {
        rig.at(number);
        assert_eq!(running.print(&format!("{number:<32767}\n")).await.dropped, 0);
    }
}

async fn has_line(output: Output, number: u64) -> bool {
    output
        .collect()
        .await
        .unwrap()
        .iter()
        .any(|chunk| chunk.bytes.starts_with(format!("{number} ").as_bytes()))
}

#[tokio::test]
async fn old_output_gives_way_to_new_output_and_to_other_files() {
    let rig = Rig::new();
    let disk = SmallDisk::mount(rig.directory.path(), c"size=10m");
    print(&rig, 400).await;
    assert!((1 << 20..3 << 20).contains(&disk.free()), "{}", disk.free());

    for name in ["a", "b", "c", "d"] {
        std::fs::write(disk.0.join(name), vec![1; 1 << 20]).unwrap();
        rig.logs().free_space().await.unwrap();
    }
    let output = rig.logs().read(&alloc(), Query::default()).await.unwrap();
    assert!(output.removed_until(None).is_some());
    assert!(has_line(output, 400).await);
}

#[tokio::test]
async fn archive_on_another_disk_keeps_the_end_of_a_log_that_exceeds_it() {
    let rig = Rig::bounded(Bounds { segment: 100_000, segments: 30, files: 32 });
    let _disk = SmallDisk::mount(&rig.directory.path().join("logs"), c"size=1m");
    print(&rig, 50).await;
    let logs = rig.logs();
    let workload = Workload { project: "shop".parse().unwrap(), name: "web".parse().unwrap() };
    logs.set_owner(&alloc(), &workload).await.unwrap();
    logs.retire(&alloc()).await.unwrap();

    let retained = logs.retained(None).await.unwrap();
    assert!(has_line(logs.read_retained(&retained[0], Query::default()).await.unwrap(), 50).await);
    assert_eq!(logs.allocs().await.unwrap(), []);
}

#[tokio::test]
async fn own_size_limits_a_stream_and_zero_discards_it() {
    for size in [1 << 20, 0] {
        let rig = Rig::new();
        rig.logs().set_size(&alloc(), size).await.unwrap();
        print(&rig, 100).await;
        let kept: u64 =
            rig.files().iter().filter(|(name, _)| name.ends_with(".log")).map(|(_, bytes)| bytes).sum();
        assert!((size / 3..=size).contains(&kept), "{kept} of {size}");
    }
}
