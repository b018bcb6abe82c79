//! Two texts of a service or task, field by field, as the config calls them.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use mill_api::plan::FieldChange;
use mill_config::interpolate::write;
use mill_config::{describe_options, print_rules};
use mill_model::spec::{HealthCheck, OnFailure, Place, Probe, Update, UpdateOrder, VolumeKind};
use mill_model::{ContainerSpec, ServiceSpec, TaskSpec, Template};

/// Lists the differences between two specs of a service.
pub fn of_service(from: &ServiceSpec, to: &ServiceSpec) -> Vec<FieldChange> {
    difference(&service(from), &service(to))
}

/// Lists the differences between two specs of a task.
pub fn of_task(from: &TaskSpec, to: &TaskSpec) -> Vec<FieldChange> {
    difference(&task(from), &task(to))
}

/// Fields with their values, in the order of the config.
#[derive(Default)]
struct Fields(Vec<(String, String)>);

impl Fields {
    fn set(&mut self, name: impl Into<String>, value: impl Into<String>) {
        self.0.push((name.into(), value.into()));
    }

    fn maybe(&mut self, name: &str, value: Option<impl Into<String>>) {
        if let Some(value) = value {
            self.set(name, value);
        }
    }

    /// A field that may be given several times is one list.
    fn list(&mut self, name: &str, values: impl Iterator<Item = String>) {
        let values: Vec<String> = values.collect();
        if !values.is_empty() {
            self.set(name, values.join(" "));
        }
    }
}

fn difference(from: &Fields, to: &Fields) -> Vec<FieldChange> {
    let [old, new]: [BTreeMap<&str, &str>; 2] =
        [from, to].map(|fields| fields.0.iter().map(|(name, value)| (&**name, &**value)).collect());
    let gone = from.0.iter().filter(|(name, _)| !new.contains_key(&**name));
    let names = to.0.iter().chain(gone).map(|(name, _)| &**name);
    let change = |name: &str| FieldChange {
        field: name.to_owned(),
        from: old.get(name).map(|value| (*value).to_owned()),
        to: new.get(name).map(|value| (*value).to_owned()),
    };
    names.map(change).filter(|change| change.from != change.to).collect()
}

fn service(spec: &ServiceSpec) -> Fields {
    let mut fields = container(&spec.container);
    fields.set("replicas", if spec.per_node { "per-node".to_owned() } else { spec.replicas.to_string() });
    fields.maybe("restart", spec.may_end.then_some("on-failure"));
    if let Some(check) = &spec.health {
        health(&mut fields, check);
    }
    for route in &spec.routes {
        let port = route.port;
        let kind = if route.websocket { " websocket" } else { "" };
        let h2c = if route.h2c { " h2c" } else { "" };
        let https = if route.https_off { " https off" } else { "" };
        fields.set(format!("route {}{}", route.host, route.path), format!("port {port}{kind}{h2c}{https}"));
        let rules = print_rules(&route.rules);
        fields.maybe(
            &format!("route {}{} rules", route.host, route.path),
            (!rules.is_empty()).then(|| rules.join("; ")),
        );
    }
    for published in &spec.listen {
        let at = published.only_at().map(|addresses| format!(" at {addresses}")).unwrap_or_default();
        let from: String =
            published.allow_networks.iter().map(|network| format!(" from {network}")).collect();
        fields.set(format!("listen {}", published.label()), format!("port {}{at}{from}", published.port));
    }
    fields.list("allow", spec.allow.iter().map(ToString::to_string));
    fields.list("alias", spec.aliases.iter().cloned());
    fields.list("availability", spec.availability.iter().map(|it| it.word().to_owned()));
    fields.list("disposable", spec.disposable.iter().cloned());
    for backup in &spec.backups {
        let zone = backup.time_zone.as_deref().unwrap_or("UTC");
        let pause = if backup.pause { "" } else { ", without a pause" };
        let volumes = if backup.all_volumes { "" } else { ", scheduled volumes only" };
        fields.set(
            format!("backup {}", backup.volume),
            format!("{} ({zone}, keep {}{}{pause}{volumes})", backup.schedule, backup.keep, backup.tiers),
        );
        fields.maybe(&format!("backup {} before", backup.volume), backup.before.clone());
    }
    for standby in &spec.standbys {
        let node = standby.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
        fields.set(format!("standby {}", standby.volume), format!("every {}{node}", time(standby.every)));
    }
    let Update { parallel, order, deadline, canary, promote_after, monitor } = &spec.update;
    fields.set("update parallel", parallel.to_string());
    fields.set(
        "update order",
        match order {
            UpdateOrder::StartFirst => "start-first",
            UpdateOrder::StopFirst => "stop-first",
        },
    );
    fields.set("update deadline", time(*deadline));
    fields.maybe("update canary", (*canary > 0).then(|| canary.to_string()));
    fields.maybe("update monitor", monitor.map(time));
    fields.maybe("update promote-after", promote_after.map(time));
    auto_update(&mut fields, spec);
    fields.list("depends-on", spec.depends_on.iter().map(ToString::to_string));
    fields.list("depends-on until started", spec.awaits_start.iter().map(ToString::to_string));
    fields.list("depends-on not required", spec.optional_dependencies.iter().map(ToString::to_string));
    fields.list("depends-on with restart", spec.restarts_with.iter().map(ToString::to_string));
    places(&mut fields, &spec.place);
    fields
}

