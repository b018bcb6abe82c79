//! Lists everything by which a spec reaches outside of its project, and tests what staging and a preview share with production.
//!
//! The functions below take each struct apart without `..`. So a new field doesn't compile until it is either listed as
//! a resource, with a row in [`TABLE`], or marked as one that stays inside the project.

use std::collections::BTreeSet;

use mill_model::route::{Route, RouteRules};
use mill_model::spec::{ContainerOptions, NetworkMode, NetworkOptions, VolumeKind};
use mill_model::{ContainerSpec, ProjectSpec, ServiceSpec, TaskSpec};

use self::Outcome::{Own, Refused, Shared};
use super::Project;
use crate::EnvironmentRequest;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// The environment has its own, or none.
    Own,
    Refused,
    /// The file names a thing outside of the project, and all environments get it.
    Shared,
}

/// A kind of resource, the keys of a service that use it, and the outcomes for staging and for a preview.
///
/// The cluster adds rules for staging, because only it knows what production has: it refuses production's hosts and writable
/// paths, and keeps production's ports closed. Volumes, secrets and DNS names contain their project's name.
const TABLE: [(&str, &str, [Outcome; 2]); 16] = [
    ("host", "x-mill: {route: shop.test}", [Shared, Own]),
    (
        "redirect",
        "x-mill: {route: {shop.test: {}, old.test: {redirect: 'https://shop.test'}}}",
        [Shared, Own],
    ),
    ("redirect", "x-mill: {route: {old.test: {redirect: 'https://other.test'}}}", [Shared, Shared]),
    ("login", "x-mill: {route: {shop.test: {forward-auth: 'http://auth.sso:4180/'}}}", [Shared, Shared]),
    ("port", "ports: ['8080:80']", [Shared, Own]),
    ("network", "networks: [named]", [Own, Own]),
    ("network", "networks: [outside]", [Shared, Shared]),
    ("node's network", "network_mode: host", [Shared, Refused]),
    ("written path", "volumes: ['./uploads:/uploads']", [Own, Own]),
    ("written path", "volumes: ['/srv/data:/data']", [Shared, Refused]),
    ("written path", "volumes: ['nfs:/data']", [Shared, Refused]),
    ("read path", "volumes: ['/srv/data:/data:ro']", [Shared, Shared]),
    ("device", "devices: [/dev/fuse]", [Shared, Shared]),
    ("node's processes", "pid: host", [Shared, Shared]),
    ("address", "extra_hosts: ['db:192.0.2.1']", [Shared, Shared]),
    ("registry", "", [Shared, Shared]),
];

const DEFINITIONS: &str = "name: shop
x-mill: {environments: {production: {}, staging: {}}}
networks: {named: {name: backend}, outside: {external: true}}
volumes: {nfs: {driver_opts: {type: nfs, o: addr=nas, device: ':/data'}}}";

