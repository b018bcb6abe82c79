//! Specs, whole and by rule.

use mill_model::{Bytes, Ceilings, ContainerOptions, Millicores, Resources};

use super::*;
use crate::containers::{Mount, MountOwner, PrivateFile};

/// The plainest launch there is.
pub(crate) fn launch(name: &str, image: &str) -> Launch {
    Launch {
        resources: Resources { cpu: Millicores(250), memory: Bytes(64 << 20) },
        ceilings: Ceilings { cpu: Some(Millicores(250)), memory: Some(Bytes(64 << 20)) },
        hostname: "web-2222".to_owned(),
        address: [10, 0, 0, 1].into(),
        ..Launch::new(name.parse().unwrap(), image.parse().unwrap())
    }
}

fn texts(words: &str) -> Vec<String> {
    words.split_whitespace().map(str::to_owned).collect()
}

fn host() -> HostFacts {
    HostFacts {
        capabilities: u64::MAX,
        open_files_max: 4096,
        limits_swap: true,
        cgroup_parent: "/mill".to_owned(),
        has_cgroup_namespace: false,
        has_mount_setattr: true,
    }
}

fn found() -> ResolvedLaunch {
    let identity = Identity { uid: 70, gid: 71, groups: vec![101], home: "/var/lib/postgresql".to_owned() };
    ResolvedLaunch {
        identity,
        devices: vec![],
        resolv_conf: Some("/etc/resolv.conf".into()),
        program: "/run/memory/init-1".into(),
        runs: "/run/memory/web-2222.1/run".into(),
        files: vec![],
        oom_score: 500,
        binds: vec![],
        edits: Default::default(),
        network: None,
        apparmor: None,
    }
}

pub(in crate::containers) fn web() -> Launch {
    launch("web-2222.1", "registry.test/web:v1")
}

#[test]
fn entrypoint_and_command_merge_as_docker_does_it() {
    // The image's entrypoint and command, the launch's, and what runs.
    let none: Option<&str> = None;
    let table = [
        (Some("/e a"), Some("b"), none, none, Some("/e a b")),
        (Some("/e a"), Some("b"), none, Some("c d"), Some("/e a c d")),
        (Some("/e a"), Some("b"), Some("/x"), none, Some("/x")),
        (Some("/e a"), Some("b"), Some("/x"), Some("c"), Some("/x c")),
        (none, Some("b c"), none, none, Some("b c")),
        (Some("/e"), none, none, none, Some("/e")),
        (Some("/e"), Some("b"), none, Some(""), Some("/e")),
        (Some("/e"), Some("b"), Some(""), Some("c"), Some("c")),
        (Some("/e"), Some("b"), Some(""), none, None),
        (none, none, none, none, None),
    ];
    for (entrypoint, cmd, our_entrypoint, our_command, runs) in table {
        let image =
            ImageConfig { entrypoint: entrypoint.map(texts), cmd: cmd.map(texts), ..ImageConfig::default() };
        let launch =
            Launch { entrypoint: our_entrypoint.map(texts), command: our_command.map(texts), ..web() };
        assert_eq!(
            arguments(&launch, &image).ok(),
            runs.map(texts),
            "{entrypoint:?} {cmd:?} {our_entrypoint:?}"
        );
    }
}

#[test]
fn the_environment_is_the_images_under_ours_with_a_path_home_and_host_name() {
    let image = ImageConfig { env: Some(texts("A=1 B=2=3 PATH=/opt EMPTY=")), ..ImageConfig::default() };
    let launch = Launch { env: vec![("A".into(), "ours".into()), ("PORT".into(), "20001".into())], ..web() };
    let launch = Launch { command: Some(texts("sh")), ..launch };
    let run = run(&launch, &image, &found().identity, &Edits::default(), &host()).unwrap();
    let env: Vec<&str> = run.env.iter().map(|variable| str::from_utf8(variable).unwrap()).collect();
    let wanted = [
        "A=ours",
        "B=2=3",
        "EMPTY=",
        "HOME=/var/lib/postgresql",
        "HOSTNAME=web-2222",
        "PATH=/opt",
        "PORT=20001",
    ];
    assert_eq!(env, wanted);
    assert_eq!(environment(&web(), &ImageConfig::default())["PATH"], DEFAULT_PATH);
}

