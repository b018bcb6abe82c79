//! Tests that nothing uses a mirrored image past its mirror. The devices need DRBD, so scenarios test them.

use std::fs;
use std::sync::Arc;

use mill_drivers_storage::volumes::{MirroredCopies as _, Volumes as _};
use mill_drivers_system::error_chain;
use mill_model::mirror::{MirrorCopy, MirrorEpoch};
use mill_model::{Bytes, NodeId, Timestamp};

use crate::LocalVolumes;

const MARK: &str = include_str!("golden/mirror-mark");

#[tokio::test]
async fn marked_image_is_mounted_only_after_its_mirror_is_removed() {
    let directory = tempfile::tempdir().unwrap();
    let start = || LocalVolumes::new(directory.path().to_owned(), "/mill", Arc::default());
    let copy = MirrorCopy {
        volume: "shop/data".parse().unwrap(),
        stamp: Some(Timestamp(1_798_944_000_000)),
        node: NodeId(2),
        size: Bytes(8 << 20),
        port: 7788,
        new_in: None,
    };
    let MirrorCopy { volume: id, stamp, .. } = &copy;
    let epoch = MirrorEpoch(1_798_944_627_579);
    let read =
        |extension| fs::read_to_string(directory.path().join("shop/data").with_extension(extension)).unwrap();

    let volumes = start();
    drop(volumes.mount(id, *stamp, Some(copy.size)).await.unwrap());
    volumes.unmount_all().unwrap();
    volumes.close_copy(&copy, Some(epoch)).await.unwrap();
    assert_eq!([read("mirror"), read("stamp")], [MARK, "1798944000000 mirrored\n"]);

    let volumes = start();
    assert_eq!(volumes.inspect_copy(&copy).await.unwrap().files.unwrap().epoch, epoch);
    let of_rejoined_machine = MirrorCopy { node: NodeId(5), ..copy.clone() };
    assert_eq!(
        volumes.inspect_copy(&of_rejoined_machine).await.unwrap().files.unwrap().epoch,
        MirrorEpoch(0)
    );
    assert!(volumes.awaits_mirror(id, *stamp).await);
    let refusal = error_chain(&volumes.open(id, *stamp).await.unwrap_err());
    assert!(refusal.contains("hasn't confirmed"), "{refusal}");

    volumes.dissolve_copy(id).await.unwrap();
    assert_eq!(read("stamp"), "1798944000000\n");
    drop(volumes.open(id, *stamp).await.unwrap());
    volumes.unmount_all().unwrap();
}
