use mill_model::limits::LOG_LINE_BYTES_MAX;

use super::*;

/// Both streams over two runs and several segments; every line's text is the moment it was printed.
async fn sample(rig: &Rig) -> Vec<String> {
    let mut moments = vec![];
    for incarnation in 1..=2_u32 {
        let mut out = Running::begin(rig, incarnation, Stream::Stdout).await;
        let mut err = Running::begin(rig, incarnation, Stream::Stderr).await;
        for line in 0..150 {
            let moment = u64::from(incarnation) * 1000 + line;
            rig.at(moment);
            let stream = if line % 3 == 0 { &mut err } else { &mut out };
            stream.print(&format!("{moment}\n")).await;
            moments.push(moment.to_string());
        }
    }
    moments
}

#[tokio::test]
async fn streams_and_runs_are_merged_by_time() {
    let rig = Rig::bounded(Bounds { segment: 2048, segments: 100, files: 100 });
    let wanted = sample(&rig).await;
    assert!(rig.files().len() > 8, "several segments: {:?}", rig.files());
    assert_eq!(texts(&rig.all().await), wanted);
}

#[tokio::test]
async fn a_tail_is_exact() {
    let rig = Rig::bounded(Bounds { segment: 2048, segments: 100, files: 100 });
    let wanted = sample(&rig).await;
    for tail in [0, 1, 2, 3, 7, 49, 99, 100, 149, 150, 151, 299, 300, 301, 10_000] {
        let lines = rig.read(Query { tail: Some(tail), ..Query::default() }).await;
        let from = wanted.len().saturating_sub(tail);
        assert_eq!(texts(&lines), wanted[from..], "tail {tail}");
    }
}

#[tokio::test]
async fn lines_since_a_moment_begin_there() {
    let rig = Rig::bounded(Bounds { segment: 2048, segments: 100, files: 100 });
    let wanted = sample(&rig).await;
    for since in [0, 1000, 1001, 1077, 1149, 1150, 2000, 2149, 2150, 9999] {
        let since_then: Vec<&String> =
            wanted.iter().filter(|moment| moment.parse::<u64>().unwrap() >= since).collect();
        for tail in [None, Some(20)] {
            let query = Query { since: Some(Timestamp(since)), tail, ..Query::default() };
            let lines = rig.read(query).await;
            let from = since_then.len().saturating_sub(tail.unwrap_or(usize::MAX));
            assert_eq!(texts(&lines), since_then[from..], "since {since}, tail {tail:?}");
        }
    }
}

#[tokio::test]
async fn one_run_can_be_read_alone() {
    let rig = Rig::new();
    let wanted = sample(&rig).await;
    for (run, range) in [(1, 0..150), (2, 150..300), (3, 0..0)] {
        let lines = rig.read(Query { runs: Runs::Only(Incarnation(run)), ..Query::default() }).await;
        assert_eq!(texts(&lines), wanted[range]);
    }
}

#[tokio::test]
async fn a_line_without_its_end_is_shown_and_ends_with_its_run() {
    let rig = Rig::new();
    let mut first = Running::begin(&rig, 1, Stream::Stdout).await;
    first.print("whole\npanicked at").await;
    assert_eq!(texts(&rig.all().await), ["whole", "panicked at"]);
    let mut second = Running::begin(&rig, 2, Stream::Stdout).await;
    second.print("hello\n\n").await;
    assert_eq!(texts(&rig.all().await), ["whole", "panicked at", "hello", ""]);
    for (tail, wanted) in [(1, &[""][..]), (2, &["hello", ""]), (3, &["panicked at", "hello", ""])] {
        let lines = rig.read(Query { tail: Some(tail), ..Query::default() }).await;
        assert_eq!(texts(&lines), wanted);
    }
}

#[tokio::test]
async fn a_line_keeps_the_time_of_its_beginning() {
    let rig = Rig::new();
    let mut out = Running::begin(&rig, 1, Stream::Stdout).await;
    for (at, text) in [(10, "be"), (20, "gin"), (30, "ning\nnext\n")] {
        rig.at(at);
        out.print(text).await;
    }
    let lines = rig.all().await;
    assert_eq!(texts(&lines), ["beginning", "next"]);
    assert_eq!((lines[0].at, lines[1].at), (Timestamp(10), Timestamp(30)));
}

