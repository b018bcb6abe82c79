//! Tests the meaning of typed arguments.

use super::*;

fn resolve(
    flavour: RunMode,
    args: &NodeArgs,
    env: &[(&str, &str)],
    file: &str,
) -> Result<NodeConfig, CliError> {
    let get = |name: &str| env.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
    let file = Some((file, Path::new("/etc/mill/node.kdl"))).filter(|(text, _)| !text.is_empty());
    NodeConfig::resolve(args, flavour, &Sources { env: &get, file, hostname: "Node_7.example.com" })
}

#[test]
fn without_settings_a_daemon_is_a_node_and_dev_keeps_to_itself() {
    let daemon = resolve(RunMode::Daemon, &NodeArgs::default(), &[], "").unwrap();
    assert_eq!(
        daemon,
        NodeConfig {
            name: "node-7".parse().unwrap(),
            data_dir: "/var/lib/mill".into(),
            socket: "/run/mill/mill.sock".into(),
            plane_socket: "/run/mill/plane.sock".into(),
            plane: PlaneStarter::Daemon,
            listen: "0.0.0.0:4400".parse().unwrap(),
            advertise: None,
            containerd: Containerd::Socket("/run/containerd/containerd.sock".into()),
            registries: RegistrySettings::default(),
            allowed: Privileges::default(),
            backups: None,
            cgroup_parent: "/mill".to_owned(),
            log: Log { filter: "info".into(), json: false },
            mounts: Default::default(),
        }
    );
    let dev = resolve(RunMode::Dev, &NodeArgs::default(), &[], "").unwrap();
    assert_eq!(
        dev,
        NodeConfig {
            data_dir: "/var/lib/mill-dev".into(),
            listen: "127.0.0.1:4400".parse().unwrap(),
            advertise: Some("127.0.0.1".parse().unwrap()),
            containerd: Containerd::Auto("/run/containerd/containerd.sock".into()),
            ..daemon
        }
    );
}

#[test]
fn flags_win_over_the_environment_and_that_over_the_file() {
    let file =
        "name \"file\"\nlisten \"1.1.1.1:1\"\ndata-dir \"/file\"\ncontainerd \"own\"\nlog-format \"json\"";
    let env = [
        ("MILL_NODE_NAME", "env"),
        ("MILL_LISTEN", "2.2.2.2:2"),
        ("MILL_LOG", ""),
        ("MILL_DATA_DIR", "/env"),
    ];
    let args = NodeArgs { name: Some("flag".into()), ..NodeArgs::default() };
    let config = resolve(RunMode::Daemon, &args, &env, file).unwrap();
    assert_eq!(config.name.as_str(), "flag");
    assert_eq!(config.listen, "2.2.2.2:2".parse().unwrap());
    assert_eq!(config.data_dir, Path::new("/env"));
    assert_eq!(config.containerd, Containerd::Own);
    assert_eq!(config.log, Log { filter: "info".into(), json: true });
}

#[test]
fn registries_without_tls_are_named_as_images_name_them() {
    let file = "insecure-registries \"10.0.0.5:5000, reg.lan\"";
    let config = resolve(RunMode::Daemon, &NodeArgs::default(), &[], file).unwrap();
    let named: Vec<&str> = config.registries.insecure.iter().map(String::as_str).collect();
    assert_eq!(named, ["10.0.0.5:5000", "reg.lan"]);
    let env = [("MILL_INSECURE_REGISTRIES", "http://reg.lan")];
    let error = resolve(RunMode::Dev, &NodeArgs::default(), &env, "").unwrap_err();
    assert_eq!(error.message, "MILL_INSECURE_REGISTRIES can't be `http://reg.lan`");
    assert!(error.hint.unwrap().contains("`10.0.0.5:5000,reg.lan`"));
}

#[test]
fn mirror_is_for_docker_hub_unless_another_registry_is_named() {
    let read =
        |file| resolve(RunMode::Daemon, &NodeArgs::default(), &[], file).map(|it| it.registries.mirrors);
    let mirrors = read("registry-mirrors \"https://m.test/\" \"ghcr.io=cache.lan/ghcr\"").unwrap();
    let wanted = [("docker.io", "m.test"), ("ghcr.io", "cache.lan/ghcr")];
    assert_eq!(mirrors, wanted.map(|(host, mirror)| (host.to_owned(), mirror.parse().unwrap())).into());
    for wrong in
        ["registry-mirrors \"http://m.test\"", "registry-mirrors \"a.test\" \"index.docker.io=b.test\""]
    {
        assert!(read(wrong).unwrap_err().hint.unwrap().contains("insecure-registries"), "{wrong}");
    }
}