type Resources = BTreeSet<(&'static str, String)>;

#[test]
fn environments_share_only_what_the_table_says() {
    for (kind, keys, expected) in TABLE {
        let mut production =
            resources(keys, "production", None).unwrap_or_else(|| panic!("`{keys}` has errors"));
        production.retain(|(own, _)| *own == kind);
        assert!(!production.is_empty(), "`{keys}` uses no {kind}");

        let outcome = |name, like| match resources(keys, name, like) {
            None => Refused,
            Some(own) if own.is_disjoint(&production) => Own,
            Some(_) => Shared,
        };
        assert_eq!([outcome("staging", None), outcome("pr-1", Some("production"))], expected, "{keys}");
    }
}

/// Converts a service on a node. `None` if that is refused.
fn resources(keys: &str, name: &str, like: Option<&str>) -> Option<Resources> {
    let file = format!("{DEFINITIONS}\nservices:\n  web:\n    image: nginx\n    expose: [80]\n    {keys}\n");
    let mut project = Project::new(&file).file("uploads/photo.jpg", "photo");
    project.request.environment =
        Some(EnvironmentRequest { name: name.to_owned(), like: like.map(str::to_owned) });
    let conversion = project.convert(true).ok().filter(|it| !it.findings().has_errors())?;
    let source = mill_config::Source { file: "mill.kdl", text: &conversion.source, default_project: None };
    let ProjectSpec { name: _, services, tasks } = mill_config::parse(&source).unwrap().spec;

    let mut all = Resources::new();
    for service in services {
        add_service(&mut all, service);
    }
    for task in tasks {
        add_task(&mut all, task);
    }
    Some(all)
}

#[rustfmt::skip]
fn add_service(all: &mut Resources, service: ServiceSpec) {
    let ServiceSpec {
        container, routes, listen,
        // `allow` lets others in, and reaches nothing.
        name: _, replicas: _, per_node: _, may_end: _, health: _, allow: _, aliases: _, backups: _, standbys: _,
        auto_update: _,
        availability: _, disposable: _, update: _, depends_on: _, awaits_start: _, optional_dependencies: _, restarts_with: _, place: _,
    } = service;
    all.extend(listen.iter().map(|port| ("port", port.at.number.to_string())));
    for Route { host, rules, path: _, websocket: _, h2c: _, https_off: _, port: _ } in routes {
        let RouteRules {
            redirect, forward_auth,
            strip_prefix: _, timeout: _, max_body: _, basic_auth: _, allow_networks: _, rate_limit: _, sticky: _,
            compress: _, hsts: _, access_log: _, request_headers: _, response_headers: _,
        } = rules;
        all.insert(("host", host));
        all.extend(redirect.map(|redirect| ("redirect", redirect.to)));
        all.extend(forward_auth.and_then(|auth| auth.project).map(|project| ("login", project.to_string())));
    }
    add_container(all, container);
}

#[rustfmt::skip]
fn add_task(all: &mut Resources, task: TaskSpec) {
    let TaskSpec {
        container,
        name: _, timeout: _, schedule: _, time_zone: _, overlap: _, on_deploy: _, one_off: _, depends_on: _,
        awaits_start: _, optional_dependencies: _, place: _,
    } = task;
    add_container(all, container);
}

#[rustfmt::skip]
fn add_container(all: &mut Resources, container: ContainerSpec) {
    let ContainerSpec {
        image, volumes, options,
        entrypoint: _, command: _, env: _, resources: _, ceilings: _, disk: _, ports: _, secrets: _, stop: _, pins: _,
    } = container;
    let ContainerOptions {
        mounts, network, devices, cdi_devices, host_pid, host_ipc, privileged, metadata, extra_hosts,
        user: _, workdir: _, read_only_root: _, new_privileges: _, cap_add: _, cap_drop: _, shm_size: _, hostname: _,
        ulimits: _, sysctls: _, groups: _, pids: _, tty: _, stdin: _, init: _, keep_writes: _, anonymous_volumes: _,
        files: _, lifecycle: _, max_restarts: _, generation: _, preview: _, tmpfs: _, post_start: _, pre_stop: _,
        apparmor: _, log_size: _, builder: _, lease: _, sealed: _,
    } = options;
    let NetworkOptions {
        mode, joins, dns_servers,
        owner: _, dns_round_robin: _, dns_search: _, dns_options: _, mtu: _,
    } = network;

    let path_kind = |is_read_only| if is_read_only { "read path" } else { "written path" };
    all.insert(("registry", image.registry));
    all.extend(mounts.into_iter().map(|mount| (path_kind(mount.read_only), mount.source)));
    for volume in volumes {
        match volume.kind {
            VolumeKind::Nfs { source } => _ = all.insert((path_kind(volume.read_only), source)),
            VolumeKind::Persistent { .. } | VolumeKind::Ephemeral { .. } => {}
        }
    }
    all.extend(devices.into_iter().chain(cdi_devices.into_iter().map(|it| it.kind)).map(|name| ("device", name)));
    all.extend((host_pid || host_ipc || privileged).then(|| ("node's processes", String::new())));
    all.extend((mode == NetworkMode::Host).then(|| ("node's network", String::new())));
    all.extend(joins.into_iter().filter(|it| it.shared).map(|it| ("network", it.name)));
    all.extend(metadata.then(|| ("address", "metadata service".to_owned())));
    all.extend(extra_hosts.into_values().chain(dns_servers.iter().map(ToString::to_string)).map(|it| ("address", it)));
}
