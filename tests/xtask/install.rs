//! Installs the packages that a fresh machine lacks, with apt-get.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use crate::prerequisites::{NEEDED_FOR_DEMO, NEEDED_FOR_TESTS, is_there};
use crate::shell::{CommandError, PathContext as _, Shell, say};
use crate::workspace::Workspace;

/// A program or file, and the Debian package that has it.
const NEEDED_TO_BUILD: &[(&str, &str)] = &[
    ("cc", "gcc"),
    ("cmake", "cmake"),
    ("make", "make"),
    ("protoc", "protobuf-compiler"),
    ("/usr/include/stdlib.h", "libc6-dev"),
];

/// The same for building for arm64, and for running the result, which writes its own package.
const NEEDED_FOR_ARM: &[(&str, &str)] = &[
    ("aarch64-linux-gnu-gcc", "gcc-aarch64-linux-gnu"),
    ("aarch64-linux-gnu-g++", "g++-aarch64-linux-gnu"),
    ("/usr/aarch64-linux-gnu/include/stdlib.h", "libc6-dev-arm64-cross"),
    ("qemu-aarch64", "qemu-user"),
];

/// The same for the linters, and for the scenarios outside the quick set.
const NEEDED_FOR_CI: &[(&str, &str)] = &[
    ("shellcheck", "shellcheck"),
    ("python3", "python3-venv"),
    ("named", "bind9"),
    ("socat", "socat"),
    ("prometheus", "prometheus"),
    ("strace", "strace"),
    // the console and the dashboard
    ("tmux", "tmux"),
    ("chromedriver", "chromium-driver"),
    ("/usr/share/fonts/truetype/dejavu/DejaVuSans.ttf", "fonts-dejavu-core"),
    // shells that complete, the manual
    ("zsh", "zsh"),
    ("fish", "fish"),
    ("groff", "groff-base"),
    ("man", "man-db"),
    ("bpftool", "bpftool"),
    // whole machines under systemd
    ("mmdebstrap", "mmdebstrap"),
    ("systemd-nspawn", "systemd-container"),
    ("dpkg-deb", "dpkg"),
    ("dockerd", "docker.io"),
    // guests in User-Mode Linux
    ("modprobe", "kmod"),
    ("dmsetup", "dmsetup"),
];

/// Packages that releases after Debian 12 have split off, or have in a version that is new enough.
const AFTER_DEBIAN_12: [&str; 4] = ["virtiofsd", "docker-cli", "docker-buildx", "docker-compose"];

/// Programs that emulate a machine and list the modules of its kernel, with their packages.
const NEEDED_FOR_QEMU: &[(&str, &str)] = &[
    ("qemu-system-x86_64", "qemu-system-x86"),
    ("/usr/lib/qemu/virtiofsd", "qemu-system-common"),
    ("depmod", "kmod"),
];

/// Programs that scenarios use in such a machine.
const NEEDED_FOR_MACHINES: &[(&str, &str)] =
    &[("dpkg-scanpackages", "dpkg-dev"), ("mount.nfs", "nfs-common"), ("rpc.nfsd", "nfs-kernel-server")];

/// Programs that Mill is compared with, and the measuring tools, with their packages.
const NEEDED_FOR_PEERS: &[(&str, &str)] = &[
    ("etcd", "etcd-server"),
    ("wireguard-go", "wireguard-go"),
    ("wg", "wireguard-tools"),
    ("iperf3", "iperf3"),
    ("ping", "iputils-ping"),
    ("wrk", "wrk"),
    ("h2load", "nghttp2-client"),
    ("nginx", "nginx-light"),
    ("/usr/lib/nginx/modules/ngx_stream_module.so", "libnginx-mod-stream"),
    ("haproxy", "haproxy"),
    ("caddy", "caddy"),
    ("knotd", "knot"),
    ("dnsperf", "dnsperf"),
];

