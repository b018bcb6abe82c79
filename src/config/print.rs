//! A spec as KDL, so that it reads back the same.

use std::fmt::Write as _;
use std::time::Duration;

use mill_model::ports::{Port, Protocol};
use mill_model::route::{PublishedPort, RouteRules};
use mill_model::spec::{
    BackupPolicy, ContainerSpec, HealthCheck, OnFailure, Overlap, Place, Probe, ProjectSpec, Route,
    SecretFile, ServiceSpec, StandbyPolicy, TaskSpec, UpdateOrder, VolumeKind, VolumeMount, defaults,
};
use mill_model::status_codes::StatusCodes;
use mill_model::template::Template;
use mill_model::{Bytes, IpNet, WorkloadName};

use crate::kdl::is_plain_word;
use crate::value::shell;
use crate::{interpolate, options};

/// Writes a spec as a config file. What is as by default isn't written.
pub fn print(spec: &ProjectSpec) -> String {
    let mut page = Page { text: String::new() };
    page.text.push_str(&format!("project {}\n", text(spec.name.as_str())));
    for service in &spec.services {
        page.service(service);
    }
    for task in &spec.tasks {
        page.task(task);
    }
    page.text
}

/// Writes the rules of a route as the lines of its block.
pub fn print_rules(rules: &RouteRules) -> Vec<String> {
    let line = |name: &str, value: Option<String>| value.map(|value| format!("{name} {value}"));
    let is_set = |name: &str, value: bool| value.then(|| format!("{name} #true"));
    let single = [
        line("redirect", rules.redirect.as_ref().map(|redirect| text(&redirect.to))),
        is_set("permanent", rules.redirect.as_ref().is_some_and(|redirect| redirect.permanent)),
        is_set("strip-prefix", rules.strip_prefix),
        line("timeout", rules.timeout.map(duration)),
        line("max-body", rules.max_body.map(|size| text(&size.to_string()))),
        line("basic-auth", rules.basic_auth.as_deref().map(text)),
        line("forward-auth", rules.forward_auth.as_ref().map(|auth| text(&auth.url()))),
        line(
            "forward-auth-headers",
            rules
                .forward_auth
                .as_ref()
                .filter(|auth| !auth.headers.is_empty())
                .map(|auth| texts(&auth.headers)),
        ),
        networks(&rules.allow_networks),
        line("rate-limit", rules.rate_limit.map(|rate| text(&rate.to_string()))),
        is_set("sticky", rules.sticky),
        is_set("compress", rules.compress),
        line("hsts", rules.hsts.map(duration)),
        is_set("access-log", rules.access_log),
    ];
    let headers = [("request-header", &rules.request_headers), ("response-header", &rules.response_headers)];
    let headers = headers.into_iter().flat_map(|(name, rules)| {
        rules.iter().map(move |rule| format!("{name} {} {}", text(&rule.name), text(&rule.value)))
    });
    single.into_iter().flatten().chain(headers).collect()
}

fn networks(all: &[IpNet]) -> Option<String> {
    let all: Vec<String> = all.iter().map(ToString::to_string).collect();
    (!all.is_empty()).then(|| format!("allow-networks {}", texts(&all)))
}

/// The block of a service's field. `None` without lines.
fn block(lines: &[String]) -> Option<String> {
    (!lines.is_empty()).then(|| format!("{{\n        {}\n    }}", lines.join("\n        ")))
}

