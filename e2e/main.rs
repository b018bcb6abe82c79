//! `mill-e2e`: runs scenarios, lists them, or fills a registry with their images.

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use mill_e2e::bench::BENCHES;
use mill_e2e::harness::rotation::Results;
use mill_e2e::harness::runner::{self, Parallelism, Setup};
use mill_e2e::harness::{Context as _, Failed, containerd, images, namespaces, vm};
use mill_e2e::scenarios::{
    ADOPTION, APPLICATIONS, CORE, FURTHER, NFS, ON_DOCKER, ON_STOCK_SERVERS, QUICK, SOAK, Scenario,
    ScenarioSetup, has_docker_compose,
};

const USAGE: &str = "\
mill-e2e list
    the names of all scenarios
mill-e2e run --mill FILE --apps FILE --folder DIR [--faulty FILE] [--older DIR] [--deb FILE] [--long] [--vm]
             [--due | NAME… | quick | all]
    runs the scenarios of these names, some at a time; without a name the core set;
    --due adds other scenarios: those that have failed, whose code has changed, or that passed longest ago;
    one that fails is run once more, alone;
    with --vm in a virtual machine: Debian's own kernel, control groups of version 2 alone
mill-e2e bench …
    measures in the same way, one after the other, and prints the results;
    MILL_E2E_MINIO=PROGRAM   shop_returns_from_its_store uses this MinIO as its store, not a directory
    MILL_BENCH_NODES=3,20    bench_cluster measures only deploys, on clusters of these sizes
    MILL_BENCH_JOURNALS=DIR  bench_cluster saves the journals and events of N nodes in DIR/journals-N
    MILL_BENCH_FILES=1000    bench_backups measures only volumes with so many files
    MILL_BENCH_ROWS=1kb,h2   bench_ingress measures only these rows
mill-e2e soak … --long
    runs three nodes through operations and faults, for MILL_SOAK_MINUTES
mill-e2e vm --folder DIR PROGRAM [ARGUMENT…]
    runs a program in a virtual machine with Debian's kernel, and prints its output
mill-e2e images --apps FILE --folder DIR --registry HOST:PORT
    builds the images of the test programs and pushes them
";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let rest = args.get(1..).unwrap_or_default();
    let done = match args.first().map(String::as_str) {
        Some(namespaces::INIT) => namespaces::init(rest).map(ExitCode::from),
        Some(namespaces::PLAY) => runner::play(rest).map(|()| ExitCode::SUCCESS),
        Some("list") => list(),
        Some("run") => {
            run(rest, &[CORE, QUICK, FURTHER, APPLICATIONS, ON_DOCKER, ON_STOCK_SERVERS], Parallelism::Shared)
        }
        Some("bench") => run(rest, &[BENCHES], Parallelism::Alone),
        Some("soak") => run(rest, &[SOAK], Parallelism::Alone),
        Some("vm") => run_in_vm(rest),
        Some("images") => push_images(rest),
        _ => Err(Failed::because(format!("usage:\n{USAGE}"))),
    };
    done.unwrap_or_else(|failed| {
        let _ = writeln!(io::stderr(), "{failed}");
        ExitCode::FAILURE
    })
}