#[tokio::test]
async fn a_line_is_one_up_to_its_limit_and_a_longer_one_is_cut_between_characters() {
    let max = LOG_LINE_BYTES_MAX;
    for (printed, parts) in [
        ("x".repeat(max), 1),
        ("é".repeat(max / 2), 1),
        ("x".repeat(3 * max), 3),
        (format!("x{}", "é".repeat(max)), 2),
        (format!("x{}", "𝄞".repeat(max / 2)), 2),
    ] {
        let rig = Rig::new();
        let Running { mut writer, mut capture, _held, .. } = Running::begin(&rig, 1, Stream::Stdout).await;
        let text = format!("{printed}\nnext\n");
        let (length, written) = (text.len(), text.clone());
        let printing = tokio::task::spawn_blocking(move || writer.write_all(written.as_bytes()).unwrap());
        let mut kept = 0;
        while kept < length {
            kept += usize::try_from(capture.pump().await.unwrap().kept).unwrap();
        }
        printing.await.unwrap();
        let lines = rig.all().await;
        assert_eq!(lines.iter().filter(|line| line.is_open).count(), parts - 1, "a part says that it is one");
        assert!(texts(&lines).concat() == format!("{printed}next"), "a character is cut");
        // The lines before the last one are counted as such, however many parts they have.
        let tail = rig.read(Query { tail: Some(2), ..Query::default() }).await;
        assert!(texts(&tail).concat() == format!("{printed}next"));
        assert_eq!(texts(&rig.read(Query { tail: Some(1), ..Query::default() }).await), ["next"]);
    }
}

#[tokio::test]
async fn output_is_read_byte_by_byte_as_it_was_written() {
    let rig = Rig::new();
    let mut out = Running::begin(&rig, 1, Stream::Stdout).await;
    let bytes: Vec<u8> = (0..=255).chain([0, 0xff, b'\r', b'\n', b'\n', 0xc3]).collect();
    out.writer.write_all(&bytes).unwrap();
    out.capture.drain().await.unwrap();
    let chunks = rig.logs().read(&alloc(), Query::default()).await.unwrap().collect().await.unwrap();
    assert_eq!(chunks.iter().flat_map(|chunk| chunk.bytes.to_vec()).collect::<Vec<u8>>(), bytes);
}

#[tokio::test]
async fn a_follower_sees_lines_as_they_come_over_rotation_and_runs() {
    let rig = Rig::bounded(Bounds { segment: 1024, segments: 3, files: 32 });
    let mut lines = rig.follow(Query::default()).await;
    let mut count = 0;
    for incarnation in 1..=3 {
        let mut out = Running::begin(&rig, incarnation, Stream::Stdout).await;
        for _ in 0..100 {
            count += 1;
            rig.at(count);
            out.print(&format!("line {count}\n")).await;
            let line = lines.next().await;
            assert_eq!(line.text, format!("line {count}"));
            assert_eq!(line.incarnation, Incarnation(incarnation));
        }
    }
    assert!(rig.files().iter().all(|(name, _)| !name.starts_with("stdout.1.0")), "{:?}", rig.files());
}

#[tokio::test]
async fn a_follower_is_told_of_output_that_was_removed_before_it_was_read() {
    let rig = Rig::bounded(Bounds { segment: 1024, segments: 3, files: 32 });
    let mut out = Running::begin(&rig, 1, Stream::Stdout).await;
    let mut at = 0;
    let mut print = async |lines: u64| {
        for _ in 0..lines {
            at += 1;
            rig.at(at);
            out.print(&format!("line {at}\n")).await;
        }
        at
    };
    print(1).await;
    let mut early = rig.follow(Query::default()).await;
    assert_eq!(early.next().await.text, "line 1");
    // More than waits in memory for a slow reader, and than is kept on the disk.
    let last = print(3000).await;
    let mut late = rig.follow(Query::default()).await;
    let printed: usize = (1..=last).map(|line| format!("line {line}\n").len()).sum();
    for (lines, mut known) in [(&mut early, 1), (&mut late, 0)] {
        let (mut is_told, mut times) = (false, 0);
        let mut bytes = if known == 1 { "line 1\n".len() } else { 0 };
        while known < last {
            let line = lines.next().await;
            if let Some(missing) = line.missing {
                (is_told, times) = (true, times + 1);
                bytes += usize::try_from(missing).unwrap();
            } else {
                bytes += line.text.len() + usize::from(!line.is_open);
            }
            // A line that the gap cuts in two has neither its number nor, before it, an end.
            let number = line.text.strip_prefix("line ").filter(|_| !line.is_open);
            if let Some(number) = number.and_then(|number| number.parse().ok()) {
                assert!(is_told || number == known + 1, "{number} after {known}, and nothing was said");
                (known, is_told) = (number, false);
            }
        }
        assert_eq!((times > 0, bytes), (true, printed), "what is missing is counted");
    }
}