fn backup_line(backup: &BackupPolicy) -> String {
    let tiers = backup.tiers.periods().map(|(period, count)| format!("{}={count}", period.adjective()));
    let tiers = tiers.collect::<Vec<_>>().join(" ");
    let (keep, block) = if tiers.is_empty() {
        (unless_default(backup.keep, &defaults::BACKUPS_KEPT, |keep| format!("keep={keep}")), None)
    } else {
        (None, Some(format!("{{ keep {} {tiers}; }}", backup.keep)))
    };
    let parts = [
        Some(format!("backup schedule={}", text(&backup.schedule))),
        backup.time_zone.as_ref().map(|zone| format!("time-zone={}", text(zone))),
        keep,
        backup.before.as_ref().map(|command| format!("before={}", text(command))),
        (!backup.pause).then(|| "pause=#false".to_owned()),
        (!backup.all_volumes).then(|| "all-volumes=#false".to_owned()),
        block,
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

fn standby_line(standby: &StandbyPolicy) -> String {
    let node = standby.node.as_ref().map(|node| format!(" node={}", text(node.as_str())));
    format!("standby every={}{}", duration(standby.every), node.unwrap_or_default())
}

struct Page {
    text: String,
}

/// Quotes a text, with escapes for all that KDL doesn't take as it is.
pub fn text(text: &str) -> String {
    let mut quoted = String::from("\"");
    for character in text.chars() {
        match character {
            '"' => quoted.push_str("\\\""),
            '\\' => quoted.push_str("\\\\"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            c if crate::raw_diagnostic::visible(c).nth(1).is_some() => {
                let _ = write!(quoted, "\\u{{{:x}}}", u32::from(c));
            }
            c => quoted.push(c),
        }
    }
    quoted.push('"');
    quoted
}

/// A name, in quotes if it needs them.
pub fn word(name: &str) -> String {
    if is_plain_word(name) { name.to_owned() } else { text(name) }
}

/// Quotes a text with references.
pub fn template(template: &Template) -> String {
    text(&interpolate::write(template))
}

fn templates(list: &[Template]) -> String {
    list.iter().map(template).collect::<Vec<_>>().join(" ")
}

pub(crate) fn texts(list: &[String]) -> String {
    list.iter().map(|item| text(item)).collect::<Vec<_>>().join(" ")
}

/// Without blanks: `1h30m`.
pub fn duration(duration: Duration) -> String {
    text(&humantime::format_duration(duration).to_string().replace(' ', ""))
}

fn flag(name: &str, value: bool) -> Option<String> {
    value.then(|| format!("{name}=#true"))
}

fn unless_default<T: PartialEq>(value: T, default: &T, write: impl FnOnce(T) -> String) -> Option<String> {
    (value != *default).then(|| write(value))
}

/// The ceiling of a resource, and its reservation unless that follows from it.
fn amount<T: Copy + PartialEq>(
    (reserved, ceiling): (T, Option<T>),
    default: T,
    write: impl Fn(T) -> String,
) -> [Option<String>; 2] {
    let reserve =
        unless_default(reserved, &ceiling.unwrap_or(default), |value| format!("reserve={}", write(value)));
    [ceiling.map(write), reserve]
}

impl Page {
    fn line(&mut self, name: &str, rest: &str) {
        let _ = writeln!(self.text, "    {name} {rest}");
    }

    fn maybe(&mut self, name: &str, rest: Option<String>) {
        if let Some(rest) = rest {
            self.line(name, &rest);
        }
    }

    /// A line of properties; none, no line.
    fn properties(
        &mut self,
        name: &str,
        head: Option<String>,
        properties: impl IntoIterator<Item = Option<String>>,
    ) {
        let parts: Vec<String> = head.into_iter().chain(properties.into_iter().flatten()).collect();
        if !parts.is_empty() {
            self.line(name, &parts.join(" "));
        }
    }

    fn service(&mut self, service: &ServiceSpec) {
        let _ = writeln!(self.text, "\nservice {} {{", text(service.name.as_str()));
        let container = &service.container;
        self.program(container);
        for port in &container.ports {
            self.port(port);
        }
        let count = unless_default(service.replicas, &1, |replicas| replicas.to_string());
        self.maybe("replicas", service.per_node.then(|| text("per-node")).or(count));
        self.maybe("restart", service.may_end.then(|| text("on-failure")));
        self.resources(container);
        if let Some(health) = &service.health {
            self.health(health);
        }
        for route in &service.routes {
            self.route(route);
        }
        for published in &service.listen {
            self.listen(published);
        }
        for callers in &service.allow {
            self.line("allow", &format!("from={}", text(&callers.to_string())));
        }
        self.maybe("alias", (!service.aliases.is_empty()).then(|| texts(&service.aliases)));
        self.maybe("availability", service.availability.map(|it| text(it.word())));
        self.maybe("disposable", (!service.disposable.is_empty()).then(|| texts(&service.disposable)));
        self.mounts(container, &service.backups, &service.standbys);
        self.stop(container);
        self.update(service);
        if let Some(policy) = &service.auto_update {
            let schedule = Some(format!("schedule={}", text(&policy.schedule)));
            let zone = policy.time_zone.as_ref().map(|zone| format!("time-zone={}", text(zone)));
            let rehearse = policy.rehearse.then(|| "rehearse=#true".to_owned());
            self.properties("auto-update", Some(text(policy.action.word())), [schedule, zone, rehearse]);
        }
        self.depends_on(
            &service.depends_on,
            &service.awaits_start,
            &service.optional_dependencies,
            &service.restarts_with,
        );
        self.places(&service.place);
        self.options(container, &service.backups);
        self.text.push_str("}\n");
    }

    fn task(&mut self, task: &TaskSpec) {
        let _ = writeln!(self.text, "\ntask {} {{", text(task.name.as_str()));
        self.program(&task.container);
        self.resources(&task.container);
        self.maybe("timeout", unless_default(task.timeout, &defaults::TASK_TIMEOUT, duration));
        let zone = task.time_zone.as_ref().map(|zone| format!("time-zone={}", text(zone)));
        let overlap =
            unless_default(task.overlap, &Overlap::Skip, |rule| format!("overlap={}", text(rule.word())));
        self.properties("schedule", task.schedule.as_deref().map(text), [zone, overlap]);
        let on_deploy = task.on_deploy.unwrap_or_default();
        self.maybe(
            "on-deploy",
            unless_default(on_deploy, &task.schedule.is_none(), |flag| format!("#{flag}")),
        );
        self.depends_on(&task.depends_on, &task.awaits_start, &task.optional_dependencies, &[]);
        self.mounts(&task.container, &[], &[]);
        self.places(&task.place);
        self.options(&task.container, &[]);
        self.text.push_str("}\n");
    }

    fn options(&mut self, container: &ContainerSpec, backups: &[BackupPolicy]) {
        let mut mounts = container.options.mounts.iter();
        let mut backups: Vec<&BackupPolicy> = backups.iter().collect();
        for (name, value) in options::lines(&container.options) {
            let volume = if name == "mount" { mounts.next().and_then(|it| it.volume.as_ref()) } else { None };
            let backup = backups.extract_if(.., |backup| Some(&backup.volume) == volume).next();
            self.properties(name, Some(value), [block(backup.map(backup_line).as_slice())]);
        }
    }

    fn depends_on(
        &mut self,
        names: &[WorkloadName],
        awaits_start: &[WorkloadName],
        optional: &[WorkloadName],
        restarts_with: &[WorkloadName],
    ) {
        let conditions = |name: &WorkloadName| {
            [
                awaits_start.contains(name).then(|| "until=\"started\"".to_owned()),
                optional.contains(name).then(|| "required=#false".to_owned()),
                flag("restart", restarts_with.contains(name)),
            ]
        };
        for run in names.chunk_by(|one, next| conditions(one) == conditions(next)) {
            let written: Vec<String> = run.iter().map(ToString::to_string).collect();
            self.properties(
                "depends-on",
                Some(texts(&written)),
                run.first().map(conditions).unwrap_or_default(),
            );
        }
    }

    fn program(&mut self, container: &ContainerSpec) {
        self.line("image", &text(&container.image.to_string()));
        self.maybe("entrypoint", container.entrypoint.as_deref().map(templates));
        self.maybe("command", container.command.as_deref().map(templates));
    }

    fn port(&mut self, port: &Port) {
        let name = port.name.as_ref().map(|name| text(name.as_str()) + " ").unwrap_or_default();
        let protocol = if port.protocol == Protocol::Udp { " protocol=\"udp\"" } else { "" };
        self.line("port", &format!("{name}{}{protocol}", port.number));
    }

    fn resources(&mut self, container: &ContainerSpec) {
        let (reserved, most, default) = (container.resources, container.ceilings(), defaults::RESERVATION);
        self.properties("cpu", None, amount((reserved.cpu, most.cpu), default.cpu, |cpu| cpu.to_string()));
        let size = |size: Bytes| text(&size.to_string());
        self.properties("memory", None, amount((reserved.memory, most.memory), default.memory, size));
        self.maybe("disk", container.disk.map(|disk| text(&disk.to_string())));
        if container.env.is_empty() {
            return;
        }
        self.text.push_str("    env {\n");
        for variable in &container.env {
            let name = word(&variable.name);
            let _ = writeln!(self.text, "        {name} {}", template(&variable.value));
        }
        self.text.push_str("    }\n");
    }

    fn health(&mut self, health: &HealthCheck) {
        let port = |port| Some(format!("port={port}"));
        let (probe, port) = match &health.probe {
            Probe::Http { path, port: number, host, status } => {
                let host = host.iter().map(|host| format!(" host={}", text(host)));
                let status = unless_default(*status, &StatusCodes::default(), |s| format!(" status=\"{s}\""));
                let answer: String = host.chain(status).collect();
                (Some(format!("path={}{answer}", template(path))), port(number))
            }
            Probe::Tcp { port: number } => (flag("tcp", true), port(number)),
            Probe::Grpc { port: number } => (flag("grpc", true), port(number)),
            Probe::Exec { .. } => (None, None),
        };
        let wait = |name: &str, value, default| {
            unless_default(value, &default, |value| format!("{name}={}", duration(value)))
        };
        let retries =
            unless_default(health.retries, &defaults::HEALTH_RETRIES, |retries| format!("retries={retries}"));
        let mut parts: Vec<String> = [
            probe,
            port,
            wait("interval", health.interval, defaults::HEALTH_INTERVAL),
            wait("timeout", health.timeout, defaults::HEALTH_TIMEOUT),
            retries,
            wait("start-period", health.start_period, defaults::HEALTH_START_PERIOD),
            (health.on_failure == OnFailure::NoTraffic).then(|| "on-failure=\"no-traffic\"".to_owned()),
        ]
        .into_iter()
        .flatten()
        .collect();
        if let Probe::Exec { command } = &health.probe {
            parts.push(format!("{{\n        exec {}\n    }}", exec(command)));
        }
        self.line("health", &parts.join(" "));
    }

    fn route(&mut self, route: &Route) {
        let path = unless_default(route.path.as_str(), &"/", |path| format!("path={}", text(path)));
        let h2c = route.h2c.then(|| "protocol=\"h2c\"".to_owned());
        let https = route.https_off.then(|| "https=\"off\"".to_owned());
        let port = Some(format!("port={}", route.port));
        self.properties(
            "route",
            Some(text(&route.host)),
            [path, flag("websocket", route.websocket), h2c, https, port, block(&print_rules(&route.rules))],
        );
    }

    fn listen(&mut self, published: &PublishedPort) {
        let PublishedPort { at, port, loopback, allow_networks, count, addresses } = published;
        let protocol = (at.protocol == Protocol::Udp).then(|| "protocol=\"udp\"".to_owned());
        let address = loopback.then(|| "address=\"127.0.0.1\"".to_owned());
        let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        let addresses = (!addresses.is_empty()).then(|| format!("address {}", texts(&addresses)));
        let lines = block(&addresses.into_iter().chain(networks(allow_networks)).collect::<Vec<_>>());
        let count = count.map(|count| format!("count={count}"));
        self.properties(
            "listen",
            Some(at.number.to_string()),
            [Some(format!("port={port}")), count, protocol, address, lines],
        );
    }

    fn mounts(&mut self, container: &ContainerSpec, backups: &[BackupPolicy], standbys: &[StandbyPolicy]) {
        for volume in &container.volumes {
            let backup = backups.iter().find(|backup| backup.volume == volume.name).map(backup_line);
            let standby = standbys.iter().find(|standby| standby.volume == volume.name).map(standby_line);
            self.volume(volume, &backup.into_iter().chain(standby).collect::<Vec<_>>());
        }
        for secret in &container.secrets {
            let SecretFile { name, path, owner, mode } = secret;
            let mut line = format!("{} path={}", text(name), text(path));
            if let Some(owner) = owner {
                line.push_str(&format!(" owner={}", text(owner)));
            }
            if *mode != defaults::SECRET_MODE {
                line.push_str(&format!(" mode=\"{mode:04o}\""));
            }
            self.line("secret", &line);
        }
    }

    fn volume(&mut self, volume: &VolumeMount, policies: &[String]) {
        let size = |size: &_| Some(format!("size={}", text(&ToString::to_string(size))));
        let (size, ephemeral, nfs) = match &volume.kind {
            VolumeKind::Persistent { size: bytes } => (bytes.as_ref().and_then(size), false, None),
            VolumeKind::Ephemeral { size: bytes } => (bytes.as_ref().and_then(size), true, None),
            VolumeKind::Nfs { source } => (None, false, Some(format!("nfs={}", text(source)))),
        };
        let path = Some(format!("path={}", text(&volume.path)));
        let (ephemeral, read_only) = (flag("ephemeral", ephemeral), flag("read-only", volume.read_only));
        let (shared, copy) = (flag("shared", volume.shared), volume.copy.map(|copy| format!("copy=#{copy}")));
        let cloud = flag("cloud", volume.cloud);
        let subpath = volume.subpath.as_ref().map(|subpath| format!("subpath={}", text(subpath)));
        let properties =
            [path, subpath, size, cloud, ephemeral, nfs, read_only, shared, copy, block(policies)];
        self.properties("volume", Some(text(volume.name.as_str())), properties);
    }

    fn stop(&mut self, container: &ContainerSpec) {
        let stop = &container.stop;
        let signal = stop.signal.as_ref().map(|signal| format!("signal={}", text(signal)));
        let grace =
            unless_default(stop.grace, &defaults::STOP_GRACE, |grace| format!("grace={}", duration(grace)));
        let drain =
            unless_default(stop.drain, &defaults::STOP_DRAIN, |drain| format!("drain={}", duration(drain)));
        self.properties("stop", None, [signal, grace, drain]);
    }

    fn update(&mut self, service: &ServiceSpec) {
        let update = &service.update;
        let parallel =
            unless_default(update.parallel, &defaults::UPDATE_PARALLEL, |n| format!("parallel={n}"));
        let order = match update.order {
            UpdateOrder::StopFirst => Some("order=\"stop-first\"".to_owned()),
            UpdateOrder::StartFirst => {
                let has_writable_mount = service.container.writable_mounts().next().is_some();
                (service.container.is_exclusive()
                    || has_writable_mount
                    || service.container.options.network.is_host())
                .then(|| "order=\"start-first\"".to_owned())
            }
        };
        let deadline = unless_default(update.deadline, &defaults::UPDATE_DEADLINE, |d| {
            format!("deadline={}", duration(d))
        });
        let canary = unless_default(update.canary, &0, |n| format!("canary={n}"));
        let promote_after = update.promote_after.map(|time| format!("promote-after={}", duration(time)));
        let monitor = update.monitor.map(|time| format!("monitor={}", duration(time)));
        self.properties("update", None, [parallel, order, deadline, monitor, canary, promote_after]);
    }

    fn places(&mut self, places: &[Place]) {
        for place in places {
            let written = match place {
                Place::Label { label, is } => format!("label={} is={}", text(label), text(is)),
                Place::Spread { label } => format!("spread={}", text(label)),
                Place::Node { name } => format!("node={}", text(name.as_str())),
                Place::NotLabel { label, is } => format!("label={} is-not={}", text(label), text(is)),
                Place::NotNode { name } => format!("not-node={}", text(name.as_str())),
                Place::Primary { is } => format!("primary=#{is}"),
                Place::MaxPerNode { replicas } => format!("max-per-node={replicas}"),
                Place::Beside { service } => format!("beside={}", text(service.as_str())),
                Place::ApartFrom { service } => format!("apart-from={}", text(service.as_str())),
            };
            self.line("place", &written);
        }
    }
}

/// A program's words. A single one is read as a command line, so it is quoted for that.
pub fn exec(command: &[Template]) -> String {
    match command {
        [word] => {
            let word = interpolate::write(word);
            let quoted = shell::quote_word(&word).map(|quoted| quoted.into_owned());
            text(&quoted.unwrap_or(word))
        }
        words => templates(words),
    }
}

#[cfg(test)]
mod tests;
