//! From a draft without complaints to a spec, every default filled in.

use mill_model::ports::Port;
use mill_model::resources::Ceilings;
use mill_model::spec::{
    ContainerSpec, EnvVar, HealthCheck, Probe, ProjectSpec, SecretFile, ServiceSpec, TaskSpec, Update,
    UpdateOrder, VolumeKind, VolumeMount, defaults,
};
use mill_model::template::Template;

use crate::draft::{self, Argv, Container, Kind, Project, Service, TemplateText};
use crate::raw_diagnostic::ErrorGuaranteed;
use crate::span::Spanned;

/// The spec. A hole in the draft is proof of a complaint.
pub(crate) fn project(project: &Project) -> Result<ProjectSpec, ErrorGuaranteed> {
    let (mut services, mut tasks) = (vec![], vec![]);
    for workload in &project.workloads {
        let name = workload.name.as_ref().map_err(|complained| *complained)?.value.clone();
        let container = container(&workload.container)?;
        let place = workload.place.iter().map(|place| place.value.clone()).collect();
        match &workload.kind {
            Kind::Service(service) => services.push(ServiceSpec {
                name,
                update: update(&container, service),
                container,
                replicas: service.replicas.value,
                per_node: service.per_node,
                may_end: service.may_end,
                health: service.health.as_ref().and_then(health),
                routes: service.routes.iter().map(|route| route.value.clone()).collect(),
                listen: values(&service.listen),
                allow: values(&service.allow),
                availability: service.availability,
                disposable: values(&service.disposable),
                auto_update: service.auto_update.clone().map(|it| it.value),
                aliases: values(&service.aliases),
                standbys: workload
                    .container
                    .volumes
                    .iter()
                    .filter_map(|it| Some(it.standby.clone()?.value))
                    .collect(),
                backups: workload.container.backups().map(|backup| backup.value.clone()).collect(),
                depends_on: values(&workload.depends_on),
                awaits_start: workload.conditions.awaits_start.clone(),
                optional_dependencies: workload.conditions.optional_dependencies.clone(),
                restarts_with: workload.conditions.restarts_with.clone(),
                place,
            }),
            Kind::Task(task) => tasks.push(TaskSpec {
                name,
                container,
                timeout: task.timeout,
                schedule: task.schedule.clone(),
                time_zone: task.time_zone.clone(),
                overlap: task.overlap,
                on_deploy: Some(task.on_deploy),
                depends_on: values(&workload.depends_on),
                awaits_start: workload.conditions.awaits_start.clone(),
                one_off: None,
                optional_dependencies: workload.conditions.optional_dependencies.clone(),
                place,
            }),
        }
    }
    Ok(ProjectSpec { name: project.name.clone()?, services, tasks })
}

fn values<T: Clone>(list: &[Spanned<T>]) -> Vec<T> {
    list.iter().map(|item| item.value.clone()).collect()
}

fn templates(words: &[TemplateText]) -> Vec<Template> {
    words.iter().map(|word| word.template.clone()).collect()
}

fn container(container: &Container) -> Result<ContainerSpec, ErrorGuaranteed> {
    let argv = |argv: &Argv| templates(&argv.words);
    let env = container.env.iter();
    let ports = container.ports.iter();
    let mut spec = ContainerSpec {
        image: container.image.clone()?.value,
        entrypoint: container.entrypoint.as_ref().map(argv),
        command: container.command.as_ref().map(argv),
        env: env.map(|v| EnvVar { name: v.name.value.clone(), value: v.value.template.clone() }).collect(),
        resources: container.reserved(),
        ceilings: None,
        disk: container.disk.as_ref().map(|disk| disk.value),
        ports: ports.map(port).collect(),
        volumes: container.volumes.iter().map(volume).collect::<Result<_, _>>()?,
        secrets: container.secrets.iter().map(secret).collect(),
        stop: container.stop.clone(),
        options: container.options.clone(),
        pins: vec![],
    };
    spec.set_resources(
        spec.resources,
        Ceilings { cpu: container.cpu.ceiling(), memory: container.memory.ceiling() },
    );
    Ok(spec)
}