/// Pinned version of cargo-deny. A newer one may add complaints that were not reviewed yet.
const CARGO_DENY: &str = "0.20.2";

/// Pinned version of Schemathesis, which sends all kinds of requests to the API. A newer version sends different
/// ones.
const SCHEMATHESIS: &str = "4.32.5";

/// Pinned version of actionlint, which checks GitHub workflows. Debian has none.
const ACTIONLINT: &str = "1.7.12";

/// Pinned version of Docker Compose, for a machine without one. Debian 12 has only version 1.
const COMPOSE: &str = "5.5.1";

/// Pinned versions of the peers that Debian lacks.
const PEERS_FROM_CONDA: [(&str, &str); 2] = [("nomad", "1.11.3"), ("traefik", "3.7.1")];

/// Number of attempts to run apt-get while another process holds its lock, and the pause between them.
const ATTEMPTS: usize = 30;
const BETWEEN_ATTEMPTS: Duration = Duration::from_secs(5);

/// A script whose presence keeps packages from starting their services (invoke-rc.d(8)).
const NO_SERVICES: &str = "/usr/sbin/policy-rc.d";

/// Installs what is missing; says nothing if nothing is.
pub(crate) fn all(house: &Workspace) -> Result<(), CommandError> {
    packages()?;
    components()?;
    cargo_deny(house)?;
    schemathesis(house)
}

/// Installs the packages of all scenarios and linters, but builds no tool.
pub(crate) fn packages() -> Result<(), CommandError> {
    for_tests()?;
    missing_of(NEEDED_FOR_CI)?;
    // Debian 12's docker.io has brought it.
    missing_of(&[("docker", "docker-cli")])
}

/// Installs what is missing for `cargo prove` and `cargo test`.
pub(crate) fn for_tests() -> Result<(), CommandError> {
    for_demo()?;
    missing_of(NEEDED_FOR_TESTS)
}

/// Installs what is missing to build Mill and run the demo.
pub(crate) fn for_demo() -> Result<(), CommandError> {
    to_build()?;
    missing_of(NEEDED_FOR_DEMO)
}

/// Installs what is missing to build Mill.
pub(crate) fn to_build() -> Result<(), CommandError> {
    missing_of(NEEDED_TO_BUILD)
}

/// Installs what is missing to build the package for arm64.
pub(crate) fn for_arm() -> Result<(), CommandError> {
    missing_of(NEEDED_FOR_ARM)
}

/// Returns the packages that scenarios need in a release of Debian after 12.
pub(crate) fn packages_of_scenarios() -> impl Iterator<Item = &'static str> {
    NEEDED_FOR_DEMO
        .iter()
        .chain(NEEDED_FOR_TESTS)
        .chain(NEEDED_FOR_CI)
        .chain(NEEDED_FOR_QEMU)
        .chain(NEEDED_FOR_MACHINES)
        .map(|(_, package)| *package)
        .chain(AFTER_DEBIAN_12)
}

/// Installs what is missing to run scenarios on another kernel.
pub(crate) fn for_machines() -> Result<(), CommandError> {
    for_qemu()?;
    missing_of(NEEDED_FOR_MACHINES)
}

/// Installs what is missing to boot another kernel.
pub(crate) fn for_qemu() -> Result<(), CommandError> {
    missing_of(NEEDED_FOR_QEMU)
}

/// Installs what is missing to measure Mill beside its peers.
pub(crate) fn for_peers() -> Result<(), CommandError> {
    missing_of(NEEDED_FOR_PEERS)
}

