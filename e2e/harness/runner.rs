//! Running scenarios, each on a machine of its own.

use std::fs;
use std::io::Write as _;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use super::guest::{Guest, prepare_kernel};
use super::image_cache::{
    IMAGES_VERSION, clear_those, prepare_applications, prepare_debian, prepare_images, prepare_own_images,
};
use super::servers::Servers;
use super::stock::{self, StockServers};
use super::until::let_pass;
use super::{Context as _, Failed, Machine, SystemdMachine, World, namespaces, vm};
use crate::bench::BENCHES;
use crate::scenarios::{
    APPLICATIONS, CORE, FURTHER, ON_DOCKER, ON_STOCK_SERVERS, QUICK, SOAK, Scenario, ScenarioSetup,
};

/// Lines of each log that are shown of a scenario that failed.
const LINES_SHOWN: usize = 40;

/// Ends a scenario in which a command hangs. The slowest one keeps two cores busy for almost six minutes, and up to three
/// scenarios share those cores. Long forms have no limit.
const SCENARIO_TIMEOUT: Duration = Duration::from_secs(1200);

/// Settings with which scenarios are run.
#[derive(Debug, Clone)]
pub struct Setup {
    /// The `mill` binary.
    pub mill: PathBuf,
    /// The programs of `e2e/apps`.
    pub apps: PathBuf,
    /// The same built with the feature `faults`, for the scenarios that need one.
    pub faulty: Option<PathBuf>,
    /// The directory with the binaries of released commits, for the scenarios of a rolling upgrade.
    pub older: Option<PathBuf>,
    /// Mill's Debian package; only scenarios of whole machines need it.
    pub deb: Option<PathBuf>,
    /// Directory in which images are kept from run to run, and scenarios have their files.
    pub folder: PathBuf,
    pub long: bool,
}

impl Setup {
    /// Returns the binary of a released commit, if it has been built.
    pub fn release(&self, commit: &str) -> Option<PathBuf> {
        Some(self.older.as_ref()?.join(format!("mill-{commit}"))).filter(|binary| binary.exists())
    }
}

/// Scenarios that are run once more after they failed. With more of them it isn't a matter of luck.
const REPEATED_MAX: usize = 3;

/// The result of a run.
#[derive(Debug, Default)]
pub struct Tally {
    /// Scenarios that passed, those that did so at their second try among them.
    pub passed: usize,
    /// Names of those that failed.
    pub failed: Vec<&'static str>,
    /// Names of those that failed beside others and passed alone.
    pub flaky: Vec<&'static str>,
}

impl Tally {
    fn count(&mut self, scenario: &'static Scenario, passed: bool) {
        match passed {
            true => self.passed += 1,
            false => self.failed.push(scenario.name),
        }
    }