#[tokio::test]
async fn a_prompt_comes_before_what_is_printed_after_it() {
    let rig = Rig::new();
    let mut out = Running::begin(&rig, 1, Stream::Stdout).await;
    out.print("Name: ").await;
    let directory = layout::directory(&rig.root(), &alloc());
    let query = Query { follow: true, ..Query::default() };
    let mut merge = merge::Merge::open(&directory, &alloc(), &query, &CancellationToken::new()).unwrap();
    assert!(merge.batch(false).unwrap().partial);
    merge.flush();
    out.print("mill\nWelcome\n").await;
    let chunks = merge.batch(false).unwrap().chunks;
    let printed: Vec<u8> = chunks.iter().flat_map(|chunk| chunk.bytes.to_vec()).collect();
    assert_eq!(String::from_utf8(printed).unwrap(), "Name: mill\nWelcome\n");
}

#[tokio::test]
async fn a_follower_begins_with_the_tail_and_sees_a_prompt() {
    let rig = Rig::new();
    let mut out = Running::begin(&rig, 1, Stream::Stdout).await;
    out.print("old\nrecent\n").await;
    let mut lines = rig.follow(Query { tail: Some(1), ..Query::default() }).await;
    assert_eq!(lines.next().await.text, "recent");
    rig.at(5);
    out.print("password: ").await;
    assert_eq!(lines.next().await.text, "password: ");
    rig.at(9);
    out.print("denied\n").await;
    let rest = lines.next().await;
    assert_eq!((rest.text.as_str(), rest.at), ("denied", Timestamp(5)), "it is the same line");
}

#[tokio::test]
async fn a_follower_of_nothing_since_long_sees_what_comes() {
    let rig = Rig::new();
    let mut out = Running::begin(&rig, 1, Stream::Stdout).await;
    rig.at(10);
    out.print("old\n").await;
    let mut lines = rig.follow(Query { since: Some(Timestamp(4_000_000_000_000)), ..Query::default() }).await;
    rig.at(4_000_000_000_001);
    out.print("new\n").await;
    assert_eq!(lines.next().await.text, "new");
}

#[tokio::test]
async fn a_reader_that_left_leaves_no_task_behind() {
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let rig = Rig::new();
    let mut out = Running::begin(&rig, 1, Stream::Stdout).await;
    out.print(&"x\n".repeat(10_000)).await;
    let before = tasks();
    for follow in [true, false] {
        let query = Query { follow, ..Query::default() };
        let mut output = rig.logs().read(&alloc(), query).await.unwrap();
        output.next().await.unwrap().unwrap();
        drop(output);
        until("its task is gone", || tasks() == before).await;
    }
}

#[tokio::test]
async fn an_alloc_without_a_log_has_no_lines() {
    assert_eq!(Rig::new().all().await, []);
}

#[tokio::test]
async fn the_fake_keeps_to_the_same_rules() {
    let logs = FakeLogs::default();
    let name = name(1, Stream::Stdout);
    logs.write(&name, "without a reader of the pipe\n");
    let held = logs.hold(&name).await.unwrap();
    logs.set_now(Timestamp(7));
    logs.write(&name, "one\ntwo\n");
    let fifo = logs.fifo(&name);
    let mut capture = logs.capture(&name, &fifo).await.unwrap();
    assert!(matches!(logs.capture(&name, &fifo).await, Err(LogError::Taken { .. })));
    assert_eq!(capture.pump().await.unwrap().kept, 8);
    let query = Query { tail: Some(1), follow: true, ..Query::default() };
    let mut lines = logs.read(&alloc(), query).await.unwrap();
    assert_eq!(lines.next().await.unwrap().unwrap().bytes, "two\n");
    logs.fill(true);
    logs.write(&name, "three\n");
    assert_eq!(capture.drain().await.unwrap().dropped, 6);
    assert_eq!(lines.next().await.unwrap().unwrap().missing, Some(6));
    logs.fail(true);
    assert!(capture.drain().await.is_err());
    drop((held, capture));
    assert_eq!((logs.held(), logs.captured()), (vec![], vec![]));
}