#[test]
fn workdir_user_and_stop_signal_are_ours_else_the_images_else_dockers_defaults() {
    let image = ImageConfig {
        user: Some("app".into()),
        working_dir: Some("srv".into()),
        stop_signal: Some("SIGQUIT".into()),
        ..ImageConfig::default()
    };
    let ours = Launch {
        options: ContainerOptions {
            user: Some("0:0".into()),
            workdir: Some("/tmp".into()),
            ..Default::default()
        },
        stop_signal: Some("INT".into()),
        ..web()
    };
    let bare = ImageConfig { stop_signal: Some(String::new()), ..ImageConfig::default() };
    let table = [
        (&web(), &image, ("app", "/srv", 3)),
        (&ours, &image, ("0:0", "/tmp", 2)),
        (&web(), &bare, ("", "/", 15)),
    ];
    for (launch, image, wanted) in table {
        let signal = stop_signal(launch, image).unwrap().number();
        assert_eq!((user(launch, image).as_str(), workdir(launch, image).as_str(), signal), wanted);
    }
    let odd = Launch { stop_signal: Some("SIGNOPE".into()), ..web() };
    assert_eq!(stop_signal(&odd, &image), Err(SpecError::UnknownSignal { name: "SIGNOPE".into() }));
}

#[test]
fn a_spec_shares_the_nodes_network_and_nothing_else_and_gains_no_privileges() {
    let launch = Launch { command: Some(texts("sh")), ..web() };
    let spec = spec(&launch, &ImageConfig::default(), &found(), &host()).unwrap().0;
    let namespaces: Vec<&Value> =
        spec["linux"]["namespaces"].as_array().unwrap().iter().map(|n| &n["type"]).collect();
    assert_eq!(namespaces, ["pid", "ipc", "uts", "mount"]);
    assert_eq!(spec["process"]["noNewPrivileges"], true);
    assert_eq!(spec["process"]["user"], json!({ "uid": 0, "gid": 0 }), "it becomes the image's by itself");
    assert_eq!(spec["linux"]["seccomp"]["defaultAction"], "SCMP_ACT_ERRNO");
    assert_eq!(spec["linux"]["cgroupsPath"], "/mill/web-2222.1");
    let bounding = spec["process"]["capabilities"]["bounding"].as_array().unwrap();
    assert!(!bounding.contains(&json!("CAP_NET_RAW")) && !bounding.contains(&json!("CAP_SYS_ADMIN")));
    for kind in ["effective", "permitted"] {
        assert_eq!(spec["process"]["capabilities"][kind].as_array().unwrap(), bounding);
    }
    assert!(spec["process"]["capabilities"].get("ambient").is_none());
    let mounts = spec["mounts"].as_array().unwrap();
    for path in ["/sys", "/sys/fs/cgroup", "/etc/resolv.conf"] {
        let mount = mounts.iter().find(|mount| mount["destination"] == path).unwrap();
        assert!(mount["options"].as_array().unwrap().contains(&json!("ro")), "{path} can be written");
    }
}

#[test]
fn a_cgroup_namespace_is_added_on_cgroup_v2_only() {
    let launch = Launch { command: Some(texts("sh")), ..web() };
    for has_cgroup_namespace in [false, true] {
        let host = HostFacts { has_cgroup_namespace, ..host() };
        let spec = spec(&launch, &ImageConfig::default(), &found(), &host).unwrap().0;
        let namespaces = spec["linux"]["namespaces"].as_array().unwrap();
        assert_eq!(namespaces.contains(&json!({ "type": "cgroup" })), has_cgroup_namespace);
    }
}

