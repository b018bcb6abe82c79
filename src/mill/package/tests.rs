//! Checks that the package is valid, and that its files match the program.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::contents::{BINARY, Contents};
use crate::settings::{DATA_DIR, NodeConfig, PLANE_SOCKET, PlaneStarter, RunMode, Sources};
use mill_cli::{CONFIG_FILE, Exit, NodeArgs, NodeCommand, Parsed, SOCKET};

const DAEMON: &str = include_str!("mill.service");
const PLANE: &str = include_str!("mill-plane.service");
const SETTINGS: &str = include_str!("node.kdl");

/// The values of a unit's setting.
fn values<'a>(unit: &'a str, name: &str) -> Vec<&'a str> {
    let lines = unit.lines().filter_map(|line| line.split_once('='));
    lines.filter(|(key, _)| *key == name).map(|(_, value)| value).collect()
}

/// Parses the command of a unit.
fn invocation(unit: &str) -> NodeCommand {
    let [command] = values(unit, "ExecStart")[..] else { panic!("one command: {unit}") };
    assert_eq!(command.split(' ').next(), Some(BINARY));
    let Parsed::Node(command) = mill_cli::read(command.split(' ').map(Into::into)) else {
        panic!("{command}")
    };
    command
}

#[test]
fn the_units_run_what_the_command_line_knows() {
    let NodeCommand::Daemon(daemon) = invocation(DAEMON) else { panic!("no daemon") };
    assert_eq!(
        NodeConfig::of_daemon(&daemon).unwrap().plane,
        PlaneStarter::Unit,
        "else it would start a plane of its own beside the unit"
    );
    assert!(matches!(invocation(PLANE), NodeCommand::Plane(_)));
}

#[test]
fn containers_are_ended_at_shutdown_only_and_after_the_daemon() {
    const SHUTDOWN: &str = include_str!("mill-shutdown.service");
    assert!(matches!(invocation(&SHUTDOWN.replace("ExecStop", "ExecStart")), NodeCommand::Halt(_)));
    assert_eq!(
        (values(SHUTDOWN, "Before"), values(SHUTDOWN, "RefuseManualStop")),
        (vec!["mill.service"], vec!["yes"])
    );
    assert!(values(DAEMON, "Wants")[0].contains("mill-shutdown.service"));
}

#[test]
fn what_lies_in_run_outlives_the_units_that_made_it() {
    for unit in [DAEMON, PLANE] {
        let [directory] = values(unit, "RuntimeDirectory")[..] else { panic!("one directory: {unit}") };
        assert_eq!(values(unit, "RuntimeDirectoryPreserve"), ["yes"]);
        for socket in [SOCKET, PLANE_SOCKET] {
            assert_eq!(Path::new(socket).parent().unwrap(), Path::new("/run").join(directory));
        }
    }
}

#[test]
fn the_units_speak_the_protocol_and_never_give_up() {
    for unit in [DAEMON, PLANE] {
        assert_eq!(values(unit, "Type"), ["notify"]);
        assert_eq!(values(unit, "Restart"), ["always"]);
        assert_eq!(values(unit, "StartLimitIntervalSec"), ["0"]);
        assert_eq!(values(unit, "RestartPreventExitStatus"), [Exit::Usage.code().to_string()]);
        assert_eq!(values(unit, "LimitCORE"), ["0"], "a core has secrets in it");
        assert_eq!(values(unit, "WatchdogSec").len(), 1);
    }
}

#[test]
fn the_daemons_unit_takes_nothing_away_that_containers_need() {
    assert_eq!(values(DAEMON, "KillMode"), ["process"]);
    // A mount namespace of its own would hide its mounts; what is inherited would reach containers of its own containerd.
    for forbidden in [
        "NoNewPrivileges",
        "SystemCallFilter",
        "CapabilityBoundingSet",
        "RestrictNamespaces",
        "MemoryDenyWriteExecute",
        "PrivateTmp",
        "PrivateDevices",
        "PrivateMounts",
        "PrivateNetwork",
        "MountFlags",
        "ReadOnlyPaths",
        "ReadWritePaths",
        "InaccessiblePaths",
        "UMask",
        "MemoryMax",
    ] {
        assert!(values(DAEMON, forbidden).is_empty(), "{forbidden}");
    }
    assert!(!DAEMON.lines().any(|line| line.starts_with("Protect")));
}

#[test]
fn the_settings_that_come_along_are_the_defaults_and_can_each_be_used() {
    let resolve = |text: &str| {
        let sources =
            Sources { env: &|_| None, file: Some((text, Path::new(CONFIG_FILE))), hostname: "node-1" };
        NodeConfig::resolve(&NodeArgs::default(), RunMode::Daemon, &sources).unwrap()
    };
    assert_eq!(resolve(SETTINGS), resolve(""));
    let uncommented: Vec<&str> = SETTINGS
        .lines()
        .filter_map(|line| line.strip_prefix("// "))
        .filter(|line| line.contains(" \""))
        .collect();
    assert_eq!(uncommented.len(), 13, "{uncommented:?}");
    let config = resolve(&uncommented.join("\n"));
    assert_eq!(config.data_dir, Path::new(DATA_DIR));
    assert_eq!(config.advertise, Some("10.0.0.1".parse().unwrap()));
}

/// A small program stands in for Mill's.
const SAMPLE: &str = "/usr/bin/env";

fn sample() -> Contents {
    Contents::with_binary(fs::read(SAMPLE).unwrap(), 1_700_000_000).unwrap()
}

#[test]
fn dpkg_reads_the_deb() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("mill.deb"), super::deb::pack(&sample()).unwrap()).unwrap();
    let shell = |script: &str| {
        let output = Command::new("sh").args(["-ec", script]).current_dir(directory.path()).output().unwrap();
        assert!(output.status.success() && output.stderr.is_empty(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };

    shell("dpkg-deb --raw-extract mill.deb all; dpkg-deb --fsys-tarfile mill.deb | tar -x ./usr/bin/mill");
    shell(&format!("cmp usr/bin/mill {SAMPLE}; test -x usr/bin/mill -a -x all/DEBIAN/postinst"));
    shell(
        "cd all/usr; test -s lib/systemd/system/mill-shutdown.service -a -s share/doc/mill/docs/start/install.md",
    );
    assert_eq!(shell("head -n 1 all/DEBIAN/conffiles").trim(), CONFIG_FILE);

    let glibc =
        shell(&format!(r"grep -aoE 'GLIBC_[0-9]+\.[0-9]+' {SAMPLE} | sort -V | tail -n 1 | cut -d _ -f 2"));
    let depends = shell("dpkg-deb --field mill.deb Depends");
    assert!(depends.contains(&format!("libc6 (>= {})", glibc.trim())), "{depends}");
}

#[test]
fn rpm_keeps_the_settings_and_owns_only_its_own_directories() {
    let package = rpm::Package::parse(&mut &super::rpm::pack(sample()).unwrap()[..]).unwrap();
    let files = package.metadata.get_file_entries().unwrap();
    let flags =
        |path: &str| files.iter().find(|file| file.path() == Path::new(path)).map(|file| file.flags());
    assert_eq!(flags(CONFIG_FILE), Some(rpm::FileFlags::CONFIG | rpm::FileFlags::NOREPLACE));
    assert_eq!([BINARY, "/etc/mill", "/usr/bin"].map(|path| flags(path).is_some()), [true, true, false]);
}
