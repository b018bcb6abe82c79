//! Specs at random, as far as files can ask for them.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;
use std::time::Duration;

use mill_model::image::ImageRef;
use mill_model::names::{PortName, ProjectName, VolumeName, WorkloadName};
use mill_model::ports::{Port, Protocol};
use mill_model::resources::{Bytes, Ceilings, Millicores, Resources};
use mill_model::route::RouteRules;
use mill_model::spec::{
    ContainerOptions, ContainerSpec, EnvVar, HealthCheck, Overlap, Place, Probe, ProjectSpec, Route,
    SecretFile, ServiceSpec, Stop, TaskSpec, Update, UpdateOrder, VolumeKind, VolumeMount,
};
use mill_model::status_codes::StatusCodes;
use mill_model::template::{Part, ServiceField, ServiceRef, Template};
use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::*;

use crate::interpolate::join;

fn name() -> impl Strategy<Value = String> {
    "[a-z]([a-z0-9-]{0,8}[a-z0-9])?"
}

/// Generates text as people and programs write it, and text that no person would write.
fn anything() -> impl Strategy<Value = String> {
    prop_oneof![
        "[ -~]{0,12}",
        "[a-z$\\{}\"'\\\\ \n\t|;#]{0,12}",
        "\\PC{0,8}",
        Just("\u{85}\u{2028}\u{202e}\u{feff}\u{7f}\u{1}".to_owned()),
    ]
}

fn part() -> impl Strategy<Value = Part> {
    let field = prop_oneof![
        Just(ServiceField::Address),
        Just(ServiceField::Host),
        Just(ServiceField::Port),
        name().prop_map(|port| ServiceField::NamedPort(PortName::new(port).unwrap())),
    ];
    // The prefix is longer than any `name()`, so this is never the spec's own project, which would have to have the service.
    let service = (name(), name(), field).prop_map(|(project, name, field)| ServiceRef {
        project: Some(ProjectName::new(format!("other-than-{project}")).unwrap()),
        name: WorkloadName::new(name).unwrap(),
        field,
    });
    prop_oneof![
        4 => anything().prop_filter("no text is empty", |text| !text.is_empty()).prop_map(Part::Text),
        1 => "[a-zA-Z0-9_][a-zA-Z0-9._-]{0,8}".prop_map(Part::Secret),
        1 => service.prop_map(Part::Service),
        1 => Just(Part::AllocId),
        1 => Just(Part::AllocIndex),
        1 => Just(Part::NodeName),
    ]
}

fn template() -> impl Strategy<Value = Template> {
    vec(part(), 0..4).prop_map(join)
}

fn argv() -> impl Strategy<Value = Vec<Template>> {
    let first = vec(part(), 1..3).prop_map(join);
    (first, vec(template(), 0..3)).prop_map(|(first, rest)| [vec![first], rest].concat())
}

/// Between bounds, in milliseconds.
fn duration(least: u64, most: u64) -> impl Strategy<Value = Duration> {
    (least..=most).prop_map(Duration::from_millis)
}

const DAY: u64 = 24 * 3600 * 1000;

fn path() -> impl Strategy<Value = String> {
    "(/[a-zA-Z0-9 éä._-]{0,6}[a-z]){1,3}"
}

fn image() -> impl Strategy<Value = ImageRef> {
    let images = ["nginx", "r.example:5000/a/b:v1", "[::1]:5000/a"].map(str::to_owned);
    let pinned = format!("r.example/x:v1@sha256:{}", "a1".repeat(32));
    proptest::sample::select([images.to_vec(), vec![pinned]].concat())
        .prop_map(|image| image.parse().unwrap())
}

fn ports() -> impl Strategy<Value = Vec<Port>> {
    let protocol = prop_oneof![3 => Just(Protocol::Tcp), 1 => Just(Protocol::Udp)];
    btree_map((1..=u16::MAX, protocol), option::of(name()), 0..4).prop_map(|ports| {
        let mut names = BTreeSet::new();
        let fresh = |name: Option<String>| name.filter(|name| names.insert(name.clone()));
        let named: Vec<_> =
            ports.into_iter().scan(fresh, |fresh, (port, name)| Some((port, fresh(name)))).collect();
        let port = |((number, protocol), name): ((u16, Protocol), Option<String>)| Port {
            name: name.map(|name| PortName::new(name).unwrap()),
            number: NonZeroU16::new(number).unwrap(),
            protocol,
        };
        named.into_iter().map(port).collect()
    })
}

