//! Tests the logs of forgotten allocs, and their removal by age and size.

use super::*;

/// Each line of [`print`] fills one segment.
const SMALL: Bounds = Bounds { segment: 1000, segments: 2, files: 32 };

fn web() -> Workload {
    Workload { project: "shop".parse().unwrap(), name: "web".parse().unwrap() }
}

fn retention(since: u64, bytes: u64) -> Retention {
    let (allocs, projects) = ([(alloc(), web())].into(), [web().project].into());
    Retention { since: Timestamp(since), bytes, allocs, projects }
}

/// Runs a container that prints a line at each of these times.
async fn print(rig: &Rig, times: std::ops::Range<u64>) {
    let mut running = Running::begin(rig, 1, Stream::Stdout).await;
    for at in times {
        rig.at(at);
        running.print(&format!("{at:<899}\n")).await;
    }
}

async fn replace(rig: &Rig) {
    rig.logs().set_owner(&alloc(), &web()).await.unwrap();
    rig.logs().retire(&alloc()).await.unwrap();
}

/// Returns the first words of the lines of all retained logs and of the alloc's own.
async fn kept(rig: &Rig) -> String {
    let (logs, mut chunks) = (rig.logs(), vec![]);
    let query = Query { marks_removed: true, ..Query::default() };
    for log in logs.retained(None).await.unwrap() {
        chunks.extend(logs.read_retained(&log, query.clone()).await.unwrap().collect().await.unwrap());
    }
    chunks.extend(logs.read(&alloc(), query).await.unwrap().collect().await.unwrap());
    let word = |chunk: &Chunk| match chunk.missing {
        Some(_) => format!("(..{})", chunk.at.0),
        None => String::from_utf8_lossy(&chunk.bytes).trim().to_owned(),
    };
    chunks.iter().map(word).collect::<Vec<_>>().join(" ")
}

#[tokio::test]
async fn retained_log_has_these_files_and_survives_an_alloc_with_the_same_id() {
    let rig = Rig::new();
    rig.logs().prune(retention(0, 1 << 28)).await.unwrap();
    for times in [1..3, 5..6] {
        print(&rig, times).await;
        replace(&rig).await;
    }
    assert_eq!(kept(&rig).await, "1 2 5");
    let read = |path: &str| std::fs::read_to_string(rig.directory.path().join(path)).unwrap();
    assert_eq!(read("logs/shop/web/web-7k2f.1.2/owner"), "shop/web\n");
    assert_eq!(read("logs/shop/web/web-7k2f.5.5/stdout.1.0.log").trim(), "5");
    assert_eq!(read("logs/size-limit"), "268435456\n");
    assert!(!rig.root().join("web-7k2f").exists());
    assert_eq!(rig.logs().retained(Some(&"blog".parse().unwrap())).await.unwrap(), []);
}

#[tokio::test]
async fn oldest_output_of_a_service_goes_first_and_readers_are_told() {
    let rig = Rig::bounded(SMALL);
    rig.logs().prune(retention(0, 10_000)).await.unwrap();
    print(&rig, 1..5).await;
    replace(&rig).await;
    print(&rig, 5..9).await;
    assert_eq!(kept(&rig).await, "1 2 3 4 5 6 7 8", "a stream may use the whole size");
    for (retention, expected) in [
        (retention(2, 10_000), "(..1) 2 3 4 5 6 7 8"),
        (retention(0, 5000), "(..3) 4 5 6 7 8"),
        (retention(0, 3000), "(..4) (..5) 6 7 8"),
        (retention(100, 0), "(..6) 7 8"),
    ] {
        rig.logs().prune(retention).await.unwrap();
        assert_eq!(kept(&rig).await, expected);
    }
}

#[tokio::test]
async fn log_without_an_owner_gets_one_and_goes_with_its_project() {
    let rig = Rig::new();
    print(&rig, 1..2).await;
    rig.logs().prune(retention(0, 10_000)).await.unwrap();
    rig.logs().retire(&alloc()).await.unwrap();
    assert_eq!(kept(&rig).await, "1");
    rig.logs().prune(Retention { bytes: 10_000, ..Retention::default() }).await.unwrap();
    assert!(!rig.directory.path().join("logs/shop").exists());
}

#[tokio::test]
async fn output_that_a_lossless_reader_needs_is_not_pruned() {
    let rig = Rig::bounded(SMALL);
    rig.logs().prune(retention(0, 10_000)).await.unwrap();
    print(&rig, 1..6).await;
    let first = std::fs::File::open(layout::directory(&rig.root(), &alloc()).join("stdout.1.1.log")).unwrap();
    claim::segment(&first).unwrap();
    rig.logs().prune(retention(0, 0)).await.unwrap();
    assert_eq!(kept(&rig).await, "(..1) 2 3 4 5");
}
