//! Encodes and decodes the specs of services and tasks.

use mill_model::availability::Availability;
use mill_model::ports::{Port, Protocol};
use mill_model::spec::{
    ContainerOptions, ContainerSpec, EnvVar, HealthCheck, OnFailure, OneOff, Overlap, Place, Probe,
    SecretFile, Stop, Update, UpdateOrder, VolumeKind, VolumeMount,
};
use mill_model::{
    Bytes, Ceilings, Millicores, Pin, ProjectSpec, Resources, ServiceSpec, StatusCodes, TaskSpec, Template,
};
use mill_protos::v1 as pb;

use super::Wire;
use super::options::{further, with_further};
use super::read::{Malformed, duration, each, millis, port, required, text, texts};
use super::route::{published_port, route};
use super::template::{arguments, template};

impl Wire for ProjectSpec {
    type Message = pb::ProjectSpec;

    fn wire(&self) -> pb::ProjectSpec {
        pb::ProjectSpec {
            name: self.name.to_string(),
            services: self.services.iter().map(Wire::wire).collect(),
            tasks: self.tasks.iter().map(Wire::wire).collect(),
        }
    }
}

pub(super) fn project(message: pb::ProjectSpec) -> Result<ProjectSpec, Malformed> {
    Ok(ProjectSpec {
        name: text(&message.name, "project name")?,
        services: each(message.services, service)?,
        tasks: each(message.tasks, task)?,
    })
}

impl Wire for ServiceSpec {
    type Message = pb::ServiceSpec;

    fn wire(&self) -> pb::ServiceSpec {
        pb::ServiceSpec {
            name: self.name.to_string(),
            container: Some(self.container.wire()),
            replicas: self.replicas,
            per_node: self.per_node,
            may_end: self.may_end,
            health: self.health.as_ref().map(Wire::wire),
            routes: self.routes.iter().map(Wire::wire).collect(),
            listen: self.listen.iter().map(Wire::wire).collect(),
            allow: self.allow.iter().map(ToString::to_string).collect(),
            aliases: self.aliases.clone(),
            backups: self.backups.iter().map(Wire::wire).collect(),
            is_highly_available: self.availability.map(|it| it != Availability::Normal),
            is_multi_zone: self.requires_zones(),
            disposable: self.disposable.clone(),
            auto_update: self.auto_update.as_ref().map(Wire::wire),
            standbys: self.standbys.iter().map(Wire::wire).collect(),
            update: Some(self.update.wire()),
            depends_on: self.depends_on.iter().map(ToString::to_string).collect(),
            awaits_start: self.awaits_start.iter().map(ToString::to_string).collect(),
            optional_dependencies: self.optional_dependencies.iter().map(ToString::to_string).collect(),
            restarts_with: self.restarts_with.iter().map(ToString::to_string).collect(),
            place: self.place.iter().map(Wire::wire).collect(),
        }
    }
}

pub(super) fn service(message: pb::ServiceSpec) -> Result<ServiceSpec, Malformed> {
    Ok(ServiceSpec {
        name: text(&message.name, "service name")?,
        container: container(required(message.container, "container")?)?,
        replicas: message.replicas,
        per_node: message.per_node,
        may_end: message.may_end,
        health: message.health.map(health).transpose()?,
        routes: each(message.routes, route)?,
        listen: each(message.listen, published_port)?,
        allow: texts(&message.allow, "allow")?,
        aliases: message.aliases,
        backups: each(message.backups, super::volume::read_policy)?,
        availability: availability(message.is_highly_available, message.is_multi_zone),
        disposable: message.disposable,
        auto_update: message.auto_update.map(super::image_update::read_policy).transpose()?,
        standbys: each(message.standbys, super::standby::policy)?,
        update: update(&required(message.update, "update")?)?,
        depends_on: texts(&message.depends_on, "depends_on")?,
        awaits_start: texts(&message.awaits_start, "awaits_start")?,
        optional_dependencies: texts(&message.optional_dependencies, "optional_dependencies")?,
        restarts_with: texts(&message.restarts_with, "restarts_with")?,
        place: each(message.place, place)?,
    })
}

const fn availability(is_highly_available: Option<bool>, is_multi_zone: bool) -> Option<Availability> {
    match (is_highly_available, is_multi_zone) {
        (None, _) => None,
        (Some(false), _) => Some(Availability::Normal),
        (Some(true), false) => Some(Availability::High),
        (Some(true), true) => Some(Availability::MultiZone),
    }
}

impl Wire for TaskSpec {
    type Message = pb::TaskSpec;

