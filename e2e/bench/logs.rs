//! Measures `mill logs --grep` on 1 GB of output, beside `grep -E` on the same files. Both read from the page cache.

use std::time::{Duration, Instant};

use super::figures::{beside, say};
use super::{busy, times};
use crate::harness::census::bytes_below;
use crate::harness::failed::expect;
use crate::harness::json::Fields as _;
use crate::harness::tool::Tool;
use crate::harness::until::poll;
use crate::harness::{Context as _, Failed, PollResult, World};

/// Prints 1,000 blocks of 10,000 requests with 100 bytes each, and an error after each tenth block.
const CONFIG: &str = r##"project "bench"
service "web" {
    image IMAGE(busybox:debian)
    entrypoint "sh" "-c" #"awk 'BEGIN { for (n = 0; n < 10000; n++) printf "2026-01-02T13:23:37Z INFO GET /api/items/%06d status=%d bytes=%05d client=192.0.2.%03d took=%04dms\n", n * 37, (n % 100 ? 200 : 404), n * 7, n % 250, n % 9973 }' > /tmp/block; for n in $(seq 1000); do cat /tmp/block; case $n in *0) echo "ERROR upstream timeout after $n ms";; esac; done; echo finished; exec sleep 1d"#
    stop signal="SIGKILL"
    memory "64M"
}
"##;

const PATTERNS: [&str; 4] =
    ["upstream timeout", "(ERROR|FATAL).* after [0-9]+ ms", "(?i)error", "status=404"];

const WRITES_WITHIN: Duration = Duration::from_secs(600);

pub(super) fn beside_grep(world: &mut World) -> Result<(), Failed> {
    world.mill.ok(&["settings", "log-size=2G"])?;
    world.deploy_ok(CONFIG)?;
    poll(Duration::from_secs(1), "all output is written", WRITES_WITHIN, || {
        let last = world.mill.ok(&["logs", "web", "-n", "1"])?.out;
        Ok(PollResult::at(last.contains("finished"), last))
    })?;
    let alloc = world.settled("bench", "web", 1)?.pop().or_fail("one alloc")?;
    let directory = world.node.data().join("allocs").join(alloc.text("/id")?).join("logs");
    say(&format!(
        "a search in {} MB of logs ({})",
        bytes_below(&directory) / 1_000_000,
        busy(&world.machine)
    ))?;
    for pattern in PATTERNS {
        // `grep` has an option for that.
        let options = pattern.strip_prefix("(?i)").map_or(["-Erh", pattern], |rest| ["-Erhi", rest]);
        let (mut ours, mut theirs, mut lines) = (vec![], vec![], 0);
        for _ in 0..times(&world.machine, 7, 15) {
            let found = world.mill.ok(&["logs", "web", "--grep", pattern])?;
            let begun = Instant::now();
            let expected =
                Tool::new("grep").args(["--include=*.log"]).args(options).args([&directory]).run()?;
            theirs.push(begun.elapsed());
            ours.push(found.took);
            lines = found.out.lines().count();
            // `grep` misses a match that is cut between two files.
            let counts = (lines, expected.lines().count());
            expect(
                counts.1 > 0 && (counts.1..counts.1 + 10).contains(&lines),
                "both find the same lines",
                counts,
            )?;
        }
        beside((&format!("`mill logs --grep '{pattern}'`, {lines} lines"), &ours), ("`grep`", &theirs))?;
    }
    world.mill.ok(&["undeploy", "bench", "--yes"]).map(drop)
}
