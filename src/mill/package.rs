//! Checks that the Debian package (`package/`, `Cargo.toml`) matches the program.

use std::path::Path;

use crate::settings::{DATA_DIR, NodeConfig, PLANE_SOCKET, PlaneStarter, RunMode, Sources};
use mill_cli::{CONFIG_FILE, Exit, NodeArgs, NodeCommand, Parsed, SOCKET};

const DAEMON: &str = include_str!("package/mill.service");
const PLANE: &str = include_str!("package/mill-plane.service");
const SETTINGS: &str = include_str!("package/node.kdl");
const MANIFEST: &str = include_str!("Cargo.toml");

/// The values of a unit's setting.
fn values<'a>(unit: &'a str, name: &str) -> Vec<&'a str> {
    let lines = unit.lines().filter_map(|line| line.split_once('='));
    lines.filter(|(key, _)| *key == name).map(|(_, value)| value).collect()
}

/// Parses the command of a unit.
fn invocation(unit: &str) -> NodeCommand {
    let [command] = values(unit, "ExecStart")[..] else { panic!("one command: {unit}") };
    let installed = MANIFEST.lines().find(|line| line.contains("target/release/mill\"")).unwrap();
    let folder = command.strip_prefix('/').and_then(|path| path.split_once("mill ")).unwrap().0;
    assert!(installed.contains(&format!("\"{folder}\"")), "{installed}");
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
    const SHUTDOWN: &str = include_str!("package/mill-shutdown.service");
    assert!(matches!(invocation(&SHUTDOWN.replace("ExecStop", "ExecStart")), NodeCommand::Halt(_)));
    assert_eq!(
        (values(SHUTDOWN, "Before"), values(SHUTDOWN, "RefuseManualStop")),
        (vec!["mill.service"], vec!["yes"])
    );
    assert!(
        values(DAEMON, "Wants")[0].contains("mill-shutdown.service")
            && MANIFEST.contains("mill-shutdown.service")
    );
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
    let listed = format!("conf-files = [\"{CONFIG_FILE}\"]");
    assert!(MANIFEST.contains(&listed), "{listed}");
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