    /// Lets the second try of a scenario count instead of its first.
    fn forget_first_try(&mut self, name: &str, passed: bool) {
        let Some(first) = self.failed.iter().position(|failed| *failed == name) else { return };
        let name = self.failed.remove(first);
        if passed {
            self.flaky.push(name);
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Parallelism {
    /// One after the other, and once: measurements.
    Alone,
    /// Some at a time, since they wait for most of it. One that fails gets a second try, alone.
    Shared,
}

/// Calls `play` for each scenario in order, `parallel` of them at a time.
fn each(
    scenarios: &[&'static Scenario],
    parallel: usize,
    play: impl Fn(usize, &'static Scenario) -> Result<(), Failed> + Sync,
) -> Result<(), Failed> {
    let waiting = Mutex::new(scenarios.iter().enumerate());
    let next = || waiting.lock().unwrap_or_else(PoisonError::into_inner).next();
    let work = || -> Result<(), Failed> {
        while let Some((number, scenario)) = next() {
            play(number, scenario)?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..parallel).map(|_| scope.spawn(work)).collect();
        let ended = |thread: ScopedJoinHandle<'_, _>| {
            thread.join().map_err(|_| Failed::because("a scenario's thread panicked"))?
        };
        threads.into_iter().try_for_each(ended)
    })
}

fn cores() -> usize {
    thread::available_parallelism().map_or(1, NonZero::get)
}

/// Builds the images that the scenarios need. The lock keeps two runs from building them at once.
fn prepared(setup: &Setup, scenarios: &[&Scenario]) -> Result<(fs::File, PathBuf), Failed> {
    fs::create_dir_all(&setup.folder).or_fail("the scenarios' folder")?;
    let lock = fs::File::create(setup.folder.join("lock")).or_fail("the scenarios' lock")?;
    lock.lock().or_fail("the scenarios' lock")?;
    clear_dead_runs(&setup.folder);
    let is_quick = |scenario: &&Scenario| QUICK.iter().any(|quick| quick.name == scenario.name);
    let storage =
        if scenarios.iter().all(is_quick) { prepare_own_images(setup)? } else { prepare_images(setup)? };
    Ok((lock, storage))
}

/// Runs `scenarios` and prints a line for each.
///
/// # Errors
/// The images can't be built. Failures of scenarios are in the tally.
pub fn run(
    setup: &Setup,
    scenarios: &[&'static Scenario],
    parallelism: Parallelism,
    out: &mut (impl std::io::Write + Send),
) -> Result<Tally, Failed> {
    let (lock, storage) = prepared(setup, scenarios)?;
    let needs_systemd = scenarios
        .iter()
        .any(|scenario| matches!(scenario.setup, ScenarioSetup::Booted(_) | ScenarioSetup::Servers(_)));
    let base = if needs_systemd { prepare_debian(setup)? } else { PathBuf::new() };
    let needs_applications =
        scenarios.iter().any(|scenario| matches!(scenario.setup, ScenarioSetup::Application(_)));
    let applications =
        if needs_applications { prepare_applications(setup, &storage)? } else { PathBuf::new() };
    let mut stock = PathBuf::new();
    for scenario in scenarios {
        if let ScenarioSetup::Stock(servers, _) = scenario.setup {
            stock = stock::prepare(&setup.folder, servers)?;
        }
    }
    let needs_guest = scenarios.iter().any(|scenario| scenario.setup.has_guests());
    let guest_kernel = if needs_guest { prepare_kernel(&setup.folder)? } else { PathBuf::new() };
    let materials = Materials {
        storage,
        applications,
        base,
        stock,
        guest_kernel,
        deb: setup.deb.clone().unwrap_or_default(),
    };
    drop(lock);
    let run = setup.folder.join(format!("run-{}", std::process::id()));
    let shared = Mutex::new((Tally::default(), out));
    let play = |scenario: &'static Scenario, folder: &Path| {
        let (passed, text) = outcome_of(setup, scenario, folder, &materials)?;
        let (tally, out) = &mut *shared.lock().unwrap_or_else(PoisonError::into_inner);
        let _ = out.write_all(&text);
        tally.count(scenario, passed);
        Ok(passed)
    };
    let parallel = if parallelism == Parallelism::Alone { 1 } else { cores() + 1 };
    let (exclusive, others): (Vec<&Scenario>, Vec<&Scenario>) =
        scenarios.iter().partition(|scenario| scenario.setup.needs_all_cores());
    for (group, parallel) in [(others, parallel), (exclusive, 1)] {
        each(&group, parallel, |_, scenario| play(scenario, &run.join(scenario.name)).map(drop))?;
    }
    let failed = shared.lock().unwrap_or_else(PoisonError::into_inner).0.failed.clone();
    if parallelism == Parallelism::Shared && failed.len() <= REPEATED_MAX {
        let again = scenarios.iter().filter(|scenario| failed.contains(&scenario.name));
        for (number, scenario) in again.enumerate() {
            // Sockets below it have short names.
            let passed = play(scenario, &run.join(format!("again-{number}")))?;
            shared.lock().unwrap_or_else(PoisonError::into_inner).0.forget_first_try(scenario.name, passed);
        }
    }
    let (tally, _) = shared.into_inner().unwrap_or_else(PoisonError::into_inner);
    if tally.failed.is_empty() && tally.flaky.is_empty() {
        let _ = fs::remove_dir_all(&run);
    }
    Ok(tally)
}

/// Runs `scenario`. Returns whether it passed, and its report.
fn outcome_of(
    setup: &Setup,
    scenario: &Scenario,
    folder: &Path,
    materials: &Materials,
) -> Result<(bool, Vec<u8>), Failed> {
    let begun = Instant::now();
    fs::create_dir_all(folder).or_fail("the scenario's folder")?;
    let passed = run_one(setup, scenario, folder, materials)?;
    let word = if passed { "ok" } else { "FAILED" };
    let mut text = vec![];
    let _ = writeln!(text, "scenario {} ... {word} ({:.1} s)", scenario.name, begun.elapsed().as_secs_f64());
    // Measurements, and the rounds of a long scenario.
    if setup.long || BENCHES.iter().any(|bench| bench.name == scenario.name) {
        text.extend(fs::read(folder.join("scenario.log")).unwrap_or_default());
    }
    if !passed {
        // Beside the others, from wherever the node had its data, and from each host of several.
        for data in entries(folder) {
            let _ = fs::rename(data.path().join("plane.log"), folder.join("plane.log"));
        }
        for host in entries(&folder.join("hosts")) {
            let log = folder.join(host.file_name()).with_extension("log");
            let _ = fs::rename(host.path().join("mill.log"), &log);
            // Only a guest's console shows why its kernel has crashed.
            let _ = fs::rename(host.path().join("console.log"), log.with_extension("console.log"));
        }
        show_logs(folder, &mut text);
    }
    // a failed scenario leaves its logs, not its containers and images
    clear_those(folder, |name| passed || !name.ends_with(".log"));
    Ok((passed, text))
}

/// Runs each of `scenarios` in a virtual machine: another kernel, and control groups of version 2 alone.
///
/// # Errors
/// The images can't be built, or there is no such machine; scenarios' own failures are in the tally.
pub fn run_in_vm(
    setup: &Setup,
    scenarios: &[&'static Scenario],
    out: &mut (impl std::io::Write + Send),
) -> Result<Tally, Failed> {
    let (lock, storage) = prepared(setup, scenarios)?;
    let images = storage.parent().or_fail("a folder of images")?.to_owned();
    let debian = setup.folder.join(format!("debian-{IMAGES_VERSION}"));
    let kernel = vm::Kernel::fetch(&setup.folder)?;
    drop(lock);
    let run = setup.folder.join(format!("run-{}", std::process::id()));
    let kept: Vec<PathBuf> = [images, debian].into_iter().filter(|folder| folder.exists()).collect();
    let shared = Mutex::new((Tally::default(), out));
    // Each of these machines takes one core.
    each(scenarios, cores(), |number, scenario| {
        // Sockets below it have short names, and not much room for them.
        let (passed, text) = outcome_in_vm(setup, scenario, &run.join(number.to_string()), &kernel, &kept)?;
        let (tally, out) = &mut *shared.lock().unwrap_or_else(PoisonError::into_inner);
        let _ = out.write_all(text.as_bytes());
        tally.count(scenario, passed);
        Ok(())
    })?;
    let _ = fs::remove_dir_all(&run);
    Ok(shared.into_inner().unwrap_or_else(PoisonError::into_inner).0)
}

/// Runs `scenario` in a virtual machine. Returns whether it passed, and its report.
fn outcome_in_vm(
    setup: &Setup,
    scenario: &Scenario,
    folder: &Path,
    kernel: &vm::Kernel,
    kept: &[PathBuf],
) -> Result<(bool, String), Failed> {
    let scenarios = folder.join("scenarios");
    let program = std::env::current_exe().or_fail("this program")?;
    let mut command = format!("{} run --folder {}", program.display(), scenarios.display());
    let files =
        [("--mill", Some(&setup.mill)), ("--apps", Some(&setup.apps)), ("--faulty", setup.faulty.as_ref())];
    for (option, file) in files.iter().filter_map(|(option, file)| Some((option, (*file)?))) {
        command.push_str(&format!(" {option} {}", file.display()));
    }
    command.push_str(&format!(" {}", scenario.name));
    let output = vm::run(kernel, &vm::VmJob { folder, scenarios: &scenarios, kept, command: &command })?;
    let line = format!("scenario {} ... ", scenario.name);
    // The lines of the machine's start stand before it, a summary after it.
    let report = output.find(&line).and_then(|at| output.get(at..)).unwrap_or(&output).lines();
    let text: String =
        report.take_while(|line| !line.contains(" passed, ")).flat_map(|line| [line, "\n"]).collect();
    Ok((text.starts_with(&format!("{line}ok")), text))
}

/// Parts from which the scenarios' machines are built.
struct Materials {
    /// A registry's storage.
    storage: PathBuf,
    /// The same with the images of real applications.
    applications: PathBuf,
    /// A Debian, for whole machines.
    base: PathBuf,
    /// The images of virtual servers.
    stock: PathBuf,
    /// User-Mode Linux with its modules.
    guest_kernel: PathBuf,
    /// Mill's package, for the same.
    deb: PathBuf,
}

fn run_one(setup: &Setup, scenario: &Scenario, folder: &Path, materials: &Materials) -> Result<bool, Failed> {
    let log = fs::File::create(folder.join("scenario.log")).or_fail("the scenario's log")?;
    let text = |path: &Path| path.to_str().map(str::to_owned).or_fail("a path that is text");
    let mill = match (&scenario.setup, &setup.faulty) {
        (ScenarioSetup::Faulty(_), Some(faulty)) => faulty,
        (ScenarioSetup::Faulty(_), None) => {
            return Err(Failed::because("a scenario of faults wants --faulty FILE".to_owned()));
        }
        _ => &setup.mill,
    };
    let older = match scenario.setup {
        ScenarioSetup::Older(commit, _) | ScenarioSetup::OlderGuests(commit, _) => {
            setup.release(commit).or_fail(format_args!("--older DIR has no mill-{commit}"))?
        }
        _ => PathBuf::new(),
    };
    let storage = match scenario.setup {
        ScenarioSetup::Application(_) => &materials.applications,
        _ => &materials.storage,
    };
    let args = [
        scenario.name.to_owned(),
        text(folder)?,
        text(mill)?,
        text(storage)?,
        if setup.long { "long" } else { "short" }.to_owned(),
        text(match scenario.setup {
            ScenarioSetup::Stock(..) => &materials.stock,
            _ if scenario.setup.has_guests() => &materials.guest_kernel,
            _ => &materials.base,
        })?,
        text(&materials.deb)?,
        text(&older)?,
    ];
    let parent = cgroup_parent(folder);
    let status = namespaces::run_inside(&args, &parent, log)?;
    namespaces::sweep_cgroups(&parent);
    Ok(status.success())
}

/// A scenario's cgroup, named like its folder: `run-PID/STORY`.
fn cgroup_parent(folder: &Path) -> String {
    let name = |path: Option<&Path>| {
        path.and_then(Path::file_name).map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
    };
    format!("/mill-e2e-{}-{}", name(folder.parent()), name(Some(folder)))
}

/// Plays the scenario that `run_one` named, on the machine made for it.
///
/// # Errors
/// The scenario's failure.
pub fn play(args: &[String]) -> Result<(), Failed> {
    let [name, folder, mill, storage, length, base, deb, older] = args else {
        return Err(Failed::because(format!("not the arguments of a scenario: {args:?}")));
    };
    let mut known = QUICK
        .iter()
        .chain(CORE)
        .chain(FURTHER)
        .chain(ON_DOCKER)
        .chain(APPLICATIONS)
        .chain(ON_STOCK_SERVERS)
        .chain(SOAK)
        .chain(BENCHES);
    let scenario =
        known.find(|scenario| scenario.name == name).or_fail(format_args!("no scenario `{name}`"))?;
    let mut machine =
        Machine::start(Path::new(folder), Path::new(storage), Path::new(mill), length == "long")?;
    if !machine.long && !matches!(scenario.setup, ScenarioSetup::Stock(..)) {
        thread::spawn(|| {
            let_pass(SCENARIO_TIMEOUT);
            let _ = writeln!(std::io::stderr(), "the scenario didn't finish within {SCENARIO_TIMEOUT:?}");
            std::process::exit(1);
        });
    }
    match scenario.setup {
        ScenarioSetup::Machine(play) => play(&mut machine),
        ScenarioSetup::Application(play) => play(&machine),
        ScenarioSetup::Older(_, play) => play(&machine, Path::new(older)),
        ScenarioSetup::Node(play) | ScenarioSetup::Faulty(play) => play(&mut World::start(machine)?),
        ScenarioSetup::Addressed(play) => play(&mut World::start_addressed(machine)?),
        ScenarioSetup::Unmapped(play) => play(&mut World::start_unmapped(machine)?),
        ScenarioSetup::Servers(play) => {
            play(&machine, Servers::start(&machine, Path::new(base), 3)?, Path::new(deb))
        }
        ScenarioSetup::Stock(servers, play) => play(StockServers::start(&machine, Path::new(base), servers)?),
        ScenarioSetup::Guest(play) => play(&mut Guest::start(&machine, Path::new(base))?),
        ScenarioSetup::Guests(play) => {
            play(&machine, Guest::start_cluster(&machine, Path::new(base), 3, machine.mill.binary())?)
        }
        ScenarioSetup::OlderGuests(_, play) => {
            play(&machine, Guest::start_cluster(&machine, Path::new(base), 3, Path::new(older))?)
        }
        ScenarioSetup::Booted(play) => {
            play(&machine, SystemdMachine::start(Path::new(folder), Path::new(base))?, Path::new(deb))
        }
    }
}

/// Removes what runs left that were killed: their folders are named by process, and that process is gone.
fn clear_dead_runs(folder: &Path) {
    for entry in fs::read_dir(folder).into_iter().flatten().filter_map(Result::ok) {
        let name = entry.file_name();
        let pid = name.to_str().and_then(|name| name.strip_prefix("run-"));
        if pid.is_some_and(|pid| !Path::new("/proc").join(pid).exists()) {
            for scenario in fs::read_dir(entry.path()).into_iter().flatten().filter_map(Result::ok) {
                namespaces::sweep_cgroups(&cgroup_parent(&scenario.path()));
            }
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

/// Returns the entries of a folder, if it exists.
fn entries(folder: &Path) -> impl Iterator<Item = fs::DirEntry> {
    fs::read_dir(folder).into_iter().flatten().flatten()
}

/// The scenario's own comes last: it ends with what was expected.
fn show_logs(folder: &Path, out: &mut impl std::io::Write) {
    let others = ["scenario.log", "plane.log", "containerd.log", "registry.log"];
    let mut shown: Vec<PathBuf> = entries(folder).map(|entry| entry.path()).collect();
    shown.retain(|path| path.extension().is_some_and(|end| end == "log"));
    shown.retain(|path| !others.iter().any(|other| path.ends_with(other)));
    shown.sort();
    for path in shown.into_iter().chain([folder.join("scenario.log")]) {
        let Ok(text) = fs::read_to_string(&path) else { continue };
        let lines: Vec<&str> = text.lines().collect();
        let _ = writeln!(out, "  --- the end of {}", path.display());
        for line in lines.iter().skip(lines.len().saturating_sub(LINES_SHOWN)) {
            let _ = writeln!(out, "  {line}");
        }
    }
}