#[test]
fn credential_helpers_are_given_by_registry() {
    let file = "credential-helpers \"1.ecr.test=ecr-login, eu.gcr.io = docker-credential-gcr\"";
    let config = resolve(RunMode::Daemon, &NodeArgs::default(), &[], file).unwrap();
    let helpers: Vec<_> = config.registries.helpers.into_iter().collect();
    let helper = |host: &str, name: &str| (host.to_owned(), name.parse().unwrap());
    assert_eq!(helpers, [helper("1.ecr.test", "ecr-login"), helper("eu.gcr.io", "gcr")]);
    for wrong in ["ecr-login", "1.ecr.test=", "1.ecr.test=../sh", "https://eu.gcr.io=gcr"] {
        let env = [("MILL_CREDENTIAL_HELPERS", wrong)];
        let error = resolve(RunMode::Daemon, &NodeArgs::default(), &env, "").unwrap_err();
        assert_eq!(error.message, format!("MILL_CREDENTIAL_HELPERS can't be `{wrong}`"));
        assert!(error.hint.unwrap().contains("=ecr-login`"));
    }
}

#[test]
fn allowed_privileges_are_listed_as_config_files_name_them() {
    let file = "allow-devices \"/dev/fuse, /dev/net/tun\"\nallow-capabilities \"cap_net_raw,SYS_NICE,\"";
    let allowed = resolve(RunMode::Daemon, &NodeArgs::default(), &[], file).unwrap().allowed;
    assert_eq!(allowed.to_string(), "devices /dev/fuse, /dev/net/tun and capabilities NET_RAW, SYS_NICE");
    for (name, value, wrong) in [
        ("MILL_ALLOW_DEVICES", "/dev/fuse,/dev/../etc", "MILL_ALLOW_DEVICES can't have `/dev/../etc`"),
        ("MILL_ALLOW_DEVICES", "fuse", "MILL_ALLOW_DEVICES can't have `fuse`"),
        ("MILL_ALLOW_CAPABILITIES", "ALL", "MILL_ALLOW_CAPABILITIES can't have `ALL`"),
    ] {
        let error = resolve(RunMode::Daemon, &NodeArgs::default(), &[(name, value)], "").unwrap_err();
        assert_eq!(error.message, wrong);
    }
}

#[test]
fn what_is_wrong_is_named_with_its_place() {
    let none = NodeArgs::default;
    for (args, env, file, message, hint) in [
        (none(), "", "listen \"x\"", "`listen` in /etc/mill/node.kdl:1 can't be `x`", "0.0.0.0:4400"),
        (none(), "x y", "", "MILL_NODE_NAME can't be `x y`", "node-1"),
        (
            NodeArgs { advertise: Some("me".into()), ..none() },
            "",
            "",
            "--advertise can't be `me`",
            "10.0.0.1",
        ),
        (
            NodeArgs { data_dir: Some("here".into()), ..none() },
            "",
            "",
            "--data-dir can't be `here`",
            "absolute",
        ),
        (
            NodeArgs { containerd: Some("mine".into()), ..none() },
            "",
            "",
            "--containerd can't be `mine`",
            "`own`",
        ),
        (
            none(),
            "",
            "cgroup-parent \"/\"",
            "`cgroup-parent` in /etc/mill/node.kdl:1 can't be `/`",
            "`/mill`",
        ),
        (
            none(),
            "",
            "cgroup-parent \"/a/../b\"",
            "`cgroup-parent` in /etc/mill/node.kdl:1 can't be `/a/../b`",
            "`/mill`",
        ),
        (
            NodeArgs { log_format: Some("xml".into()), ..none() },
            "",
            "",
            "--log-format can't be `xml`",
            "`json`",
        ),
        (
            none(),
            "",
            "\nlisen \"1.1.1.1:1\"",
            "/etc/mill/node.kdl:2: `lisen` can't be used",
            "did you mean `listen`?",
        ),
        (none(), "", "color \"red\"", "/etc/mill/node.kdl:1: `color` can't be used", "there are: name, "),
        (none(), "", "name #true", "/etc/mill/node.kdl:1: `name` can't be used", "`name \"…\"`"),
        (none(), "", "name \"a\" \"b\"", "/etc/mill/node.kdl:1: `name` can't be used", "nothing else"),
        (none(), "", "name \"a\"\nname \"b\"", "/etc/mill/node.kdl:2: `name` can't be used", "line 1"),
        (none(), "", "name \"a", "/etc/mill/node.kdl isn't KDL", "one setting per line"),
    ] {
        let env = [("MILL_NODE_NAME", env)];
        let error = resolve(RunMode::Daemon, &args, &env, file).unwrap_err();
        assert_eq!(error.message, message);
        assert!(!error.because.is_empty(), "{message}");
        assert!(error.hint.as_ref().unwrap().contains(hint), "{error:?}");
    }
}