fn volumes(persistent: bool) -> impl Strategy<Value = Vec<VolumeMount>> {
    let size = (mill_model::limits::SCRATCH_BYTES_MIN..u64::MAX).prop_map(Bytes);
    let lasting = option::of(size.clone()).prop_map(|size| VolumeKind::Persistent { size });
    let passing = option::of(size).prop_map(|size| VolumeKind::Ephemeral { size });
    let nfs = Just(VolumeKind::Nfs { source: "[fd00::1]:/export".to_owned() });
    let kind = prop_oneof![u32::from(persistent) => lasting, 1 => passing, 1 => nfs];
    btree_map(name(), (path(), kind, any::<[bool; 3]>()), 0..4).prop_map(|volumes| {
        let mount = |(index, (name, (path, kind, flags))): (usize, (String, (_, _, [bool; 3])))| {
            let plain = VolumeMount::new(VolumeName::new(name).unwrap(), format!("/v{index}{path}"), kind);
            let (shared, copy) = (
                flags[1] && plain.is_persistent(),
                (flags[2] && plain.export().is_none()).then(|| !plain.copies_image()),
            );
            VolumeMount { read_only: flags[0], shared, copy, ..plain }
        };
        volumes.into_iter().enumerate().map(mount).collect()
    })
}

fn secrets() -> impl Strategy<Value = Vec<SecretFile>> {
    let owner = option::of("[a-z][a-z0-9]{0,4}(:[0-9]{1,4})?");
    let mode = (0..=0o777_u32).prop_map(|mode| mode | 0o400);
    vec(("[a-z0-9][a-zA-Z0-9._-]{0,8}", path(), owner, mode), 0..3).prop_map(|secrets| {
        let secret = |(index, (name, path, owner, mode))| SecretFile {
            name,
            path: format!("/s{index}{path}"),
            owner,
            mode,
        };
        secrets.into_iter().enumerate().map(secret).collect()
    })
}

fn env() -> impl Strategy<Value = Vec<EnvVar>> {
    let name = prop_oneof!["[A-Z_][A-Z0-9_]{0,6}", "[^=\\x00]{1,6}"];
    btree_map(name, template(), 0..4)
        .prop_map(|env| env.into_iter().map(|(name, value)| EnvVar { name, value }).collect())
}

fn stop() -> impl Strategy<Value = Stop> {
    let signal = option::of(proptest::sample::select(vec!["SIGTERM", "SIGQUIT", "SIGRTMIN+3", "SIGRTMIN"]));
    (signal, duration(0, DAY), duration(0, DAY)).prop_map(|(signal, grace, drain)| Stop {
        signal: signal.map(str::to_owned),
        grace,
        drain,
    })
}

fn resources() -> impl Strategy<Value = Resources> {
    let memory = prop_oneof![(6_u64 << 20)..=(1 << 50), (6_u64..1 << 20).prop_map(|mib| mib << 20)];
    (10..=1_024_000_u32, memory)
        .prop_map(|(cpu, memory)| Resources { cpu: Millicores(cpu), memory: Bytes(memory) })
}

/// Generates the container settings that a task can have.
fn task_container() -> impl Strategy<Value = ContainerSpec> {
    let disk = option::of((2_u64..1 << 30).prop_map(|mib| Bytes(mib << 20)));
    let limits = (resources(), disk, any::<[bool; 2]>());
    (image(), option::of(argv()), option::of(argv()), env(), limits, volumes(false), secrets()).prop_map(
        |(image, entrypoint, command, env, (resources, disk, [has_cpu, has_memory]), volumes, secrets)| {
            ContainerSpec {
                entrypoint,
                command,
                env,
                resources,
                ceilings: Some(Ceilings {
                    cpu: has_cpu.then_some(resources.cpu),
                    memory: has_memory.then_some(Bytes(resources.memory.0 * 2)),
                }),
                disk,
                volumes,
                secrets,
                ..ContainerSpec::new(image)
            }
        },
    )
}

