//! Tests standby copies, and the data that a failover leaves behind.

use mill_drivers_storage::tree::sync::Original;
use mill_drivers_storage::volumes::StandbyCopy;

use super::*;

const STANDBY: Timestamp = Timestamp(9);

impl Disk {
    async fn standby(&self, mebibytes: u64, committed: Option<u64>) -> StandbyCopy {
        let size = Bytes(mebibytes << 20).nonzero();
        let copy = NewCopy::new(STANDBY, size);
        self.volumes.open_standby(&self.id, copy, committed).await.unwrap()
    }

    async fn read_after_failover(&self, name: &str) -> Vec<u8> {
        fs::read(self.volumes.open(&self.id, Some(STANDBY)).await.unwrap().path.join(name)).unwrap()
    }
}

fn send_pass(original: &mut Original, standby: &mut StandbyCopy, serial: u64) {
    original.begin_pass(Timestamp(0), true).unwrap();
    loop {
        let batch = original.next_batch().unwrap();
        standby.write(serial, &batch.changes).unwrap();
        if batch.ends_pass {
            return standby.end_pass().unwrap();
        }
    }
}

/// Returns a copy of a directory that has had its first sync, which has the serial 1.
async fn synced(disk: &Disk, mebibytes: u64, source: &Path) -> (Original, StandbyCopy) {
    let mut original = Original::at(source).unwrap();
    let mut standby = disk.standby(mebibytes, None).await;
    send_pass(&mut original, &mut standby, 1);
    standby.seal(1).unwrap();
    assert_eq!(standby.synced(), None);
    standby.settle(Some(1)).unwrap();
    (original, standby)
}

#[tokio::test]
async fn sync_changes_the_copy_only_if_it_is_committed() {
    for (mebibytes, committed, expected) in
        [(0, 1, "first"), (0, 2, "third"), (16, 1, "first"), (16, 2, "third")]
    {
        let disk = Disk::new();
        let source = tempfile::tempdir().unwrap();
        fs::write(source.path().join("rows"), "first").unwrap();
        let (mut original, mut standby) = synced(&disk, mebibytes, source.path()).await;
        for rows in ["second", "third"] {
            fs::write(source.path().join("rows"), rows).unwrap();
            send_pass(&mut original, &mut standby, 2);
        }
        standby.seal(2).unwrap();
        drop(standby);
        assert_eq!(disk.standby(mebibytes, Some(committed)).await.synced(), Some(committed));
        assert_eq!(disk.read_after_failover("rows").await, expected.as_bytes());
        assert!(disk.names().iter().all(|name| !name.contains("incoming")), "{:?}", disk.names());
    }
}

#[tokio::test]
async fn copy_whose_files_were_deleted_has_no_sync() {
    for mebibytes in [0, 16] {
        let disk = Disk::new();
        let source = tempfile::tempdir().unwrap();
        fs::write(source.path().join("rows"), "first").unwrap();
        let (_, standby) = synced(&disk, mebibytes, source.path()).await;
        let data = standby.data().to_owned();
        drop(standby);

        if mebibytes == 0 {
            fs::remove_dir_all(data).unwrap();
        } else {
            fs::remove_file(data.with_extension("img")).unwrap();
        }
        assert_eq!(disk.standby(mebibytes, Some(1)).await.synced(), None);
    }
}

#[tokio::test]
async fn full_copy_grows_to_take_a_committed_sync() {
    let disk = Disk::new();
    let source = tempfile::tempdir().unwrap();
    fs::write(source.path().join("z"), vec![1; 9 << 20]).unwrap();
    let (mut original, mut standby) = synced(&disk, 16, source.path()).await;
    // The pass creates `a` before it removes `z`.
    fs::rename(source.path().join("z"), source.path().join("a")).unwrap();
    send_pass(&mut original, &mut standby, 2);
    standby.seal(2).unwrap();
    assert_eq!(standby.settle(Some(2)).unwrap_err().kind(), ErrorKind::StorageFull);
    drop(standby);
    assert_eq!(disk.standby(16, Some(2)).await.synced(), Some(2));
    assert!(disk.read_after_failover("a").await == vec![1; 9 << 20]);
}

/// The journal replaces the content of `rows`. Its node had begun to apply it, so it counts whatever the state says.
#[tokio::test]
async fn journal_of_version_0_2_is_applied() {
    let disk = Disk::new();
    let directory = disk.point.with_extension("incoming-9");
    fs::create_dir_all(directory.join("data")).unwrap();
    fs::create_dir(directory.join("applying-2")).unwrap();
    fs::write(directory.join("data/rows"), "old data").unwrap();
    fs::write(directory.join("synced"), "1\n").unwrap();
    fs::write(directory.join("applying-2/0000000000"), include_bytes!("golden/standby-journal")).unwrap();
    assert_eq!(disk.standby(0, Some(1)).await.synced(), Some(2));
    assert_eq!(disk.read_after_failover("rows").await, b"new");
}

#[tokio::test]
async fn volume_that_began_empty_after_the_loss_of_its_disk_is_not_sent() {
    let disk = Disk::new();
    disk.mount(0).await;
    for was_synced in [false, true] {
        disk.volumes.open_for_sync(&disk.id, STAMP, was_synced).await.unwrap();
        disk.mount(0).await;
    }
    fs::remove_dir_all(disk.point.parent().unwrap()).unwrap();
    disk.mount(0).await;
    let opened = disk.volumes.open_for_sync(&disk.id, STAMP, true).await;
    assert!(matches!(opened, Err(VolumeError::Recreated)), "{opened:?}");
}

#[tokio::test]
async fn data_from_before_a_failover_outlives_its_volume() {
    for (mebibytes, kept) in [(0, "data/rows"), (16, "data.img")] {
        let disk = Disk::new();
        disk.mount(mebibytes).await;
        disk.write("rows", 1).unwrap();
        for at in [20, 21] {
            disk.volumes.keep_diverged(&disk.id, STAMP, Timestamp(at)).await.unwrap();
        }
        assert!(!disk.volumes.has(&disk.id, STAMP).await.unwrap());
        disk.volumes.remove(&disk.id, STAMP).await.unwrap();
        let directory = disk.point.with_extension("before-failover-20");
        assert!(directory.join(kept).exists());
        assert_eq!(disk.volumes.diverged().await, [(disk.id.clone(), directory)]);
    }
}

#[tokio::test]
async fn dropped_copy_is_kept_with_its_last_complete_sync() {
    for mebibytes in [0, 16] {
        let disk = Disk::new();
        drop(disk.standby(mebibytes, None).await);
        disk.volumes.keep_standby(&disk.id, STANDBY, Timestamp(20)).await.unwrap();
        assert_eq!(disk.names(), [""; 0], "it has had no sync");

        let source = tempfile::tempdir().unwrap();
        fs::write(source.path().join("rows"), "first").unwrap();
        let (mut original, mut standby) = synced(&disk, mebibytes, source.path()).await;
        fs::write(source.path().join("rows"), "second").unwrap();
        send_pass(&mut original, &mut standby, 2);
        drop(standby);
        disk.volumes.keep_standby(&disk.id, STANDBY, Timestamp(20)).await.unwrap();

        let kept = disk.copies().await.remove(0);
        assert!(kept.is_standby && kept.reclaimable.is_some());
        assert_eq!(disk.rows_after_revert(&kept).await, b"first");
    }
}