fn missing_of(needed: &'static [(&'static str, &'static str)]) -> Result<(), CommandError> {
    let missing: Vec<_> = needed.iter().filter(|(needed, _)| !is_there(needed)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    if !is_there("apt-get") {
        return Err(CommandError::NoPackages {
            programs: missing.iter().map(|(needed, _)| *needed).collect(),
        });
    }
    must_be_root()?;
    let mut names: Vec<&str> = missing.iter().map(|(_, package)| *package).collect();
    names.dedup();
    say(&format!("installing {}", names.join(" ")));
    apt_get(&["update", "--quiet=2"])?;
    let quiet = Quiet::begin()?;
    let installed =
        apt_get(&[&["install", "--yes", "--quiet=2", "--no-install-recommends"], &names[..]].concat());
    drop(quiet);
    installed
}

/// While it lives, packages that are installed start no service.
struct Quiet {
    ours: bool,
}

impl Quiet {
    fn begin() -> Result<Self, CommandError> {
        use std::os::unix::fs::PermissionsExt as _;
        let path = Path::new(NO_SERVICES);
        if path.exists() {
            return Ok(Self { ours: false });
        }
        fs::write(path, "#!/bin/sh\nexit 101\n").about(path)?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).about(path)?;
        Ok(Self { ours: true })
    }
}

impl Drop for Quiet {
    fn drop(&mut self) {
        if self.ours {
            let _ = fs::remove_file(NO_SERVICES);
        }
    }
}

/// Runs apt-get; waits while another one is at work.
fn apt_get(args: &[&str]) -> Result<(), CommandError> {
    for attempt in 1.. {
        let shell = Shell::new("apt-get").args(["-o", "DPkg::Lock::Timeout=300"]).args(args);
        let program = shell.shown().to_owned();
        let (status, lines) = shell.env("DEBIAN_FRONTEND", "noninteractive").watch()?;
        let locked =
            lines.iter().any(|line| line.contains("Could not get lock") || line.contains("Unable to lock"));
        if status.success() {
            return Ok(());
        }
        if !locked || attempt >= ATTEMPTS {
            return Err(CommandError::Ended { program, status });
        }
        say("another apt-get is at work; waiting for it");
        thread::sleep(BETWEEN_ATTEMPTS);
    }
    Ok(())
}

/// rustfmt and clippy, which a minimal toolchain comes without.
fn components() -> Result<(), CommandError> {
    for (command, component) in [("fmt", "rustfmt"), ("clippy", "clippy")] {
        if !Shell::new("cargo").args([command, "--version"]).succeeds() {
            say(&format!("installing {component}"));
            Shell::new("rustup").args(["component", "add", component]).run()?;
        }
    }
    Ok(())
}

pub(crate) fn cargo_deny(house: &Workspace) -> Result<(), CommandError> {
    tool(house, "cargo-deny", CARGO_DENY)
}

/// Builds a subcommand of cargo's unless it is there. It runs for seconds, so optimizing it wouldn't pay.
fn tool(house: &Workspace, name: &str, version: &str) -> Result<(), CommandError> {
    if own(house, name).exists() || Shell::new(name).args(["--version"]).succeeds() {
        return Ok(());
    }
    say(&format!("building {name} {version}, once for all clones"));
    let root = house.tools.to_string_lossy().into_owned();
    Shell::new("cargo")
        .args(["install", "--locked", "--quiet", "--debug", name, "--version", version, "--root", &root])
        .env("CARGO_PROFILE_DEV_DEBUG", "false")
        .run()
}

fn own(house: &Workspace, name: &str) -> PathBuf {
    house.tools.join("bin").join(name)
}

/// A tool, ours or the machine's.
fn run_tool(house: &Workspace, name: &str) -> Shell {
    match own(house, name) {
        own if own.exists() => Shell::new(own),
        _ => Shell::new(name),
    }
}

/// In an environment of its own: nothing of the machine's Python is touched.
fn schemathesis(house: &Workspace) -> Result<(), CommandError> {
    let folder = house.tools.join(format!("schemathesis-{SCHEMATHESIS}"));
    if folder.join("bin/schemathesis").exists() {
        return Ok(());
    }
    say(&format!("installing schemathesis {SCHEMATHESIS}, once for all clones"));
    let path = folder.to_string_lossy().into_owned();
    Shell::new("python3").args(["-m", "venv", "--clear", &path]).run()?;
    let pip = folder.join("bin/pip");
    let package = format!("schemathesis=={SCHEMATHESIS}");
    Shell::new(pip)
        .args(["install", "--quiet", "--no-compile", "--disable-pip-version-check", &package])
        .run()
}