#[test]
fn a_host_name_becomes_a_node_name_if_it_can() {
    for (hostname, name) in [
        ("web-1", Some("web-1")),
        ("Big_Box.example.com", Some("big-box")),
        ("-x-", Some("x")),
        ("___", None),
        ("", None),
        ("\u{e9}t\u{e9}", Some("t")),
        (&"x".repeat(63), Some(&*"x".repeat(40))),
    ] {
        assert_eq!(as_name(hostname).as_ref().map(NodeName::as_str), name, "{hostname}");
    }
}

#[test]
fn a_daemon_knows_its_files_by_their_real_names() {
    let dir = tempfile::tempdir().unwrap();
    let real = dir.path().canonicalize().unwrap();
    std::fs::create_dir(real.join("srv")).unwrap();
    std::os::unix::fs::symlink("srv", real.join("lib")).unwrap();
    let linked = |name: &str| Some(real.join("lib").join(name).display().to_string());
    let args = NodeArgs {
        data_dir: linked(""),
        socket: linked("run/mill.sock"),
        plane_socket: linked("plane.sock"),
        ..NodeArgs::default()
    };
    let config = resolve(RunMode::Daemon, &args, &[], "").unwrap().resolved();
    assert_eq!(config.data_dir, real.join("srv"));
    assert_eq!(config.socket, real.join("srv/run/mill.sock"));
    assert_eq!(config.plane_socket, real.join("srv/plane.sock"));
}

#[test]
fn backups_need_a_directory_and_a_passphrase_and_are_written_every_night() {
    let read = |file: &str| {
        let config = resolve(RunMode::Daemon, &NodeArgs::default(), &[], file);
        config.map(|config| config.backups).map_err(|error| error.message)
    };
    let whole = "backup-dir \"/backups\"\nbackup-passphrase-file \"/etc/mill/passphrase\"\n";
    let backups = read(whole).unwrap().unwrap();
    assert_eq!((backups.schedule.to_string(), backups.keep), ("0 3 * * *".to_owned(), 14));
    assert_eq!(read("backup-keep 3"), Ok(None));
    for (setting, refusal) in [
        ("backup-dir \"/backups\"", "needs a passphrase"),
        (&format!("{whole}backup-schedule \"daily\""), "can't be `daily`"),
        (&format!("{whole}backup-keep \"0\""), "can't be `0`"),
        (&whole.replace("\"/backups\"", "\"backups\""), "can't be `backups`"),
    ] {
        let message = read(setting).unwrap_err();
        assert!(message.contains(refusal), "{setting}: {message}");
    }
}

#[test]
fn examples_in_the_manual_are_valid() {
    let mut pending = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs")];
    let mut checked = 0;
    while let Some(path) = pending.pop() {
        if let Ok(entries) = std::fs::read_dir(&path) {
            pending.extend(entries.map(|entry| entry.unwrap().path()));
        }
        for block in std::fs::read_to_string(&path).unwrap_or_default().split("```kdl node\n").skip(1) {
            let (example, _) = block.split_once("```").unwrap();
            let resolved = resolve(RunMode::Daemon, &NodeArgs::default(), &[], example);
            assert!(resolved.is_ok(), "{}: {resolved:?}", path.display());
            checked += 1;
        }
    }
    assert!(checked > 0, "the manual has no such example");
}
