//! The project's own commands: `cargo demo`, `cargo prove`, `cargo xtask …`.
//!
//! Needs std alone, since it installs what everything else needs.

use std::io::Write as _;
use std::process::ExitCode;

mod bpf;
mod code_size;
mod deb;
mod debian;
mod demo;
mod dist;
mod failures;
mod guard;
mod inputs;
mod install;
mod lint;
mod multipath;
mod portable;
mod prerequisites;
mod previous_version;
mod prove;
mod room;
mod shell;
mod slowest;
mod tally;
mod workspace;

use shell::CommandError;
use workspace::Workspace;

const USAGE: &str = "\
cargo demo                  a tour of Mill on this machine; leaves it running
cargo demo stop             ends what the tour left running
cargo prove                 builds Mill; runs its tests, a short simulation and the quick scenarios

cargo xtask install         installs the packages that a build and `cargo test` need
cargo xtask ci              the checks that CI adds to `cargo prove`: linters, more seeds and scenarios, the demo
cargo xtask check           format, lints, licences, documentation, the rules of the house: no tests of rooms
cargo xtask portable        lints the client for macOS and Windows
cargo xtask e2e [NAME…]     end-to-end scenarios: the core set, `quick`, `all`, or names that `cargo xtask e2e list` prints;
                            with --vm on Debian's own kernel, with control groups of version 2 alone;
                            with --debian NAME in another release, such as trixie, with its containerd
cargo xtask multipath       the tests of Multipath TCP in a virtual machine, for hosts that turn it off
cargo xtask asan            the state machine's tests under AddressSanitizer
cargo xtask sim [ARGS…]     the simulation; --seeds N, --seed S
cargo xtask soak [MINUTES]  three nodes with PostgreSQL on DRBD, through operations and faults; default: 120 minutes
cargo xtask bpf             builds the programs for the kernel; needs clang and llvm
cargo xtask deb             Mill's Debian package, of a release build; with --target aarch64-unknown-linux-gnu for arm64
cargo xtask dist            a release in target/dist: archives, packages, checksums, install.sh;
                            --url URL is where it will be published, --binaries DIR has TARGET/mill of each target
cargo xtask bench [NAME…]   measurements beside the peers, printed: all, or some such as `ingress`
cargo xtask prove-long      everything else: all scenarios, Debian's kernel, measurements: two hours
";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    let done = Workspace::find().and_then(|house| run(&house, &words));
    done.unwrap_or_else(|trouble| {
        let _ = writeln!(std::io::stderr(), "\n{trouble}");
        ExitCode::FAILURE
    })
}

fn run(house: &Workspace, words: &[&str]) -> Result<ExitCode, CommandError> {
    match words {
        ["demo"] => demo::run(house).map(|()| ExitCode::SUCCESS),
        ["demo", "stop"] => demo::stop(house).map(|()| ExitCode::SUCCESS),
        [guard::COMMAND, ..] => guard::watch(house).map(|()| ExitCode::SUCCESS),
        ["prove"] => prove::prove(house),
        ["prove-long"] => prove::prove_long(house),
        ["check"] => prove::check(house),
        ["portable"] => portable::check(house).map(|()| ExitCode::SUCCESS),
        ["ci"] => prove::ci(house),
        ["install"] => install::for_tests().map(|()| ExitCode::SUCCESS),
        ["e2e", names @ ..] => prove::scenarios(house, names),
        ["multipath"] => prove::multipath(house),
        ["asan"] => prove::asan(house),
        ["sim", args @ ..] => prove::simulation(house, args),
        ["soak"] => prove::soak(house, "120"),
        ["soak", minutes] if minutes.parse::<u32>().is_ok() => prove::soak(house, minutes),
        ["bpf"] => bpf::build(house).map(|()| ExitCode::SUCCESS),
        ["deb"] => deb::release(house).map(|()| ExitCode::SUCCESS),
        ["deb", "--target", target] => deb::release_for(house, target).map(|()| ExitCode::SUCCESS),
        ["dist", options @ ..] => dist::run(house, options).map(|()| ExitCode::SUCCESS),
        ["bench", names @ ..] => prove::bench(house, names),
        _ => Err(CommandError::Usage(USAGE)),
    }
}