fn container() -> impl Strategy<Value = ContainerSpec> {
    let caps = |names: &'static [&'static str]| {
        btree_set(proptest::sample::select(names), 0..3)
            .prop_map(|set| set.into_iter().map(str::to_owned).collect::<Vec<_>>())
    };
    let user = option::of("[a-z0-9_]{1,6}(:[a-z0-9]{1,4})?".prop_filter("in range", |user| !user.is_empty()));
    let devices = btree_set("/dev/[a-z0-9]{1,6}", 0..3).prop_map(|set| set.into_iter().collect::<Vec<_>>());
    let rights = (
        user,
        option::of(path()),
        any::<(bool, bool)>(),
        caps(&["NET_ADMIN", "SYS_NICE", "BPF"]),
        caps(&["ALL", "CHOWN", "KILL"]),
        devices,
    );
    (task_container(), ports(), volumes(true), stop(), rights).prop_map(
        |(mut container, ports, volumes, stop, rights)| {
            let ContainerOptions {
                user,
                workdir,
                read_only_root,
                new_privileges,
                cap_add,
                cap_drop,
                devices,
                ..
            } = &mut container.options;
            (*user, *workdir, (*read_only_root, *new_privileges), *cap_add, *cap_drop, *devices) = rights;
            ContainerSpec { ports, volumes, stop, ..container }
        },
    )
}

/// One of the TCP ports, if there is one.
fn tcp(ports: &[Port], index: usize) -> Option<NonZeroU16> {
    let tcp: Vec<_> = ports.iter().filter(|port| port.protocol == Protocol::Tcp).collect();
    tcp.get(index % tcp.len().max(1)).map(|port| port.number)
}

/// The host and the status codes of a check by HTTP.
fn answer() -> impl Strategy<Value = (Option<String>, StatusCodes)> {
    let status = (200..=599_u16, 200..=599_u16)
        .prop_map(|(one, other)| StatusCodes::new(one.min(other), one.max(other)).unwrap());
    (option::of("[a-z0-9]{1,5}(\\.[a-z]{2,5}){0,2}"), status)
}

fn health() -> impl Strategy<Value = (usize, Template, Vec<Template>, HealthCheck)> {
    let path =
        vec("[a-z0-9/._~%?=&-]{1,6}", 0..3).prop_map(|parts| Template::text(format!("/{}", parts.concat())));
    let waits = (duration(100, DAY), duration(1, DAY), 1..=1000_u32, duration(0, DAY));
    (0..5_usize, path, argv(), waits).prop_map(
        |(kind, path, argv, (interval, timeout, retries, start_period))| {
            let probe = Probe::Exec { command: argv.clone() };
            (
                kind,
                path,
                argv,
                HealthCheck {
                    probe,
                    interval,
                    timeout,
                    retries,
                    start_period,
                    on_failure: Default::default(),
                },
            )
        },
    )
}

fn routes() -> impl Strategy<Value = BTreeMap<(String, String), ([bool; 3], usize)>> {
    let host = "(\\*\\.)?[a-z0-9]{1,5}(\\.[a-z]{2,5}){0,2}";
    let path = prop_oneof![Just("/".to_owned()), "(/[a-z0-9._~-]{0,4}[a-z]){1,2}"];
    btree_map((host, path), (any::<[bool; 3]>(), 0..4_usize), 0..3)
}

fn place() -> impl Strategy<Value = Vec<Place>> {
    let label = "[a-z][a-z0-9./_-]{0,6}";
    let place = prop_oneof![
        (label, label).prop_map(|(label, is)| Place::Label { label, is }),
        label.prop_map(|label| Place::Spread { label }),
        (label, label).prop_map(|(label, is)| Place::NotLabel { label, is }),
        any::<bool>().prop_map(|is| Place::Primary { is }),
    ];
    vec(place, 0..3)
}

