//! Tests that deleted data can be brought back, and that it gives way to other data.

use mill_drivers_storage::volumes::ReplacedCopy;
use mill_model::volume::FormerRole;

use super::*;

const DELETED_AT: Timestamp = Timestamp(20);

impl Disk {
    async fn delete_with_rows(&self, mebibytes: u64, rows: usize) {
        self.mount(mebibytes).await;
        self.write("rows", rows).unwrap();
        self.volumes.keep_deleted(&self.id, STAMP, DELETED_AT).await.unwrap();
    }

    pub(super) async fn copies(&self) -> Vec<ReplacedCopy> {
        self.volumes.replaced().await.unwrap()
    }

    pub(super) async fn rows_after_revert(&self, source: &ReplacedCopy) -> Vec<u8> {
        let copy = NewCopy::new(Timestamp(30), source.size);
        self.volumes.stage_replaced(source, copy).await.unwrap();
        let mounted = self.volumes.mount(&self.id, Some(copy.stamp), source.size).await.unwrap();
        fs::read(mounted.path.join("rows")).unwrap()
    }
}

#[tokio::test]
async fn deleted_volume_keeps_its_files_but_not_its_reserved_space() {
    for mebibytes in [0, 160] {
        let disk = Disk::new();
        disk.delete_with_rows(mebibytes, 1).await;
        // A crash before the cluster has forgotten the volume repeats the deletion.
        disk.volumes.keep_deleted(&disk.id, STAMP, DELETED_AT).await.unwrap();
        disk.delete_with_rows(mebibytes, 2).await;
        assert_eq!(disk.names(), ["data.replaced-20", "data.replaced-21"]);
        assert_eq!(disk.rows_after_revert(&disk.copies().await[0]).await.len(), 1);
    }
}

#[tokio::test]
async fn former_data_is_kept_as_reclaimable_and_that_of_a_mirror_as_a_standby_copy() {
    for source in [FormerRole::Volume, FormerRole::Mirror] {
        let disk = Disk::new();
        disk.mount(32).await;
        disk.write("rows", 3).unwrap();
        for _ in 0..2 {
            disk.volumes.keep_reclaimable(&disk.id, STAMP, DELETED_AT, source).await.unwrap();
        }

        let [copy] = &disk.copies().await[..] else { panic!("{:?}", disk.names()) };
        assert!(copy.reclaimable.is_some() && copy.replaced_at == DELETED_AT, "{copy:?}");
        assert_eq!(copy.is_standby, source == FormerRole::Mirror);
        assert_eq!(disk.rows_after_revert(copy).await.len(), 3);
    }
}

#[tokio::test]
async fn new_volume_takes_the_space_of_the_oldest_deleted_data_if_that_is_enough() {
    let disk = Disk::new();
    disk.delete_with_rows(0, 80 << 20).await;
    disk.delete_with_rows(0, 80 << 20).await;
    let before = disk.copies().await;

    disk.volumes.mount(&disk.id, STAMP, Some(Bytes(1 << 30))).await.unwrap_err();
    assert_eq!(disk.copies().await, before);
    disk.mount(120).await;
    assert_eq!(disk.copies().await, before[1..]);
}

#[tokio::test]
async fn second_copy_gives_way_before_older_deleted_data() {
    let disk = Disk::new();
    disk.delete_with_rows(0, 80 << 20).await;
    disk.mount(80).await;
    disk.volumes.keep_reclaimable(&disk.id, STAMP, Timestamp(25), FormerRole::Mirror).await.unwrap();
    let before = disk.copies().await;

    disk.mount(120).await;
    assert_eq!(disk.copies().await, before[..1]);
}

#[tokio::test]
async fn nearly_full_disk_reclaims_only_deleted_data_that_is_large_enough_to_help() {
    let disk = Disk::new();
    disk.delete_with_rows(0, 1).await;
    disk.delete_with_rows(0, 5 << 20).await;
    assert_eq!(disk.volumes.next_to_reclaim().await, None);
    disk.mount(0).await;
    disk.write("rows", 235 << 20).unwrap();
    disk.volumes.keep_replaced(&disk.id, STAMP, Timestamp(10)).await.unwrap();

    let next = disk.volumes.next_to_reclaim().await.unwrap();
    assert_eq!(next.replaced_at, Timestamp(21));
    disk.volumes.remove_replaced(&next).await.unwrap();
    assert_eq!(disk.volumes.next_to_reclaim().await, None);
}

#[tokio::test]
async fn deletion_frees_a_full_disk() {
    let disk = Disk::new();
    disk.mount(0).await;
    disk.write("rows", 257 << 20).unwrap_err();
    disk.volumes.keep_deleted(&disk.id, STAMP, DELETED_AT).await.unwrap();
    if let Some(copy) = disk.volumes.next_to_reclaim().await {
        disk.volumes.remove_replaced(&copy).await.unwrap();
    }
    assert_eq!(disk.names(), [""; 0]);
}

#[tokio::test]
async fn stored_mark_of_a_deleted_volume_is_read() {
    let disk = Disk::new();
    let directory = disk.point.with_extension("replaced-20");
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join("reclaimable"), include_bytes!("golden/reclaimable")).unwrap();
    assert_eq!(disk.copies().await[0].reclaimable, Some(Bytes(4096)));
}

#[tokio::test]
async fn reverted_image_gets_its_whole_size_from_its_successor_or_is_refused() {
    let disk = Disk::new();
    disk.delete_with_rows(160, 1).await;
    let source = disk.copies().await.remove(0);
    let copy = NewCopy { replaces: Some(STAMP), ..NewCopy::new(Timestamp(30), source.size) };

    let other = disk.dir.path().join("other");
    fs::write(&other, vec![1; 160 << 20]).unwrap();
    let refused = disk.volumes.stage_replaced(&source, copy).await;
    assert!(matches!(refused, Err(VolumeError::NoRoom { .. })), "{refused:?}");
    disk.volumes.discard_incoming(&disk.id, copy.stamp).await.unwrap();
    fs::remove_file(other).unwrap();

    disk.mount(160).await;
    disk.volumes.stage_replaced(&source, copy).await.unwrap();
    let image = replaced::image(&disk.point, source.replaced_at).file;
    assert_eq!(files::disk_bytes(&image.metadata().unwrap()), 160 << 20);

    // After a cancellation the successor gets its space back.
    disk.volumes.discard_incoming(&disk.id, copy.stamp).await.unwrap();
    disk.volumes.keep_room(&disk.id).await.unwrap();
    assert!(files::disk_bytes(&disk.image().file.metadata().unwrap()) > 140 << 20);
    assert_eq!(disk.copies().await, [source]);
}

#[tokio::test]
async fn deleted_data_is_removed_after_a_cloud_volume_has_taken_its_name() {
    let disk = Disk::new();
    disk.delete_with_rows(0, 1).await;
    fs::create_dir(disk.point.with_extension("disk")).unwrap();
    disk.volumes.remove_replaced(&disk.copies().await[0]).await.unwrap();
    assert_eq!(disk.names(), ["data.disk"]);
}