fn auto_update(fields: &mut Fields, spec: &ServiceSpec) {
    if let Some(policy) = &spec.auto_update {
        let zone = policy.time_zone.as_deref().unwrap_or("UTC");
        let rehearsal = if policy.rehearse { ", after a rehearsal" } else { "" };
        fields.set(
            "auto-update",
            format!("{} at {} ({zone}){rehearsal}", policy.action.word(), policy.schedule),
        );
        fields.maybe("auto-update pinned", policy.is_pinned.then_some("yes"));
        fields.list("auto-update tasks", policy.tasks.iter().map(ToString::to_string));
    }
}

fn task(spec: &TaskSpec) -> Fields {
    let mut fields = container(&spec.container);
    fields.set("timeout", time(spec.timeout));
    fields.maybe("schedule", spec.schedule.clone());
    fields.maybe("schedule time-zone", spec.time_zone.clone());
    fields.maybe("schedule overlap", spec.schedule.as_ref().map(|_| spec.overlap.word()));
    fields.maybe("on-deploy", spec.on_deploy.map(|flag| flag.to_string()));
    fields.list("depends-on", spec.depends_on.iter().map(ToString::to_string));
    fields.list("depends-on until started", spec.awaits_start.iter().map(ToString::to_string));
    fields.list("depends-on not required", spec.optional_dependencies.iter().map(ToString::to_string));
    places(&mut fields, &spec.place);
    fields
}

