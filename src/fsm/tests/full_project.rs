//! A project with every field, for the golden logs.

use std::time::Duration;

use mill_model::availability::Availability;
use mill_model::names::PortName;
use mill_model::route::{HeaderRule, NodePort, PublishedPort, RateLimit, Redirect, RouteRules};
use mill_model::spec::{
    AnonymousVolume, ConfigFile, ContainerOptions, DeviceRequest, EnvVar, FileContent, FileEntry,
    HealthCheck, MountAccess, NodeMount, OnFailure, Overlap, Place, Probe, Route, SecretFile, Stop, Ulimit,
    Update, UpdateOrder, VolumeKind, VolumeMount,
};
use mill_model::template::{Part, ServiceField, ServiceRef, Template};
use mill_model::{Ceilings, ContainerSpec};

use super::golden::WEBSITE;
use super::*;

fn text(text: &str) -> Template {
    Template::text(text)
}

fn port(number: u16) -> std::num::NonZeroU16 {
    number.try_into().unwrap()
}

/// A container that has all that one can have.
fn container() -> ContainerSpec {
    let service = |project: Option<&str>, field| {
        let project = project.map(|project| project.parse().unwrap());
        Part::Service(ServiceRef { project, name: name(1), field })
    };
    let named = ServiceField::NamedPort(PortName::new("stats").unwrap());
    let parts = vec![
        Part::Text("x".to_owned()),
        Part::Secret("key".to_owned()),
        service(None, ServiceField::Address),
        service(Some("blog"), ServiceField::Host),
        service(None, ServiceField::Port),
        service(None, named),
        Part::AllocId,
        Part::AllocIndex,
        Part::NodeName,
    ];
    let volume = |name: &str, kind| VolumeMount {
        name: name.parse().unwrap(),
        path: format!("/{name}"),
        kind,
        guest: false,
        subpath: None,
        cloud: false,
        read_only: name == "nfs",
        shared: false,
        copy: None,
    };
    ContainerSpec {
        image: format!("r.test:5000/team/app:v1@sha256:{}", "a".repeat(64)).parse().unwrap(),
        entrypoint: Some(vec![text("/bin/app")]),
        command: Some(vec![text("--listen"), Template { parts: parts.clone() }]),
        env: vec![EnvVar { name: "URL".to_owned(), value: Template { parts } }],
        resources: Resources { cpu: Millicores(10), memory: Bytes(1 << 20) },
        ports: vec![
            Port { name: Some(PortName::new("http").unwrap()), number: port(80), protocol: Protocol::Tcp },
            Port { name: None, number: port(53), protocol: Protocol::Udp },
        ],
        volumes: vec![
            volume("data", VolumeKind::Persistent { size: Some(Bytes(1 << 30)) }),
            volume("cache", VolumeKind::Ephemeral { size: Some(Bytes(1 << 20)) }),
            volume("scratch", VolumeKind::Ephemeral { size: None }),
            volume("nfs", VolumeKind::Nfs { source: "10.0.0.9:/export".to_owned() }),
        ],
        secrets: vec![SecretFile {
            name: "key".to_owned(),
            path: "/run/key".to_owned(),
            owner: Some("app:app".to_owned()),
            mode: 0o440,
        }],
        stop: Stop {
            signal: Some("SIGQUIT".to_owned()),
            grace: Duration::from_secs(30),
            drain: Duration::from_secs(5),
        },
        disk: Some(Bytes(10 << 30)),
        options: options(),
        pins: vec![],
        ceilings: Some(Ceilings { cpu: Some(Millicores(500)), memory: None }),
    }
}

const UPDATE: Update = Update {
    parallel: 2,
    order: UpdateOrder::StopFirst,
    deadline: Duration::from_secs(60),
    canary: 1,
    promote_after: Some(Duration::from_secs(300)),
    monitor: Some(Duration::from_secs(20)),
};

/// A project with all that one can have: a field that is added is missed here by the compiler.
pub(super) fn everything() -> Arc<ProjectSpec> {
    let place = all_rules();
    let service = |(number, probe): (usize, Probe)| ServiceSpec {
        name: format!("full-{number}").parse().unwrap(),
        container: container(),
        replicas: 1,
        health: Some(HealthCheck {
            probe,
            interval: Duration::from_secs(5),
            timeout: Duration::from_secs(1),
            retries: 2,
            start_period: Duration::from_secs(20),
            on_failure: OnFailure::NoTraffic,
        }),
        routes: vec![Route {
            host: WEBSITE.to_owned(),
            path: "/v1".to_owned(),
            websocket: true,
            h2c: true,
            https_off: true,
            port: port(80),
            rules: route_rules(),
        }],
        listen: vec![PublishedPort {
            at: NodePort { number: port(5432), protocol: Protocol::Tcp },
            port: port(80),
            loopback: true,
            count: None,
            addresses: vec![],
            allow_networks: vec!["127.0.0.0/8".parse().unwrap()],
        }],
        allow: ["full/web", "shop/*", "*/*"].map(|callers| callers.parse().unwrap()).into(),
        update: UPDATE,
        depends_on: vec![name(2)],
        awaits_start: vec![],
        optional_dependencies: vec![],
        restarts_with: vec![],
        place: place.clone(),
        per_node: number == 1,
        may_end: number == 2,
        aliases: vec!["app_db".to_owned()],
        backups: vec![backup()],
        standbys: vec![standby()],
        availability: Some([Availability::Normal, Availability::High, Availability::MultiZone][number % 3]),
        disposable: vec!["/cache".to_owned()],
        auto_update: Some(auto_update()),
    };
    let services = probes().into_iter().enumerate().map(service).collect();
    let task = TaskSpec {
        name: name(2),
        container: container(),
        timeout: Duration::from_secs(60),
        schedule: Some("30 4 * * *".to_owned()),
        time_zone: Some("Europe/Berlin".to_owned()),
        overlap: Overlap::Wait,
        on_deploy: Some(true),
        depends_on: vec![name(1)],
        awaits_start: vec![],
        one_off: None,
        optional_dependencies: vec![],
        place: place.clone(),
    };
    Arc::new(ProjectSpec { name: "full".parse().unwrap(), services, tasks: vec![task] })
}