#[test]
fn what_the_config_says_of_a_program_is_in_no_spec() {
    let launch = Launch {
        command: Some(texts("serve --password hunter2")),
        env: vec![("PASSWORD".into(), "hunter2".into())],
        files: vec![PrivateFile {
            path: "/run/secrets/key".into(),
            bytes: b"hunter2".to_vec(),
            owner: None,
            mode: 0o400,
        }],
        ..web()
    };
    let image = ImageConfig { user: Some("70:71".into()), ..ImageConfig::default() };
    let found = ResolvedLaunch { files: vec!["/run/memory/web-2222.1/files/0".into()], ..found() };
    let spec = spec(&launch, &image, &found, &host()).unwrap().0;
    assert!(!spec.to_string().contains("hunter2") && !spec.to_string().contains("PASSWORD"));
    assert_eq!(spec["process"]["args"], json!(["/dev/mill/init", "start"]));
    let mounts = spec["mounts"].as_array().unwrap();
    let last: Vec<(&str, &str)> = mounts[mounts.len() - 3..]
        .iter()
        .map(|mount| (mount["source"].as_str().unwrap(), mount["destination"].as_str().unwrap()))
        .collect();
    let wanted = [
        ("/run/memory/web-2222.1/files/0", "/run/secrets/key"),
        ("/run/memory/init-1", "/dev/mill/init"),
        ("/run/memory/web-2222.1/run", "/dev/mill/run"),
    ];
    assert_eq!(last, wanted);
    assert!(
        mounts[mounts.len() - 3..]
            .iter()
            .all(|mount| { mount["options"].as_array().unwrap().contains(&json!("ro")) })
    );

    let run = run(&launch, &image, &found.identity, &Edits::default(), &host()).unwrap();
    let wanted: Vec<Vec<u8>> =
        texts("serve --password hunter2").into_iter().map(String::into_bytes).collect();
    assert_eq!((run.argv.clone(), run.uid, run.gid, run.groups.clone()), (wanted, 70, 71, vec![101]));
    assert_eq!((run.capabilities, run.ambient, run.no_core, run.leased), (0xa804_05fb, 0, true, false));
    assert!(!format!("{launch:?}").contains("hunter2") && !format!("{run:?}").contains("hunter2"));
    let broken = Launch { env: vec![("A".into(), "x\0y".into())], files: vec![], ..launch };
    assert_eq!(super::run(&broken, &image, &found.identity, &Edits::default(), &host()), Err(SpecError::Nul));
}

#[test]
fn the_first_process_may_become_what_the_image_wants_and_the_seccomp_profile_is_the_programs() {
    let launch = Launch {
        options: ContainerOptions { cap_drop: texts("ALL"), ..Default::default() },
        command: Some(texts("sh")),
        ..web()
    };
    let spec = spec(&launch, &ImageConfig::default(), &found(), &host()).unwrap().0;
    let becoming = json!(["CAP_CHOWN", "CAP_KILL", "CAP_SETGID", "CAP_SETPCAP", "CAP_SETUID"]);
    assert_eq!(spec["process"]["capabilities"]["effective"], becoming);
    assert_eq!(
        run(&launch, &ImageConfig::default(), &found().identity, &Edits::default(), &host())
            .unwrap()
            .capabilities,
        0
    );
    assert_eq!(spec["linux"]["seccomp"], seccomp::profile(&BTreeSet::new()));
}

#[test]
fn added_capabilities_are_in_effect_for_a_program_that_is_not_root() {
    let launch = Launch {
        options: ContainerOptions { cap_add: texts("NET_ADMIN CHOWN"), ..Default::default() },
        command: Some(texts("sh")),
        ..web()
    };
    for (uid, ambient) in [(70, 0x1001), (0, 0)] {
        let identity = Identity { uid, ..found().identity };
        assert_eq!(
            run(&launch, &ImageConfig::default(), &identity, &Edits::default(), &host()).unwrap().ambient,
            ambient
        );
    }
}

#[test]
fn programs_may_gain_privileges_only_if_the_launch_says_so() {
    for new_privileges in [false, true] {
        let launch = Launch {
            options: ContainerOptions { new_privileges, ..Default::default() },
            command: Some(texts("sh")),
            ..web()
        };
        let spec = spec(&launch, &ImageConfig::default(), &found(), &host()).unwrap().0;
        assert_eq!(spec["process"]["noNewPrivileges"], !new_privileges);
    }
}

#[test]
fn ceilings_are_the_launchs_resources() {
    let launch = Launch { command: Some(texts("sh")), ..web() };
    let spec_on = |host: &HostFacts| spec(&launch, &ImageConfig::default(), &found(), host).unwrap().0;
    let resources = &spec_on(&host())["linux"]["resources"];
    assert_eq!(resources["memory"], json!({ "reservation": 64 << 20, "limit": 64 << 20, "swap": 64 << 20 }));
    let cpu = |millis| {
        let resources = Resources { cpu: Millicores(millis), ..launch.resources };
        let launch = Launch { resources, ceilings: resources.into(), ..launch.clone() };
        spec(&launch, &ImageConfig::default(), &found(), &host()).unwrap().0["linux"]["resources"]["cpu"]
            .take()
    };
    // Less than a core is a whole one until it has started.
    assert_eq!(cpu(250), json!({ "quota": 100_000, "period": 100_000, "shares": 256 }));
    assert_eq!(cpu(1500), json!({ "quota": 150_000, "period": 100_000, "shares": 1536 }));
    assert_eq!(resources["pids"], json!({ "limit": limits::PIDS_MAX }));
    assert_eq!(spec_on(&host())["process"]["rlimits"][0]["hard"], 4096);
    let no_swap = HostFacts { limits_swap: false, open_files_max: u64::MAX, ..host() };
    assert_eq!(
        spec_on(&no_swap)["linux"]["resources"]["memory"],
        json!({ "reservation": 64 << 20, "limit": 64 << 20 })
    );
    assert_eq!(spec_on(&no_swap)["process"]["rlimits"][0]["hard"], limits::OPEN_FILES_MAX);
}

