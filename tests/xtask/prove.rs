//! Runs the tests: `cargo prove`, the checks that CI adds, and the long run.

use std::env;
use std::process::ExitCode;
use std::time::Instant;

use crate::code_size;
use crate::deb;
use crate::debian;
use crate::dist;
use crate::inputs::Check;
use crate::install;
use crate::lint::{advisories, static_checks};
use crate::multipath;
use crate::prerequisites::is_there;
use crate::previous_version::{self, RELEASES};
use crate::room;
use crate::shell::{CommandError, Shell, say};
use crate::tally::{Outcome, Tally, counted, whole};
use crate::workspace::{Profile, SELECTION, Workspace, host};

/// The simulation of `cargo prove`: its first seeds, and those that once found a bug.
const SHORT_SIMULATION: [&str; 6] = ["--seeds", "20", "--clusters", "20", "--mirrors", "20"];

/// The seeds that CI adds, from [`first_seed`] on. A change that breaks something shows within the first hundreds.
const LONGER_SIMULATION: [&str; 6] = ["--seeds", "480", "--clusters", "140", "--mirrors", "140"];

/// Scenarios that depend on the kernel. They run once more on Debian's, with control groups of version 2 alone.
const ON_DEBIANS_KERNEL: [&str; 7] = [
    "deploy_hello",
    "some_mapped_ports",
    "usage_and_ailments",
    "killed_parts",
    "memory_pressure",
    "three_machines",
    "private_network",
];

/// Builds Mill and runs its tests. It builds no other tool, target or release.
pub(crate) fn prove(house: &Workspace) -> Result<ExitCode, CommandError> {
    install::must_be_root()?;
    let begun = Instant::now();
    let mut tally = Tally::default();
    room::make(house);
    tally.step("install", || install::for_tests().map(|()| Outcome::passed()));
    tally.step("build", || {
        house.build(&["--bins", "--tests"])?;
        house.build_for_scenarios().map(|()| Outcome::passed())
    });
    tally.step("tests", || tests(house));
    tally.step("simulation", || counted(sim(house).args(SHORT_SIMULATION)));
    tally.step("scenarios", || counted(runner(house, Profile::Dev, "run")?.args(["quick"])));
    Ok(code(tally.close(begun)))
}

/// Runs the checks that CI adds to [`prove`].
pub(crate) fn ci(house: &Workspace) -> Result<ExitCode, CommandError> {
    install::must_be_root()?;
    let begun = Instant::now();
    let mut tally = Tally::default();
    tally.step("install", || install::all(house).map(|()| Outcome::passed()));
    tally.step("build", || {
        house.build(&["--bins"])?;
        house.build_for_scenarios().map(|()| Outcome::passed())
    });
    tally.step("code size", || code_size::check(house).map(Outcome::all_of));
    tally.step("package", || deb::of_scenarios(house, Profile::Dev).map(|()| Outcome::passed()));
    static_checks(house, &mut tally);
    tally.step("simulation", || {
        let simulation = Check { name: "simulation", package: "mill-sim", targets: &[] };
        let seeds = sim(house).args(["--from", &first_seed(house).to_string()]).args(LONGER_SIMULATION);
        simulation.run_if_changed(house, || counted(seeds))
    });
    if !multipath::is_enabled() {
        tally.step("multipath", || {
            let drivers = Check { name: "multipath", package: "mill-drivers-machine", targets: &[] };
            drivers.run_if_changed(house, || multipath::test_in_vm(house))
        });
    }
    let releases = previous_version::untested(house)?;
    if !releases.is_empty() {
        tally.step("old releases", || previous_version::build(house, releases).map(|()| Outcome::passed()));
    }
    tally.step("scenarios", || counted(runner(house, Profile::Dev, "run")?.args(["--due"])));
    tally.step("demo", || whole(demo(house)));
    Ok(code(tally.close(begun)))
}

/// Runs everything that is too slow for CI, and the long forms of the scenarios.
pub(crate) fn prove_long(house: &Workspace) -> Result<ExitCode, CommandError> {
    install::must_be_root()?;
    let begun = Instant::now();
    let mut tally = Tally::default();
    room::make(house);
    tally.step("install", || install::all(house).map(|()| Outcome::passed()));
    tally.step("build", || {
        house.build_for_scenarios()?;
        house.release_build().run().map(|()| Outcome::passed())
    });
    tally.step("package", || deb::of_scenarios(house, Profile::Release).map(|()| Outcome::passed()));
    tally.step("release", || dist::run(house, &[]).map(|()| Outcome::passed()));
    tally.step("rustdoc", || {
        let doc = house.cargo().args(["doc", "--no-deps", "--quiet"]).args(SELECTION);
        whole(doc.env("RUSTDOCFLAGS", "-D warnings"))
    });
    tally.step("advisories", || advisories(house));
    tally.step("old releases", || previous_version::build(house, &RELEASES).map(|()| Outcome::passed()));
    tally.step("address sanitizer", || sanitized(house));
    tally.step("scenarios", || {
        install::for_peers()?;
        counted(runner(house, Profile::Release, "run")?.args(["--long", "all"]))
    });
    tally.step("scenarios on Debian's kernel", || {
        install::for_machines()?;
        counted(runner(house, Profile::Release, "run")?.args(["--vm"]).args(ON_DEBIANS_KERNEL))
    });
    tally.step("bench", || benches(house));
    Ok(code(tally.close(begun)))
}