/// Installs packages of conda-forge once, and returns the directory of their programs. `None` if there is no micromamba.
pub(crate) fn from_conda(
    house: &Workspace,
    name: &str,
    packages: &[String],
) -> Result<Option<PathBuf>, CommandError> {
    let prefix = house.tools.join(name);
    let complete = prefix.join("complete");
    if !complete.exists() {
        if !is_there("micromamba") {
            return Ok(None);
        }
        say(&format!("installing {}, once for all clones", packages.join(" ")));
        // An interrupted installation has left it, or it isn't there.
        let _ = fs::remove_dir_all(&prefix);
        let create =
            ["create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge", "--prefix"];
        Shell::new("micromamba").args(create).args([&prefix]).args(packages).run()?;
        fs::write(&complete, "").about(&complete)?;
    }
    Ok(Some(prefix.join("bin")))
}

/// Returns the machine's actionlint, or conda-forge's. `None` if there is neither.
pub(crate) fn actionlint(house: &Workspace) -> Result<Option<Shell>, CommandError> {
    if is_there("actionlint") {
        return Ok(Some(Shell::new("actionlint")));
    }
    let programs =
        from_conda(house, &format!("actionlint-{ACTIONLINT}"), &[format!("actionlint={ACTIONLINT}")])?;
    Ok(programs.map(|programs| Shell::new(programs.join("actionlint"))))
}

/// Returns a `PATH` that has conda-forge's Docker Compose. `None` if the machine has its own, or no micromamba.
pub(crate) fn path_with_compose(house: &Workspace) -> Result<Option<String>, CommandError> {
    let version = || Shell::new("docker-compose").args(["version", "--short"]).read();
    if is_there("docker-compose") && version().is_ok_and(|version| !version.starts_with("1.")) {
        return Ok(None);
    }
    let programs = from_conda(house, &format!("compose-{COMPOSE}"), &[format!("docker-compose={COMPOSE}")])?;
    Ok(programs.map(|programs| format!("{}:{}", programs.display(), env::var("PATH").unwrap_or_default())))
}

/// Returns the directories of the peers that come from conda-forge. The machine's own are preferred.
pub(crate) fn peers_from_conda(house: &Workspace) -> Result<Vec<PathBuf>, CommandError> {
    let mut directories = vec![];
    for (name, version) in PEERS_FROM_CONDA.into_iter().filter(|(name, _)| !is_there(name)) {
        let programs = from_conda(house, &format!("{name}-{version}"), &[format!("{name}={version}")])?;
        directories.push(programs.ok_or(CommandError::NoMicromamba { program: name })?);
    }
    Ok(directories)
}

/// cargo-deny, ours or the machine's.
pub(crate) fn deny(house: &Workspace) -> Shell {
    run_tool(house, "cargo-deny")
}

/// Fails for everyone but root.
pub(crate) fn must_be_root() -> Result<(), CommandError> {
    let path = Path::new("/proc/self/status");
    let status = fs::read_to_string(path).about(path)?;
    let effective = status.lines().find_map(|line| line.strip_prefix("Uid:")?.split_whitespace().nth(1));
    if effective == Some("0") { Ok(()) } else { Err(CommandError::NotRoot) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_there_is_found_and_what_is_not_is_not() {
        for (needed, there) in [
            ("sh", true),
            ("/etc/passwd", true),
            ("no-such-program-anywhere", false),
            ("/no/such/file", false),
        ] {
            assert_eq!(is_there(needed), there, "{needed}");
        }
    }
}