#[test]
fn volumes_are_mounted_outer_first_over_the_nodes_files() {
    let mount = |source: &str, path: &str, read_only| Mount {
        source: source.into(),
        path: path.into(),
        read_only,
        owner: MountOwner::Unchanged,
        copies_image: false,
    };
    let launch = Launch {
        command: Some(texts("sh")),
        mounts: vec![
            mount("/b", "/data/inner", true),
            mount("/a", "/data", false),
            mount("/h", "/etc/hosts", true),
        ],
        ..web()
    };
    let spec = spec(&launch, &ImageConfig::default(), &found(), &host()).unwrap().0;
    let binds: Vec<(&str, &str)> = spec["mounts"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|mount| {
            mount["type"] == "bind" && !mount["destination"].as_str().unwrap().starts_with("/dev")
        })
        .map(|mount| (mount["source"].as_str().unwrap(), mount["destination"].as_str().unwrap()))
        .collect();
    let wanted = [
        ("/etc/resolv.conf", "/etc/resolv.conf"),
        ("/a", "/data"),
        ("/b", "/data/inner"),
        ("/h", "/etc/hosts"),
    ];
    assert_eq!(binds, wanted);
}

#[test]
fn devices_are_made_and_allowed() {
    let device =
        Device { path: "/dev/fuse".into(), block: false, major: 10, minor: 229, mode: 0o666, uid: 0, gid: 0 };
    let found = ResolvedLaunch { devices: vec![device], ..found() };
    let launch = Launch { command: Some(texts("sh")), ..web() };
    let spec = spec(&launch, &ImageConfig::default(), &found, &host()).unwrap().0;
    assert_eq!(spec["linux"]["devices"][0]["path"], "/dev/fuse");
    let rules = spec["linux"]["resources"]["devices"].as_array().unwrap();
    assert_eq!(rules[0], json!({ "allow": false, "access": "rwm" }));
    let wanted = json!({ "allow": true, "type": "c", "major": 10, "minor": 229, "access": "rwm" });
    assert!(rules.contains(&wanted));
}

#[test]
fn container_without_ceilings_has_its_shares_and_no_limits() {
    let launch = Launch { ceilings: Ceilings::default(), ..web() };
    let resources =
        &spec(&launch, &ImageConfig::default(), &found(), &host()).unwrap().0["linux"]["resources"];
    assert_eq!(resources["memory"], json!({ "reservation": 64 << 20 }));
    assert_eq!(resources["cpu"], json!({ "shares": 256, "period": 100_000 }));
}

#[test]
fn open_files_have_a_low_soft_limit_and_none_above_the_nodes() {
    let limits = |ulimits: &[(&str, Ulimit)]| {
        let mut launch = web();
        launch.options.ulimits = ulimits.iter().map(|(name, limit)| ((*name).to_owned(), *limit)).collect();
        let host = HostFacts { open_files_max: 500_000, ..host() };
        spec(&launch, &ImageConfig::default(), &found(), &host).unwrap().0["process"]["rlimits"].take()
    };
    assert_eq!(limits(&[]), json!([{ "type": "RLIMIT_NOFILE", "soft": 65_536, "hard": 500_000 }]));
    let open = Ulimit { soft: Some(1024), hard: None };
    let wanted = json!([
        { "type": "RLIMIT_MEMLOCK", "soft": 1024, "hard": u64::MAX },
        { "type": "RLIMIT_NOFILE", "soft": 1024, "hard": 500_000 },
    ]);
    assert_eq!(limits(&[("nofile", open), ("memlock", open)]), wanted);
}

#[test]
fn recursive_read_only_is_requested_only_if_the_kernel_supports_it() {
    let launch = Launch { command: Some(texts("sh")), ..web() };
    for has_mount_setattr in [false, true] {
        let host = HostFacts { has_mount_setattr, ..host() };
        let spec = spec(&launch, &ImageConfig::default(), &found(), &host).unwrap().0;
        assert_eq!(spec["mounts"].to_string().contains(r#""rro""#), has_mount_setattr);
    }
}
