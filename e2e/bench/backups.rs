//! Measures backups and restores of a volume beside restic, each with a directory on the volume's disk as its store.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::figures::{beside, figure, say};
use super::{busy, selection, times};
use crate::harness::failed::expect;
use crate::harness::tool::Tool;
use crate::harness::until::let_pass;
use crate::harness::{Context as _, Failed, World, processes};

const PASSPHRASE: &str = "correct horse";
const VOLUME: &str = "bench/data";
const FILES_PER_DIRECTORY: usize = 250;

/// Interval for reading the peak memory of the measured process. The kernel keeps the peak, so only the last moment is missed.
const SAMPLE_EVERY: Duration = Duration::from_millis(50);

const CONFIG: &str = r#"project "bench"
service "app" {
    image IMAGE(hello:v1)
    volume "data" path="/data"
}
"#;

const STEPS: [&str; 4] =
    ["first backup", "unchanged backup", "unchanged backup with a local copy", "restore"];

/// The time and the peak memory in megabytes of each of the [`STEPS`].
type Round = [(Duration, f64); STEPS.len()];

pub(super) fn beside_restic(world: &mut World) -> Result<(), Failed> {
    world.deploy_ok(CONFIG)?;
    world.mill.ok(&["stop", "bench/app"])?;
    let data = world.node.data().join("volumes").join(VOLUME);
    for count in
        selection("MILL_BENCH_FILES").unwrap_or_else(|| ["10000", "100000"].map(str::to_owned).into())
    {
        let count = count.parse().or_fail("MILL_BENCH_FILES")?;
        let bytes = fill(&data, count)?;
        let (mut mill, mut restic) = (vec![], vec![]);
        for round in 0..times(&world.machine, 3, 7) {
            let folder = world.machine.folder.join(format!("stores-{count}-{round}"));
            restic.push(restic_round(&data, &folder)?);
            mill.push(mill_round(world, &folder.join("mill"))?);
            let restored = folder.join("restored").join(data.strip_prefix("/").or_fail("an absolute path")?);
            let differences =
                Tool::new("diff").args(["--recursive", "--brief"]).args([&data, &restored]).run()?;
            expect(differences.is_empty(), "both have restored the same files", differences)?;
            fs::remove_dir_all(&folder).or_fail("the stores")?;
        }
        say(&format!("{count} files, {} MB ({})", bytes / 1_000_000, busy(&world.machine)))?;
        for (step, name) in STEPS.iter().enumerate() {
            let column =
                |rounds: &[Round]| rounds.iter().map(|round| round[step]).unzip::<_, _, Vec<_>, Vec<_>>();
            let ((ours, our_memory), (theirs, their_memory)) = (column(&mill), column(&restic));
            beside((name, &ours), ("restic", &theirs))?;
            say(&format!(
                "    peak memory {}, restic {}",
                figure(&our_memory, "MB")?,
                figure(&their_memory, "MB")?
            ))?;
        }
    }
    Ok(())
}

/// Writes files of 1 to 16 KB, of which one half can be compressed. Returns their bytes.
fn fill(directory: &Path, count: usize) -> Result<usize, Failed> {
    let mut random = File::open("/dev/urandom").or_fail("random bytes")?;
    let mut bytes = 0;
    for number in 0..count {
        let parent = directory.join((number / FILES_PER_DIRECTORY).to_string());
        fs::create_dir_all(&parent).or_fail("a directory")?;
        let mut content = vec![0; (1 + number % 16) * 512];
        random.read_exact(&mut content).or_fail("random bytes")?;
        content.resize(content.len() * 2, b' ');
        bytes += content.len();
        fs::write(parent.join(number.to_string()), content).or_fail("a file")?;
    }
    Ok(bytes)
}

fn mill_round(world: &World, store: &Path) -> Result<Round, Failed> {
    let mill = &world.mill;
    fs::create_dir_all(store).or_fail("the store")?;
    mill.feed(&["backup", "store", "set", &store.to_string_lossy(), "--passphrase-file", "-"], PASSPHRASE)?;
    let run = |args: &[&str]| measure("store-worker", || mill.ok(args).map(drop));
    let first = run(&["volume", "backup", VOLUME])?;
    let unchanged = run(&["volume", "backup", VOLUME])?;
    // Only a volume that has a writer is copied first.
    mill.ok(&["start", "bench/app"])?;
    let with_copy = run(&["volume", "backup", VOLUME])?;
    mill.ok(&["stop", "bench/app"])?;
    let restore = run(&["volume", "restore", VOLUME, "--yes"])?;
    mill.ok(&["volume", "replaced", VOLUME, "--delete", "--yes"])?;
    mill.ok(&["backup", "store", "remove"])?;
    Ok([first, unchanged, with_copy, restore])
}

fn restic_round(data: &Path, folder: &Path) -> Result<Round, Failed> {
    let [data, repository, cache, target] =
        [data.to_owned(), folder.join("restic"), folder.join("cache"), folder.join("restored")]
            .map(|path| path.display().to_string());
    let password = format!("--password-command=echo {PASSPHRASE}");
    let restic = |args: &[&str]| {
        Tool::new("restic")
            .args([&password, "--quiet", "--cache-dir", &cache, "-r", &repository])
            .args(args)
            .run()
            .map(drop)
    };
    restic(&["init"])?;
    let back_up = || measure("restic", || restic(&["backup", &data]));
    let (first, unchanged) = (back_up()?, back_up()?);
    // Mill's restore ends when the files are on disk.
    let restore =
        measure("restic", || restic(&["restore", "latest", "--target", &target]).and_then(|()| sync()))?;
    Ok([first, unchanged, unchanged, restore])
}

/// Returns the time of some work, and the highest peak memory of the processes that have this argument.
fn measure(argument: &str, work: impl FnOnce() -> Result<(), Failed>) -> Result<(Duration, f64), Failed> {
    sync()?;
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let sampler = scope.spawn(|| {
            let mut peak: f64 = 0.0;
            while !is_done.load(Ordering::Relaxed) {
                let found =
                    processes::all().into_iter().filter(|it| it.args.iter().any(|arg| arg == argument));
                peak = found.filter_map(|process| peak_megabytes(process.pid)).fold(peak, f64::max);
                let_pass(SAMPLE_EVERY);
            }
            peak
        });
        let begun = Instant::now();
        let took = work().map(|()| begun.elapsed());
        is_done.store(true, Ordering::Relaxed);
        Ok((took?, sampler.join().ok().or_fail("the sampler")?))
    })
}

fn peak_megabytes(pid: i32) -> Option<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    Some(line.split_whitespace().next()?.parse::<f64>().ok()? * 1.024 / 1000.0)
}

fn sync() -> Result<(), Failed> {
    Tool::new("sync").run().map(drop)
}
