use std::fs::OpenOptions;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::time::Duration;

use mill_drivers_system::systemd::{FakeSystemd, FdStore};

use crate::logs::{FileLogs, Logs as _, Stream, StreamName};

#[tokio::test]
async fn output_outlives_plane_daemon_and_container_while_the_store_has_its_pipe() {
    let directory = tempfile::tempdir().unwrap();
    let (systemd, manager) = FakeSystemd::in_directory(directory.path()).unwrap();
    let now = Arc::new(|| mill_model::Timestamp(1));
    let logs = || FileLogs::new(directory.path().join("allocs"), now.clone(), Duration::from_millis(1));
    let alloc = "web-7k2f".parse().unwrap();
    let name = StreamName { alloc, incarnation: mill_model::Incarnation(1), stream: Stream::Stdout };
    let held = logs().hold(&name).await.unwrap();
    let plane = logs().kept_in(FdStore::empty(&manager));
    let capture = plane.capture(&name, &plane.fifo(&name)).await.unwrap();
    let (word, stored) = systemd.receive().unwrap();
    assert!(word.contains("FDNAME=web-7k2f.1.stdout\n"), "{word}");

    // Both are dead, then the container says its last words.
    drop((capture, held, plane));
    let mut container = OpenOptions::new().write(true).open(logs().fifo(&name)).unwrap();
    container.write_all(b"last words\n").unwrap();
    drop(container);
    let mut next = OpenOptions::new().read(true).write(true).open(logs().fifo(&name)).unwrap();
    assert_eq!(next.metadata().unwrap().ino(), rustix::fs::fstat(&stored[0]).unwrap().st_ino);
    let mut words = [0; 11];
    next.read_exact(&mut words).unwrap();
    assert_eq!(&words, b"last words\n");

    // The capture's lock isn't in the store: the next plane gets it while the store has the pipe.
    logs().capture(&name, &logs().fifo(&name)).await.map(drop).unwrap();
    let plane = logs().kept_in(FdStore::empty(&manager));
    plane.capture(&name, &plane.fifo(&name)).await.map(drop).unwrap();
    systemd.receive().unwrap();
    plane.keep_only(&["web-7k2f.1.stdout".to_owned()].into());
    assert!(systemd.receive().is_none());
    plane.keep_only(&[].into());
    assert!(systemd.receive().unwrap().0.starts_with("FDSTOREREMOVE=1"));
}