fn port(port: &draft::Port) -> Port {
    Port {
        name: port.name.as_ref().map(|name| name.value.clone()),
        number: port.number.value,
        protocol: port.protocol,
    }
}

fn volume(volume: &draft::Volume) -> Result<VolumeMount, ErrorGuaranteed> {
    let kind = match volume.kind.as_ref().map_err(|complained| *complained)? {
        draft::VolumeKind::Persistent { size } => VolumeKind::Persistent { size: *size },
        draft::VolumeKind::Ephemeral { size } => VolumeKind::Ephemeral { size: *size },
        draft::VolumeKind::Nfs { source } => VolumeKind::Nfs { source: source.value.clone() },
    };
    let (name, path) = (volume.name.value.clone(), volume.path.value.clone());
    let plain = VolumeMount { subpath: volume.subpath.clone(), ..VolumeMount::new(name, path, kind) };
    // A default that is written out leaves the spec and its hash as they are.
    let copy = volume.copy.filter(|copy| *copy != plain.copies_image() && plain.subpath.is_none());
    Ok(VolumeMount { read_only: volume.read_only, shared: volume.shared, copy, cloud: volume.cloud, ..plain })
}

fn secret(secret: &draft::SecretFile) -> SecretFile {
    SecretFile {
        name: secret.name.value.clone(),
        path: secret.path.value.clone(),
        owner: secret.owner.clone(),
        mode: secret.mode,
    }
}

/// `None` if the image has to say it: [`crate::ValidConfig::set_image_health`].
fn health(health: &draft::Health) -> Option<HealthCheck> {
    let probe = match &health.probe {
        draft::Probe::Http { path, port, host, status } => {
            Probe::Http { path: path.template.clone(), port: *port, host: host.clone(), status: *status }
        }
        draft::Probe::Tcp { port } => Probe::Tcp { port: *port },
        draft::Probe::Exec { command } => Probe::Exec { command: templates(command) },
        draft::Probe::Grpc { port } => Probe::Grpc { port: *port },
        draft::Probe::Image { .. } => return None,
    };
    let by_default = HealthCheck {
        probe,
        interval: defaults::HEALTH_INTERVAL,
        timeout: defaults::HEALTH_TIMEOUT,
        retries: defaults::HEALTH_RETRIES,
        start_period: defaults::HEALTH_START_PERIOD,
        on_failure: health.on_failure,
    };
    Some(with_given(health, by_default))
}

/// A check with the times that the file gives.
pub(crate) fn with_given(health: &draft::Health, check: HealthCheck) -> HealthCheck {
    HealthCheck {
        interval: health.interval.unwrap_or(check.interval),
        timeout: health.timeout.unwrap_or(check.timeout),
        retries: health.retries.unwrap_or(check.retries),
        start_period: health.start_period.unwrap_or(check.start_period),
        on_failure: health.on_failure,
        ..check
    }
}

/// A successor couldn't start beside a replica that has its volume, its device or its host ports, and must not write to its bind mount.
fn update(container: &ContainerSpec, service: &Service) -> Update {
    let canary = service.update.canary.as_ref().map_or(0, |canary| canary.value);
    let is_sole_writer = canary == 0 && container.writable_mounts().next().is_some();
    let implied = if container.is_exclusive() || is_sole_writer || container.options.network.is_host() {
        UpdateOrder::StopFirst
    } else {
        UpdateOrder::default()
    };
    let order = service.update.order.as_ref().map_or(implied, |order| order.value);
    Update {
        parallel: service.update.parallel.value,
        order,
        deadline: service.update.deadline,
        canary,
        monitor: service.update.monitor,
        promote_after: service.update.promote_after.as_ref().map(|time| time.value),
    }
}
