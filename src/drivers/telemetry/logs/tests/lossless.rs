use super::*;

const SMALL: Bounds = Bounds { segment: 4096, segments: 3, files: 32 };

/// Has a program write numbered lines, many times what is kept, and captures them. Ends when all are captured.
fn flood(running: Running, lines: u64) -> tokio::task::JoinHandle<()> {
    let Running { mut writer, _held, mut capture, .. } = running;
    let bytes: u64 = (0..lines).map(|line| format!("line {line}\n").len() as u64).sum();
    let write = move || (0..lines).for_each(|line| writeln!(writer, "line {line}").unwrap());
    let writing = tokio::task::spawn_blocking(write);
    tokio::spawn(async move {
        let mut kept = 0;
        while kept < bytes {
            kept += capture.pump().await.unwrap().kept;
        }
        writing.await.unwrap();
        drop(_held);
    })
}

#[tokio::test]
async fn a_lossless_reader_that_comes_before_the_output_gets_all_of_it() {
    let rig = Rig::bounded(SMALL);
    let mut reader = rig.follow(Query { lossless: true, ..Query::default() }).await;
    let flooding = flood(Running::begin(&rig, 1, Stream::Stdout).await, 20_000);
    // A reader may see the beginning of a line before its end.
    let mut expected: String = (0..20_000).map(|line| format!("line {line}\n")).collect();
    while !expected.is_empty() {
        let chunk = reader.output.next().await.unwrap().unwrap();
        let text = String::from_utf8(chunk.bytes.to_vec()).unwrap();
        expected = expected.strip_prefix(&text).expect("the output goes on where it was").to_owned();
    }
    flooding.await.unwrap();
}

#[tokio::test]
async fn a_lossless_reader_holds_up_the_program_until_it_leaves() {
    let rig = Rig::bounded(SMALL);
    let reader = rig.follow(Query { lossless: true, ..Query::default() }).await;
    // More than is read ahead.
    let flooding = flood(Running::begin(&rig, 1, Stream::Stdout).await, 300_000);
    let directory = layout::directory(&rig.root(), &alloc());
    let is_held_up = || !layout::make_room(&directory, Stream::Stdout, SMALL).unwrap();
    until("there is no room", is_held_up).await;
    assert!(!flooding.is_finished());
    drop(reader);
    flooding.await.unwrap();
}

#[tokio::test]
async fn a_follower_ends_with_the_last_word_once_the_pipes_are_drained() {
    let rig = Rig::new();
    let mut lines = rig.follow(Query::default()).await;
    let mut out = Running::begin(&rig, 1, Stream::Stdout).await;
    out.print("first\n").await;
    assert_eq!(lines.next().await.text, "first");
    lines.output.when_complete().cancel();
    out.print("last word").await;
    rig.logs().release(&out.name).await.unwrap();
    assert_eq!(lines.next().await.text, "last word");
    assert_eq!(lines.output.next().await.map(Result::unwrap), None);
}