    fn wire(&self) -> pb::TaskSpec {
        let overlap = match self.overlap {
            Overlap::Skip => pb::Overlap::Unspecified,
            Overlap::Wait => pb::Overlap::Wait,
            Overlap::Allow => pb::Overlap::Allow,
        };
        pb::TaskSpec {
            name: self.name.to_string(),
            container: Some(self.container.wire()),
            timeout_ms: millis(self.timeout),
            schedule: self.schedule.clone(),
            time_zone: self.time_zone.clone(),
            overlap: overlap.into(),
            on_deploy: self.on_deploy,
            depends_on: self.depends_on.iter().map(ToString::to_string).collect(),
            awaits_start: self.awaits_start.iter().map(ToString::to_string).collect(),
            one_off: self
                .one_off
                .as_ref()
                .map(|it| pb::OneOff { service: it.service.to_string(), kept: it.kept }),
            optional_dependencies: self.optional_dependencies.iter().map(ToString::to_string).collect(),
            place: self.place.iter().map(Wire::wire).collect(),
        }
    }
}

pub(super) fn task(message: pb::TaskSpec) -> Result<TaskSpec, Malformed> {
    Ok(TaskSpec {
        name: text(&message.name, "task name")?,
        container: container(required(message.container, "container")?)?,
        timeout: duration(message.timeout_ms),
        schedule: message.schedule,
        time_zone: message.time_zone,
        overlap: match pb::Overlap::try_from(message.overlap).map_err(|_| "overlap")? {
            pb::Overlap::Unspecified => Overlap::Skip,
            pb::Overlap::Wait => Overlap::Wait,
            pb::Overlap::Allow => Overlap::Allow,
        },
        on_deploy: message.on_deploy,
        depends_on: texts(&message.depends_on, "depends_on")?,
        awaits_start: texts(&message.awaits_start, "awaits_start")?,
        one_off: message.one_off.as_ref().map(one_off).transpose()?,
        optional_dependencies: texts(&message.optional_dependencies, "optional_dependencies")?,
        place: each(message.place, place)?,
    })
}

impl Wire for ContainerSpec {
    type Message = pb::ContainerSpec;

    fn wire(&self) -> pb::ContainerSpec {
        let arguments = |list: &Option<Vec<Template>>| list.as_deref().map(arguments);
        let env = |var: &EnvVar| pb::EnvVar { name: var.name.clone(), value: Some(var.value.wire()) };
        let secret = |file: &SecretFile| {
            let SecretFile { name, path, owner, mode } = file.clone();
            pb::SecretFile { name, path, owner, mode }
        };
        pb::ContainerSpec {
            image: self.image.to_string(),
            entrypoint: arguments(&self.entrypoint),
            command: arguments(&self.command),
            env: self.env.iter().map(env).collect(),
            resources: Some(self.resources.wire()),
            ceilings: self.ceilings.map(|Ceilings { cpu, memory }| pb::Ceilings {
                cpu_millis: cpu.map(|cpu| cpu.0),
                memory_bytes: memory.map(|memory| memory.0),
            }),
            disk_bytes: self.disk.map(|disk| disk.0),
            ports: self.ports.iter().map(Wire::wire).collect(),
            volumes: self.volumes.iter().map(Wire::wire).collect(),
            secrets: self.secrets.iter().map(secret).collect(),
            stop: Some(pb::Stop {
                signal: self.stop.signal.clone(),
                grace_ms: millis(self.stop.grace),
                drain_ms: millis(self.stop.drain),
            }),
            user: self.options.user.clone(),
            workdir: self.options.workdir.clone(),
            read_only_root: self.options.read_only_root,
            new_privileges: self.options.new_privileges,
            cap_add: self.options.cap_add.clone(),
            cap_drop: self.options.cap_drop.clone(),
            devices: self.options.devices.clone(),
            shm_bytes: self.options.shm_size.map(|size| size.0),
            further: further(&self.options),
            pins: self.pins.iter().map(Wire::wire).collect(),
        }
    }
}

fn container(message: pb::ContainerSpec) -> Result<ContainerSpec, Malformed> {
    let env =
        |var: pb::EnvVar| Ok(EnvVar { name: var.name, value: template(required(var.value, "env value")?)? });
    let list = |list: Option<pb::Arguments>| list.map(|list| each(list.items, template)).transpose();
    let stop = required(message.stop, "stop")?;
    Ok(ContainerSpec {
        image: text(&message.image, "image")?,
        entrypoint: list(message.entrypoint)?,
        command: list(message.command)?,
        env: each(message.env, env)?,
        resources: required(message.resources, "resources").map(resources)?,
        ceilings: message.ceilings.map(|most| Ceilings {
            cpu: most.cpu_millis.map(Millicores),
            memory: most.memory_bytes.map(Bytes),
        }),
        disk: message.disk_bytes.map(Bytes),
        ports: each(message.ports, declared_port)?,
        volumes: each(message.volumes, volume)?,
        secrets: each(message.secrets, |file| {
            let pb::SecretFile { name, path, owner, mode } = file;
            Ok(SecretFile { name, path, owner, mode })
        })?,
        stop: Stop { signal: stop.signal, grace: duration(stop.grace_ms), drain: duration(stop.drain_ms) },
        options: ContainerOptions {
            user: message.user,
            workdir: message.workdir,
            read_only_root: message.read_only_root,
            new_privileges: message.new_privileges,
            cap_add: message.cap_add,
            cap_drop: message.cap_drop,
            devices: message.devices,
            shm_size: message.shm_bytes.map(Bytes),
            ..with_further(message.further.unwrap_or_default())?
        },
        pins: message.pins.iter().map(pin).collect::<Result<_, _>>()?,
    })
}