pub(crate) fn check(house: &Workspace) -> Result<ExitCode, CommandError> {
    let begun = Instant::now();
    let mut tally = Tally::default();
    tally.step("install", || install::all(house).map(|()| Outcome::passed()));
    static_checks(house, &mut tally);
    tally.step("tidy", || counted(house.cargo().args(["test", "--test", "all", "tidy"]).args(SELECTION)));
    Ok(code(tally.close(begun)))
}

/// The tour, once more while it runs, and its end: with a network, a `/run` and a BPF file system of its own, so that it
/// neither finds nor leaves anything.
fn demo(house: &Workspace) -> Shell {
    let script = "(umount -l /sys/fs/bpf || true) 2> /dev/null; mount -t tmpfs tmpfs /run && ip link set lo up && \
                  \"$0\" demo && \"$0\" demo && \"$0\" demo stop";
    Shell::new("unshare")
        .args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-c", script])
        .args([&house.xtask])
        .env("MILL_DEMO_DIR", &house.target.join("demo-proved").to_string_lossy())
        .env("MILL_CGROUP_PARENT", "/mill-demo-proved")
        .env("CARGO_NET_OFFLINE", "true")
}

/// Unit, golden, cluster and tidy tests: by cargo-nextest where there is one, which runs and bounds each by itself.
fn tests(house: &Workspace) -> Result<Outcome, CommandError> {
    let nextest = Shell::new("cargo").args(["nextest", "--version"]).succeeds();
    let (program, rest): (&[&str], &[&str]) = match nextest {
        true => (&["nextest", "run"], &["--no-fail-fast", "--no-tests=fail"]),
        false => (&["test", "--bins", "--lib", "--tests"], &["--no-fail-fast"]),
    };
    let cargo = house.cargo().args(program).args(SELECTION).args(rest);
    if multipath::is_enabled() {
        return counted(cargo);
    }

    say("skipped: this machine has Multipath TCP turned off. `cargo xtask ci` tests it in a virtual machine");
    counted(cargo.args(["--", "--skip", multipath::TESTS]))
}

pub(crate) fn scenarios(house: &Workspace, names: &[&str]) -> Result<ExitCode, CommandError> {
    if names == ["list"] {
        house.build(&["--quiet", "--bin", "mill-e2e"])?;
        Shell::new(house.runner()).args(names).run()?;
        return Ok(ExitCode::SUCCESS);
    }
    let (suite, names) = match names.iter().position(|name| *name == "--debian") {
        Some(at) => {
            let others = names.iter().take(at).chain(names.iter().skip(at + 2));
            (Some(names.get(at + 1).copied().unwrap_or_default()), others.copied().collect())
        }
        None => (None, names.to_vec()),
    };
    install::must_be_root()?;
    install::packages()?;
    house.build_for_scenarios()?;
    // An emulated CPU is too slow for the partly optimized build.
    let is_emulated = names.iter().any(|name| ["--vm", "stock_debian", "stock_failover"].contains(name));
    let profile = if is_emulated {
        house.release_build().run()?;
        Profile::Release
    } else {
        Profile::Dev
    };

    if names.iter().any(|name| *name == "all" || name.starts_with("rolling_upgrade")) {
        previous_version::build(house, &RELEASES)?;
    }
    deb::of_scenarios(house, profile)?;
    if is_emulated && suite.is_none() {
        install::for_machines()?;
    }
    let program = match suite {
        Some(suite) => debian::within(house, suite, &house.runner())?,
        None => local_runner(house)?,
    };
    Ok(code(with_setup(program, house, profile, "run")?.args(names).status()?.success()))
}

pub(crate) fn soak(house: &Workspace, minutes: &str) -> Result<ExitCode, CommandError> {
    install::must_be_root()?;
    install::packages()?;
    house.build_for_scenarios()?;
    house.release_build().run()?;

    say(&format!("to watch it: tail -f {}/e2e/run-*/soak/scenario.log", house.target.display()));
    let runner = runner(house, Profile::Release, "soak")?.args(["--long"]);
    Ok(code(runner.env("MILL_SOAK_MINUTES", minutes).status()?.success()))
}