fn container(spec: &ContainerSpec) -> Fields {
    let mut fields = Fields::default();
    fields.set("image", spec.image.to_string());
    fields.maybe("entrypoint", spec.entrypoint.as_deref().map(argv));
    fields.maybe("command", spec.command.as_deref().map(argv));
    for variable in &spec.env {
        fields.set(format!("env {}", variable.name), write(&variable.value));
    }
    let (reserved, most) = (spec.resources, spec.ceilings());
    fields.set("cpu", amount(reserved.cpu, most.cpu));
    fields.set("memory", amount(reserved.memory, most.memory));
    fields.maybe("disk", spec.disk.map(|disk| disk.to_string()));
    for port in &spec.ports {
        fields.set(format!("port {}", port.label()), format!("{}/{}", port.number, port.protocol));
    }
    for volume in &spec.volumes {
        let kind = match &volume.kind {
            VolumeKind::Persistent { size: Some(size) } => format!("size {size}"),
            VolumeKind::Persistent { size: None } => "no size".to_owned(),
            VolumeKind::Ephemeral { size: Some(size) } => format!("ephemeral, size {size}"),
            VolumeKind::Ephemeral { size: None } => "ephemeral".to_owned(),
            VolumeKind::Nfs { source } => format!("nfs {source}"),
        };
        let flags = [
            (volume.read_only, ", read-only"),
            (volume.cloud, ", cloud"),
            (volume.shared, ", shared"),
            (volume.copy == Some(true), ", with the image's files"),
            (volume.copy == Some(false), ", without the image's files"),
        ];
        let flags: String = flags.into_iter().filter_map(|(is_set, words)| is_set.then_some(words)).collect();
        let is_repeated = spec.volumes.iter().filter(|other| other.name == volume.name).count() > 1;
        let at = if is_repeated { format!(" at {}", volume.path) } else { String::new() };
        let part = volume.subpath.as_ref().map(|subpath| format!(", only {subpath}")).unwrap_or_default();
        fields.set(format!("volume {}{at}", volume.name), format!("{} ({kind}{flags}{part})", volume.path));
    }
    for secret in &spec.secrets {
        let owner = secret.owner.as_ref().map(|owner| format!(" owner={owner}")).unwrap_or_default();
        fields.set(
            format!("secret {}", secret.name),
            format!("{}{owner} mode={:04o}", secret.path, secret.mode),
        );
    }
    for pin in &spec.pins {
        fields.set(format!("secret({})", pin.secret.name), pin.to_string());
    }
    fields.maybe("stop signal", spec.stop.signal.clone());
    fields.set("stop grace", time(spec.stop.grace));
    fields.set("stop drain", time(spec.stop.drain));
    fields.maybe("priority", spec.options.preview.then_some("preview"));
    fields.maybe("lease", spec.options.lease.then_some("stops without its daemon or a quorum"));
    fields.maybe("sealed", spec.options.sealed.then_some("reaches only its project"));
    fields.maybe("generation", (spec.options.generation > 0).then(|| spec.options.generation.to_string()));
    describe_options(&spec.options).for_each(|(name, value)| fields.set(name, value));
    fields
}

fn amount<T: Copy + PartialEq + Display>(reserved: T, ceiling: Option<T>) -> String {
    match ceiling {
        Some(ceiling) if ceiling == reserved => ceiling.to_string(),
        Some(ceiling) => format!("{ceiling} ({reserved} reserved)"),
        None => format!("no limit ({reserved} reserved)"),
    }
}

fn health(fields: &mut Fields, check: &HealthCheck) {
    let (kind, value) = match &check.probe {
        Probe::Http { path, port, .. } => ("path", format!("{} port {port}", write(path))),
        Probe::Tcp { port } => ("tcp", format!("port {port}")),
        Probe::Exec { command } => ("exec", argv(command)),
        Probe::Grpc { port } => ("grpc", format!("port {port}")),
    };
    fields.set(format!("health {kind}"), value);
    if let Probe::Http { host, status, .. } = &check.probe {
        fields.maybe("health host", host.clone());
        fields.set("health status", status.to_string());
    }
    fields.set("health interval", time(check.interval));
    fields.set("health timeout", time(check.timeout));
    fields.set("health retries", check.retries.to_string());
    fields.set("health start-period", time(check.start_period));
    fields.maybe("health on-failure", (check.on_failure == OnFailure::NoTraffic).then_some("no-traffic"));
}

fn places(fields: &mut Fields, places: &[Place]) {
    let place = |place: &Place| match place {
        Place::Label { label, is } => format!("{label}={is}"),
        Place::Spread { label } => format!("spread over {label}"),
        Place::Node { name } => format!("on {name}"),
        Place::NotLabel { label, is } => format!("{label}!={is}"),
        Place::NotNode { name } => format!("not on {name}"),
        Place::Primary { is: true } => "on a primary".to_owned(),
        Place::Primary { is: false } => "not on a primary".to_owned(),
        Place::MaxPerNode { replicas } => format!("at most {replicas} per node"),
        Place::Beside { service } => format!("beside {service}"),
        Place::ApartFrom { service } => format!("apart from {service}"),
    };
    fields.list("place", places.iter().map(place));
}

/// A program and its arguments, quoted so that their borders can be seen.
fn argv(words: &[Template]) -> String {
    words.iter().map(|word| format!("{:?}", write(word))).collect::<Vec<_>>().join(" ")
}

fn time(duration: Duration) -> String {
    humantime::format_duration(duration).to_string()
}