impl Wire for Pin {
    type Message = pb::Pin;

    fn wire(&self) -> pb::Pin {
        pb::Pin { secret: self.secret.to_string(), version: self.version }
    }
}

pub(super) fn pin(message: &pb::Pin) -> Result<Pin, Malformed> {
    Ok(Pin { secret: text(&message.secret, "secret")?, version: message.version })
}

impl Wire for Resources {
    type Message = pb::Resources;

    fn wire(&self) -> pb::Resources {
        pb::Resources { cpu_millis: self.cpu.0, memory_bytes: self.memory.0 }
    }
}

pub(super) const fn resources(message: pb::Resources) -> Resources {
    Resources { cpu: Millicores(message.cpu_millis), memory: Bytes(message.memory_bytes) }
}

impl Wire for Port {
    type Message = pb::Port;

    fn wire(&self) -> pb::Port {
        let protocol = match self.protocol {
            Protocol::Tcp => pb::Protocol::Tcp,
            Protocol::Udp => pb::Protocol::Udp,
        };
        pb::Port {
            name: self.name.as_ref().map(ToString::to_string),
            number: self.number.get().into(),
            protocol: protocol.into(),
        }
    }
}

pub(super) fn declared_port(message: pb::Port) -> Result<Port, Malformed> {
    let protocol = match message.protocol() {
        pb::Protocol::Tcp => Protocol::Tcp,
        pb::Protocol::Udp => Protocol::Udp,
        pb::Protocol::Unspecified => return Err("port protocol"),
    };
    let name = message.name.map(|name| text(&name, "port name")).transpose()?;
    Ok(Port { name, number: port(message.number)?, protocol })
}

impl Wire for VolumeMount {
    type Message = pb::VolumeMount;

    fn wire(&self) -> pb::VolumeMount {
        use pb::volume_mount::Kind;
        let kind = match &self.kind {
            VolumeKind::Persistent { size } => Kind::PersistentBytes(size.unwrap_or_default().0),
            VolumeKind::Ephemeral { size } => {
                Kind::Ephemeral(pb::EphemeralVolume { size_bytes: size.map(|size| size.0) })
            }
            VolumeKind::Nfs { source } => Kind::Nfs(source.clone()),
        };
        pb::VolumeMount {
            name: self.name.to_string(),
            path: self.path.clone(),
            read_only: self.read_only,
            kind: Some(kind),
            shared: self.shared,
            copy: self.copy,
            cloud: self.cloud,
            guest: self.guest,
            subpath: self.subpath.clone(),
        }
    }
}

pub(super) fn volume(message: pb::VolumeMount) -> Result<VolumeMount, Malformed> {
    use pb::volume_mount::Kind;
    let kind = match required(message.kind, "volume kind")? {
        Kind::PersistentBytes(size) => VolumeKind::Persistent { size: Bytes(size).nonzero() },
        Kind::Ephemeral(ephemeral) => VolumeKind::Ephemeral { size: ephemeral.size_bytes.map(Bytes) },
        Kind::Nfs(source) => VolumeKind::Nfs { source },
    };
    let name = text(&message.name, "volume name")?;
    let pb::VolumeMount { path, read_only, shared, copy, cloud, guest, subpath, .. } = message;
    Ok(VolumeMount { name, path, kind, read_only, shared, copy, cloud, guest, subpath })
}

impl Wire for HealthCheck {
    type Message = pb::HealthCheck;

    fn wire(&self) -> pb::HealthCheck {
        use pb::health_check::Probe as Kind;
        let probe = match &self.probe {
            Probe::Http { path, port, host, status } => Kind::Http(pb::HttpProbe {
                path: Some(path.wire()),
                port: port.get().into(),
                host: host.clone(),
                status: (!status.is_default())
                    .then(|| pb::StatusCodes { first: status.first().into(), last: status.last().into() }),
            }),
            Probe::Tcp { port } => Kind::TcpPort(port.get().into()),
            Probe::Exec { command } => Kind::Exec(arguments(command)),
            Probe::Grpc { port } => Kind::GrpcPort(port.get().into()),
        };
        pb::HealthCheck {
            probe: Some(probe),
            interval_ms: millis(self.interval),
            timeout_ms: millis(self.timeout),
            retries: self.retries,
            start_period_ms: millis(self.start_period),
            keeps_running: self.on_failure == OnFailure::NoTraffic,
        }
    }
}