fn probes() -> [Probe; 4] {
    [
        Probe::Http {
            path: text("/health"),
            port: port(80),
            host: Some("shop.example.com".into()),
            status: "200-299".parse().unwrap(),
        },
        Probe::Tcp { port: port(80) },
        Probe::Exec { command: vec![text("true")] },
        Probe::Grpc { port: port(80) },
    ]
}

fn route_rules() -> RouteRules {
    let header =
        |name: &str, value: &str| vec![HeaderRule { name: name.to_owned(), value: value.to_owned() }];
    RouteRules {
        redirect: Some(Redirect { to: "https://shop.test".to_owned(), permanent: true }),
        strip_prefix: true,
        timeout: Some(Duration::from_secs(30)),
        max_body: Some(Bytes(1 << 20)),
        basic_auth: Some("users".to_owned()),
        forward_auth: None,
        allow_networks: vec!["10.0.0.0/8".parse().unwrap()],
        rate_limit: Some(RateLimit { requests: 100.try_into().unwrap(), per: Duration::from_secs(60) }),
        sticky: true,
        compress: true,
        hsts: Some(Duration::from_secs(3600)),
        access_log: true,
        request_headers: header("x-stage", "test"),
        response_headers: header("server", ""),
    }
}

fn options() -> ContainerOptions {
    let pair = |name: &str, value: &str| [(name.to_owned(), value.to_owned())].into();
    let entry = FileEntry {
        name: "a/b".to_owned(),
        content: FileContent([0, 255].into()),
        executable: true,
        summary: None,
    };
    ContainerOptions {
        apparmor: Some("own".to_owned()),
        log_size: Some(Bytes(0)),
        builder: false,
        lease: false,
        sealed: false,
        network: mill_model::spec::NetworkOptions::default(),
        lifecycle: mill_model::spec::Lifecycle::Strict,
        max_restarts: None,
        generation: 0,
        preview: false,
        tmpfs: [].into(),
        host_pid: false,
        host_ipc: false,
        post_start: vec![],
        pre_stop: vec![],
        user: Some("web:www-data".to_owned()),
        workdir: Some("/srv".to_owned()),
        read_only_root: true,
        new_privileges: false,
        cap_add: vec!["NET_ADMIN".to_owned()],
        cap_drop: vec!["ALL".to_owned()],
        devices: vec!["/dev/fuse".to_owned()],
        shm_size: Some(Bytes(1 << 28)),
        hostname: Some("rabbit".to_owned()),
        extra_hosts: pair("legacy", "10.0.0.9"),
        ulimits: [("nofile".to_owned(), Ulimit { soft: Some(1024), hard: None })].into(),
        sysctls: pair("kernel.shmmax", "1024"),
        groups: vec!["video".to_owned()],
        pids: Some(100),
        tty: true,
        stdin: false,
        init: true,
        privileged: true,
        metadata: true,
        keep_writes: true,
        anonymous_volumes: vec![AnonymousVolume { path: "/cache".to_owned(), copy: true, size: None }],
        files: vec![ConfigFile {
            path: "/etc/app".to_owned(),
            from: Some("conf".to_owned()),
            entries: vec![entry],
            image: None,
        }],
        mounts: [
            MountAccess::Allowed,
            MountAccess::Restricted,
            MountAccess::Granted { resolved: "/disk".to_owned() },
        ]
        .map(|access| NodeMount { access, ..NodeMount::new("/srv", "/mnt", true) })
        .into(),
        cdi_devices: vec![DeviceRequest { kind: "example.com/card".to_owned(), count: 1 }],
    }
}

fn auto_update() -> mill_model::spec::AutoUpdate {
    mill_model::spec::AutoUpdate {
        action: mill_model::spec::UpdateAction::Deploy,
        schedule: "0 5 * * sun".to_owned(),
        rehearse: true,
        is_pinned: true,
        tasks: vec!["migrate".parse().unwrap()],
        time_zone: Some("Asia/Tokyo".to_owned()),
    }
}

fn backup() -> mill_model::spec::BackupPolicy {
    mill_model::spec::BackupPolicy {
        volume: "data".parse().unwrap(),
        schedule: "0 3 * * *".to_owned(),
        time_zone: Some("Europe/Berlin".to_owned()),
        keep: 3,
        before: Some("dump".to_owned()),
        pause: true,
        all_volumes: true,
        tiers: mill_model::retention::Tiers { hourly: 1, daily: 2, weekly: 3, monthly: 4 },
    }
}

fn standby() -> mill_model::spec::StandbyPolicy {
    mill_model::spec::StandbyPolicy {
        volume: backup().volume,
        every: Duration::from_secs(300),
        node: Some("node-2".parse().unwrap()),
    }
}

fn all_rules() -> Vec<Place> {
    vec![
        Place::Label { label: "disk".into(), is: "ssd".into() },
        Place::Spread { label: "zone".into() },
        Place::Node { name: "two".parse().unwrap() },
        Place::NotLabel { label: "rack".into(), is: "old".into() },
        Place::NotNode { name: "three".parse().unwrap() },
        Place::Primary { is: false },
        Place::MaxPerNode { replicas: 2 },
        Place::Beside { service: "cache".parse().unwrap() },
        Place::ApartFrom { service: "twin".parse().unwrap() },
    ]
}
