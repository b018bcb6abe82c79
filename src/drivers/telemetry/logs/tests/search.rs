//! Tests queries with a pattern or an end.

use mill_model::SplitMix64;
use mill_model::limits::LOG_LINE_BYTES_MAX;

use super::*;

/// Returns each line with its time.
async fn timed(rig: &Rig, query: Query) -> Vec<(u64, String)> {
    let chunks = rig.logs().read(&alloc(), query).await.unwrap().collect().await.unwrap();
    let lines = |chunk: &Chunk| {
        let text = String::from_utf8_lossy(&chunk.bytes).into_owned();
        text.split_terminator('\n').map(|line| (chunk.at.0, line.to_owned())).collect::<Vec<_>>()
    };
    chunks.iter().flat_map(lines).collect()
}

fn grep(pattern: &str) -> Query {
    Query { pattern: Some(Pattern::new(pattern).unwrap()), ..Query::default() }
}

/// Writes lines in pieces of any size, so that they span records, blocks and segments.
async fn write_random_lines(rig: &Rig, seed: u64) {
    let mut random = SplitMix64(seed);
    let line = |number: usize, filling: usize| match filling {
        0 => "\n".to_owned(),
        _ => format!("n{number} {}end\n", "x".repeat(filling)),
    };
    let text: String = (0..12_000).map(|number| line(number, random.below(150))).collect();
    let mut running = Running::begin(rig, 1, Stream::Stdout).await;
    let (mut rest, mut now) = (text.as_str(), 0);
    while !rest.is_empty() {
        let piece;
        (piece, rest) = rest.split_at(rest.len().min(1 + random.below(4000)));
        now += 1;
        rig.at(now);
        running.print(piece).await;
    }
    running.print("n77 without an end").await;
}

#[tokio::test]
async fn search_finds_the_lines_and_times_that_a_filter_of_all_lines_finds() {
    let rig = Rig::bounded(Bounds { segment: 400_000, segments: 10, files: 32 });
    write_random_lines(&rig, 1).await;
    let all = timed(&rig, Query::default()).await;
    for pattern in
        ["n77", "^n1+ ", "x{149}end$", "^$", "", "end\\s+n5", "n9[^y]*n1|n42 ", "(?i)N11999", "none"]
    {
        let expression = regex::Regex::new(pattern).unwrap();
        let mut wanted = all.clone();
        wanted.retain(|(_, line)| expression.is_match(line));
        assert_eq!(timed(&rig, grep(pattern)).await, wanted, "{pattern}");

        wanted.retain(|(at, _)| (150..=300).contains(at));
        let span = Query { since: Some(Timestamp(150)), until: Some(Timestamp(300)), ..grep(pattern) };
        assert_eq!(timed(&rig, span.clone()).await, wanted, "{pattern} within a span");
        let last = timed(&rig, Query { tail: Some(3), ..span }).await;
        assert_eq!(last, wanted[wanted.len().saturating_sub(3)..], "the last of {pattern}");
    }
}

#[tokio::test]
async fn match_in_a_line_that_is_longer_than_a_block_is_found() {
    let rig = Rig::new();
    let mut running = Running::begin(&rig, 1, Stream::Stdout).await;
    running.print("first\n").await;
    for _ in 0..LOG_LINE_BYTES_MAX / 2 / 4096 {
        running.print(&"x".repeat(4096)).await;
    }
    running.print("needle\nlast\n").await;
    let found = timed(&rig, grep("needle")).await;
    assert_eq!(Vec::from_iter(found.iter().map(|(_, line)| line.len())), [LOG_LINE_BYTES_MAX / 2 + 6]);
}

#[tokio::test]
async fn distant_matches_share_a_chunk_only_if_they_have_the_same_time() {
    let rig = Rig::new();
    let mut running = Running::begin(&rig, 1, Stream::Stdout).await;
    let misses = "miss\n".repeat(600);
    running.print(&format!("hit 1\n{misses}hit 2\n{misses}")).await;
    rig.at(60_000);
    running.print("hit 3\n").await;
    let found = rig.logs().read(&alloc(), grep("hit")).await.unwrap().collect().await.unwrap();
    assert_eq!(Vec::from_iter(found.iter().map(|chunk| &chunk.bytes)), ["hit 1\nhit 2\n", "hit 3\n"]);
}

#[tokio::test]
async fn follower_gets_new_matches_and_ends_at_its_time() {
    let rig = Rig::new();
    let mut running = Running::begin(&rig, 1, Stream::Stdout).await;
    let query = Query { follow: true, until: Some(Timestamp(10)), ..grep("hit") };
    let mut output = rig.logs().read(&alloc(), query).await.unwrap();
    running.print("miss\nhit 1\nmiss\n").await;
    assert_eq!(output.next().await.unwrap().unwrap().bytes, "hit 1\n");
    running.print("hit 2\n").await;
    rig.at(60_000);
    running.print("hit 3\n").await;
    let rest = output.collect().await.unwrap();
    assert_eq!(Vec::from_iter(rest.iter().map(|chunk| &chunk.bytes)), ["hit 2\n"]);
}

#[test]
fn pattern_is_refused_if_it_is_too_large_even_in_ascii() {
    Pattern::new(r"\w{200}").unwrap();
    assert!(matches!(Pattern::new(r"\pL{100}"), Err(regex::Error::CompiledTooBig(_))));
}

#[tokio::test]
async fn search_matches_the_visible_text_and_returns_the_line_unchanged() {
    let rig = Rig::new();
    let coloured = "\x1b[31mERROR\x1b[0m: payment für\r";
    Running::begin(&rig, 1, Stream::Stdout).await.print(&format!("order 31\n{coloured}\n")).await;
    for (pattern, line) in [("^ERROR: payment für$", coloured), ("31", "order 31")] {
        let found: Vec<_> = timed(&rig, grep(pattern)).await.into_iter().map(|(_, text)| text).collect();
        assert_eq!(found, [line]);
    }
}