fn health(message: pb::HealthCheck) -> Result<HealthCheck, Malformed> {
    use pb::health_check::Probe as Kind;
    let probe = match required(message.probe, "health probe")? {
        Kind::Http(http) => Probe::Http {
            path: template(required(http.path, "health path")?)?,
            port: port(http.port)?,
            host: http.host,
            status: http.status.map(status_codes).transpose()?.unwrap_or_default(),
        },
        Kind::TcpPort(number) => Probe::Tcp { port: port(number)? },
        Kind::Exec(list) => Probe::Exec { command: each(list.items, template)? },
        Kind::GrpcPort(number) => Probe::Grpc { port: port(number)? },
    };
    Ok(HealthCheck {
        probe,
        interval: duration(message.interval_ms),
        timeout: duration(message.timeout_ms),
        retries: message.retries,
        start_period: duration(message.start_period_ms),
        on_failure: if message.keeps_running { OnFailure::NoTraffic } else { OnFailure::Restart },
    })
}

fn status_codes(message: pb::StatusCodes) -> Result<StatusCodes, Malformed> {
    let code = |code: u32| u16::try_from(code).map_err(|_| "health status");
    StatusCodes::new(code(message.first)?, code(message.last)?).map_err(|_| "health status")
}

impl Wire for Update {
    type Message = pb::Update;

    fn wire(&self) -> pb::Update {
        let order = match self.order {
            UpdateOrder::StartFirst => pb::UpdateOrder::StartFirst,
            UpdateOrder::StopFirst => pb::UpdateOrder::StopFirst,
        };
        pb::Update {
            parallel: self.parallel,
            order: order.into(),
            deadline_ms: millis(self.deadline),
            canary: self.canary,
            promote_after_ms: self.promote_after.map(millis),
            monitor_ms: self.monitor.map(millis),
        }
    }
}

fn update(message: &pb::Update) -> Result<Update, Malformed> {
    let order = match message.order() {
        pb::UpdateOrder::StartFirst => UpdateOrder::StartFirst,
        pb::UpdateOrder::StopFirst => UpdateOrder::StopFirst,
        pb::UpdateOrder::Unspecified => return Err("update order"),
    };
    Ok(Update {
        parallel: message.parallel,
        order,
        deadline: duration(message.deadline_ms),
        canary: message.canary,
        promote_after: message.promote_after_ms.map(duration),
        monitor: message.monitor_ms.map(duration),
    })
}

impl Wire for Place {
    type Message = pb::Place;

    fn wire(&self) -> pb::Place {
        use pb::place::Place as Kind;
        let kind = match self {
            Place::Label { label, is } => Kind::Label(pb::LabelIs { label: label.clone(), is: is.clone() }),
            Place::Spread { label } => Kind::Spread(label.clone()),
            Place::Node { name } => Kind::Node(name.to_string()),
            Place::NotLabel { label, is } => {
                Kind::NotLabel(pb::LabelIs { label: label.clone(), is: is.clone() })
            }
            Place::NotNode { name } => Kind::NotNode(name.to_string()),
            Place::Primary { is } => Kind::IsPrimary(*is),
            Place::MaxPerNode { replicas } => Kind::MaxPerNode(*replicas),
            Place::Beside { service } => Kind::Beside(service.to_string()),
            Place::ApartFrom { service } => Kind::ApartFrom(service.to_string()),
        };
        pb::Place { place: Some(kind) }
    }
}

fn place(message: pb::Place) -> Result<Place, Malformed> {
    use pb::place::Place as Kind;
    Ok(match required(message.place, "place")? {
        Kind::Label(label) => Place::Label { label: label.label, is: label.is },
        Kind::Spread(label) => Place::Spread { label },
        Kind::Node(name) => Place::Node { name: text(&name, "node name")? },
        Kind::NotLabel(label) => Place::NotLabel { label: label.label, is: label.is },
        Kind::NotNode(name) => Place::NotNode { name: text(&name, "node name")? },
        Kind::IsPrimary(is) => Place::Primary { is },
        Kind::MaxPerNode(replicas) => Place::MaxPerNode { replicas },
        Kind::Beside(name) => Place::Beside { service: text(&name, "service name")? },
        Kind::ApartFrom(name) => Place::ApartFrom { service: text(&name, "service name")? },
    })
}

fn one_off(message: &pb::OneOff) -> Result<OneOff, Malformed> {
    Ok(OneOff { service: text(&message.service, "service name")?, kept: message.kept })
}