fn service() -> impl Strategy<Value = ServiceSpec> {
    let update = (1..=1000_u32, any::<bool>(), duration(1000, DAY));
    (container(), 0..=1000_u32, (health(), answer()), routes(), update, place()).prop_map(
        |(
            container,
            replicas,
            ((kind, path, _, mut health), (host, status)),
            routes,
            (parallel, stop_first, deadline),
            place,
        )| {
            let persistent = container.volumes.iter().any(VolumeMount::is_persistent);
            let port = tcp(&container.ports, kind);
            health.probe = match (kind, port) {
                (0, Some(port)) => Probe::Http { path, port, host, status },
                (1, Some(port)) => Probe::Tcp { port },
                (2, Some(port)) => Probe::Grpc { port },
                _ => health.probe,
            };
            let first_stop = stop_first || persistent;
            let order = if first_stop { UpdateOrder::StopFirst } else { UpdateOrder::StartFirst };
            let canary = if first_stop { 0 } else { parallel % 3 };
            let route = |((host, path), ([websocket, h2c, https_off], index)): (_, ([bool; 3], usize))| {
                Some(Route {
                    host,
                    path,
                    websocket,
                    h2c,
                    https_off,
                    port: tcp(&container.ports, index)?,
                    rules: RouteRules::default(),
                })
            };
            ServiceSpec {
                name: WorkloadName::new("x").unwrap(),
                replicas: if persistent { replicas.min(1) } else { replicas },
                health: (kind < 4).then_some(health),
                routes: routes.into_iter().filter_map(route).collect(),
                listen: vec![],
                allow: vec![],
                update: Update {
                    parallel,
                    order,
                    deadline,
                    canary,
                    promote_after: (canary == 2).then_some(deadline),
                    monitor: (canary == 1).then_some(deadline),
                },
                depends_on: vec![],
                awaits_start: vec![],
                optional_dependencies: vec![],
                restarts_with: vec![],
                place,
                container,
                aliases: vec![],
                backups: vec![],
                standbys: vec![],
                availability: None,
                disposable: vec![],
                auto_update: None,
                may_end: false,
                per_node: false,
            }
        },
    )
}

fn task() -> impl Strategy<Value = TaskSpec> {
    let schedule = option::of(proptest::sample::select(vec!["* * * * *", "*/5 0-6 1,15 jan mon"]));
    (task_container(), duration(1000, 30 * DAY), schedule, place()).prop_map(
        |(container, timeout, schedule, place)| {
            let name = WorkloadName::new("x").unwrap();
            let (time_zone, on_deploy) = (schedule.map(|_| "Asia/Tokyo".to_owned()), Some(place.is_empty()));
            let overlap = schedule.map_or(Overlap::Skip, |_| Overlap::Wait);
            let schedule = schedule.map(str::to_owned);
            TaskSpec {
                name,
                container,
                timeout,
                schedule,
                time_zone,
                overlap,
                on_deploy,
                depends_on: vec![],
                awaits_start: vec![],
                one_off: None,
                optional_dependencies: vec![],
                place,
            }
        },
    )
}

/// A project that keeps every rule.
pub(crate) fn project() -> impl Strategy<Value = ProjectSpec> {
    (name(), vec(service(), 0..4), vec(task(), 0..3), any::<u64>())
        .prop_filter("something to run", |(_, services, tasks, _)| !services.is_empty() || !tasks.is_empty())
        .prop_map(|(name, mut services, mut tasks, seed)| {
            let mut hosts = BTreeSet::new();
            let mut volumes = BTreeSet::new();
            let task_names: Vec<_> =
                (0..tasks.len()).map(|n| WorkloadName::new(format!("t{n}")).unwrap()).collect();
            let mut earlier = task_names.clone();
            for (index, service) in services.iter_mut().enumerate() {
                service.name = WorkloadName::new(format!("s{index}")).unwrap();
                let wanted = |name: &&WorkloadName| (seed >> (name.as_str().len() + index)) & 1 == 1;
                service.depends_on = earlier.iter().filter(wanted).cloned().collect();
                earlier.push(service.name.clone());
                service.routes.retain(|route| hosts.insert((route.host.clone(), route.path.clone())));
                service
                    .container
                    .volumes
                    .retain(|volume| !volume.is_persistent() || volumes.insert(volume.name.clone()));
            }
            for (task, name) in tasks.iter_mut().zip(task_names) {
                task.name = name;
            }
            ProjectSpec { name: ProjectName::new(name).unwrap(), services, tasks }
        })
}