pub(crate) fn bench(house: &Workspace, names: &[&str]) -> Result<ExitCode, CommandError> {
    install::must_be_root()?;
    install::packages()?;
    if names.is_empty() {
        return benches(house).map(|_| ExitCode::SUCCESS);
    }
    install::for_peers()?;
    house.build_for_scenarios()?;
    house.release_build().run()?;
    let names = names.iter().map(|name| format!("bench_{}", name.trim_start_matches("bench_")));
    Ok(code(bench_runner(house)?.args(names).status()?.success()))
}

fn bench_runner(house: &Workspace) -> Result<Shell, CommandError> {
    let mut path = install::path_with_compose(house)?.unwrap_or_else(|| env::var("PATH").unwrap_or_default());
    for directory in install::peers_from_conda(house)? {
        path = format!("{path}:{}", directory.display());
    }
    Ok(runner(house, Profile::Release, "bench")?.env("PATH", &path).args(["--long"]))
}

/// Measures the release build beside its peers, then single parts of Mill by the examples of their crates.
fn benches(house: &Workspace) -> Result<Outcome, CommandError> {
    install::for_peers()?;
    house.build_for_scenarios()?;
    house.release_build().run()?;
    bench_runner(house)?.run()?;
    let example = |package: &str, name: &str| {
        let cargo = house.cargo().args(["run", "--locked", "--quiet", "--release", "--package"]);
        cargo.args([package, "--example", name, "--", "--long"])
    };
    let disk = house.target.join("bench");
    example("mill-sim", "placements").run()?;
    example("mill-sim", "appends").args([&disk]).run()?;
    example("mill-sim", "gossip").run()?;
    example("mill-tests", "proposals").args([&disk]).run()?;
    example("mill-tests", "looks").run()?;
    Ok(Outcome::passed())
}

pub(crate) fn multipath(house: &Workspace) -> Result<ExitCode, CommandError> {
    install::must_be_root()?;
    install::packages()?;
    Ok(code(multipath::test_in_vm(house)?.is_success()))
}

pub(crate) fn asan(house: &Workspace) -> Result<ExitCode, CommandError> {
    install::packages()?;
    let mut tally = Tally::default();
    let begun = Instant::now();
    tally.step("address sanitizer", || sanitized(house));
    Ok(code(tally.close(begun)))
}

/// The state machine's tests under AddressSanitizer: a library that it rests on has corrupted memory before. The stable
/// toolchain has the sanitizer's runtime, and asks for this variable before it uses it.
fn sanitized(house: &Workspace) -> Result<Outcome, CommandError> {
    let target = house.target.join("asan");
    let tests = ["test", "--locked", "--lib", "--package", "mill-fsm", "--target", &host()?, "--target-dir"];
    let cargo = house.cargo().args(tests).args([target]);
    counted(cargo.env("RUSTC_BOOTSTRAP", "1").env("RUSTFLAGS", "-Zsanitizer=address"))
}

pub(crate) fn simulation(house: &Workspace, args: &[&str]) -> Result<ExitCode, CommandError> {
    install::packages()?;
    house.build(&["--quiet", "--bin", "mill-sim"])?;
    Ok(code(sim(house).args(args).status()?.success()))
}

/// Derives a seed from the commit's hash, so that each commit plays other runs and a failure can be repeated.
fn first_seed(house: &Workspace) -> u64 {
    let hash = house.commit("%H").unwrap_or_default();
    hash.get(..8).and_then(|digits| u64::from_str_radix(digits, 16).ok()).unwrap_or_default()
}

fn sim(house: &Workspace) -> Shell {
    Shell::new(house.target.join("debug/mill-sim")).within(&house.top)
}

/// The runner of scenarios and benchmarks, for the `mill` of a profile.
fn runner(house: &Workspace, profile: Profile, what: &str) -> Result<Shell, CommandError> {
    with_setup(local_runner(house)?, house, profile, what)
}

fn local_runner(house: &Workspace) -> Result<Shell, CommandError> {
    let runner = Shell::new(house.runner());
    // `cargo prove` installs no Docker, and then needs no Compose.
    let path = if is_there("dockerd") { install::path_with_compose(house)? } else { None };
    Ok(match path {
        Some(path) => runner.env("PATH", &path),
        None => runner,
    })
}

/// Adds the runner's arguments to a command that starts it.
fn with_setup(runner: Shell, house: &Workspace, profile: Profile, what: &str) -> Result<Shell, CommandError> {
    let shell = runner
        .args([what, "--mill"])
        .args([house.mill(profile)])
        .args(["--faulty"])
        .args([house.mill(Profile::Dev)])
        .args(["--older"])
        .args([previous_version::directory(house)])
        .args(["--apps"])
        .args([house.apps()?])
        .args(["--folder"])
        .args([house.target.join("e2e")])
        .args(["--deb"])
        .args([deb::path(house, profile)]);
    Ok(shell)
}

fn code(good: bool) -> ExitCode {
    if good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