fn list() -> Result<ExitCode, Failed> {
    for (heading, scenarios) in [
        ("quick set:", QUICK),
        ("core set:", CORE),
        ("in turns:", FURTHER),
        ("real applications:", APPLICATIONS),
        ("virtual servers:", ON_STOCK_SERVERS),
        ("on Docker:", ON_DOCKER),
    ] {
        writeln!(io::stdout(), "{heading}").or_fail("stdout")?;
        for scenario in scenarios {
            writeln!(io::stdout(), "  {}", scenario.name).or_fail("stdout")?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs scenarios of `known`, whose first part is run if no name is given.
fn run(args: &[String], known: &[&'static [Scenario]], parallelism: Parallelism) -> Result<ExitCode, Failed> {
    let options = Options::parse(args)?;
    let setup = Setup {
        mill: options.mill.or_fail("--mill FILE is missing")?,
        apps: options.apps.or_fail("--apps FILE is missing")?,
        faulty: options.faulty,
        older: options.older,
        deb: options.deb,
        folder: options.folder.or_fail("--folder DIR is missing")?,
        long: options.long,
    };
    let mut scenarios = if options.due { Results::read(&setup.folder)?.due() } else { vec![] };
    scenarios.extend(chosen(&options.names, known)?);
    if options.names.is_empty() || options.names == ["all"] {
        let lacks_requirement = |scenario: &mut &Scenario| match scenario.setup {
            _ if scenario.setup.has_guests() && !cfg!(target_arch = "x86_64") => true,
            ScenarioSetup::Older(commit, _) | ScenarioSetup::OlderGuests(commit, _) => {
                setup.release(commit).is_none()
            }
            // Its emulated machines need the cores to themselves.
            ScenarioSetup::Stock(..) => true,
            _ => scenario.name == NFS.name && !options.vm,
        };
        for Scenario { name, .. } in scenarios.extract_if(.., lacks_requirement) {
            let flag = if *name == NFS.name { " --vm" } else { "" };
            writeln!(io::stdout(), "skipped: run it with `cargo xtask e2e{flag} {name}`")
                .or_fail("stdout")?;
        }
    }
    if (options.due || options.names == ["all"]) && !has_docker_compose() {
        let needs_compose = |name| ON_DOCKER.iter().chain([&ADOPTION]).any(|other| other.name == name);
        for Scenario { name, .. } in scenarios.extract_if(.., |it| needs_compose(it.name)) {
            writeln!(io::stdout(), "skipped: {name} needs Docker Compose 2 or later as `docker-compose`")
                .or_fail("stdout")?;
        }
    }
    writeln!(io::stdout(), "containerd {}", containerd::version()?).or_fail("stdout")?;
    let tally = match options.vm {
        true => runner::run_in_vm(&setup, &scenarios, &mut io::stdout())?,
        false => runner::run(&setup, &scenarios, parallelism, &mut io::stdout())?,
    };
    Results::read(&setup.folder)?.record(&scenarios, &tally)?;
    for name in &tally.flaky {
        writeln!(io::stdout(), "flaky: {name} failed beside others and passed alone").or_fail("stdout")?;
    }
    let failed = tally.failed.len();
    writeln!(io::stdout(), "{} passed, {failed} failed", tally.passed).or_fail("stdout")?;
    Ok(if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn chosen(names: &[String], known: &[&'static [Scenario]]) -> Result<Vec<&'static Scenario>, Failed> {
    let all = || known.iter().copied().flatten();
    match names {
        [] => Ok(known.first().copied().unwrap_or_default().iter().collect()),
        [name] if name == "quick" => Ok(QUICK.iter().collect()),
        [name] if name == "all" => Ok(all().collect()),
        names => names
            .iter()
            .map(|name| {
                let scenario = all().find(|scenario| scenario.name == name);
                scenario.or_fail(format_args!("no scenario `{name}`; `mill-e2e list` names them"))
            })
            .collect(),
    }
}

fn run_in_vm(args: &[String]) -> Result<ExitCode, Failed> {
    let (folder, command) = match args {
        [flag, folder, command @ ..] if flag == "--folder" && !command.is_empty() => (folder, command),
        _ => return Err(Failed::because(format!("usage:\n{USAGE}"))),
    };
    let (has_succeeded, output) = vm::run_program(&std::path::absolute(folder).or_fail(folder)?, command)?;
    write!(io::stdout(), "{output}").or_fail("stdout")?;
    Ok(if has_succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn push_images(args: &[String]) -> Result<ExitCode, Failed> {
    let options = Options::parse(args)?;
    let folder = options.folder.or_fail("--folder DIR is missing")?;
    let apps = options.apps.or_fail("--apps FILE is missing")?;
    images::push_ours(&folder, &apps, options.registry.or_fail("--registry HOST:PORT is missing")?)?;
    Ok(ExitCode::SUCCESS)
}

#[derive(Default)]
struct Options {
    mill: Option<PathBuf>,
    apps: Option<PathBuf>,
    faulty: Option<PathBuf>,
    older: Option<PathBuf>,
    deb: Option<PathBuf>,
    folder: Option<PathBuf>,
    registry: Option<SocketAddr>,
    due: bool,
    long: bool,
    vm: bool,
    names: Vec<String>,
}

impl Options {
    fn parse(args: &[String]) -> Result<Self, Failed> {
        let mut options = Self::default();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let mut value = || args.next().or_fail(format_args!("{arg} lacks its value"));
            // programs are run from other directories
            let absolute = |path: &String| std::path::absolute(path).or_fail(path);
            match arg.as_str() {
                "--mill" => options.mill = Some(absolute(value()?)?),
                "--apps" => options.apps = Some(absolute(value()?)?),
                "--faulty" => options.faulty = Some(absolute(value()?)?),
                "--older" => options.older = Some(absolute(value()?)?),
                "--deb" => options.deb = Some(absolute(value()?)?),
                "--folder" => options.folder = Some(absolute(value()?)?),
                "--registry" => options.registry = Some(value()?.parse().or_fail("--registry")?),
                "--due" => options.due = true,
                "--long" => options.long = true,
                "--vm" => options.vm = true,
                name if !name.starts_with('-') => options.names.push(name.to_owned()),
                unknown => return Err(Failed::because(format!("no option {unknown}; usage:\n{USAGE}"))),
            }
        }
        if options.due && !options.names.is_empty() {
            return Err(Failed::because("give either --due or scenario names"));
        }
        Ok(options)
    }
}
