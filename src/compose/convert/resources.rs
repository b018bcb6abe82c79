//! Converts limits, devices, privileges and the small options of a container.

use std::collections::BTreeSet;

use mill_config::authoring::{quote, text};
use mill_model::limits::{CPU_MILLIS_MIN, MEMORY_BYTES_MIN, PIDS_LIMIT_MAX};
use mill_model::spec::defaults::RESERVATION;
use mill_model::{Bytes, Millicores};

use super::networks::{SHARED_NETWORK, USE_PRIVATE_MODE};
use super::page::{Line, TRUE};
use super::{Converter, Workload, differs, unsupported};
use crate::tree::Node;
use crate::units;

const NVIDIA: &str = "nvidia.com/gpu";

impl Converter<'_> {
    pub(super) fn resources(&mut self, workload: &mut Workload<'_>) {
        let service = workload.service;
        // Zero stands for no limit.
        let first = |paths: &[&str]| {
            paths.iter().filter_map(|path| service.get(path)).find_map(|node| {
                node.text()
                    .parse::<f64>()
                    .ok()
                    .filter(|number| *number > 0.0)
                    .map(|number| (number, node.span))
            })
        };
        let period = first(&["cpu_period"]).map_or(100_000.0, |(period, _)| period);
        let by_quota = first(&["cpu_quota"]).map(|(quota, span)| (quota / period, span));
        let cores = |cores: f64| {
            let millis = units::whole((cores * 1000.0).round()).and_then(|millis| u32::try_from(millis).ok());
            Millicores(millis.unwrap_or(u32::MAX).max(CPU_MILLIS_MIN)).to_string()
        };
        let size = |bytes: f64| text(&Bytes(units::whole(bytes).unwrap_or(u64::MAX)).to_string());
        let memory = |bytes: f64| size(bytes.max(MEMORY_BYTES_MIN as f64));
        let amounts: [(_, _, _, _, &dyn Fn(f64) -> String); 2] = [
            (
                "cpu",
                first(&["deploy.resources.limits.cpus", "cpus"]).or(by_quota),
                first(&["deploy.resources.reservations.cpus"]),
                f64::from(RESERVATION.cpu.0) / 1000.0,
                &cores,
            ),
            (
                "memory",
                first(&["deploy.resources.limits.memory", "mem_limit"]),
                first(&["deploy.resources.reservations.memory", "mem_reservation"]),
                RESERVATION.memory.0 as f64,
                &memory,
            ),
        ];
        for (name, ceiling, reserved, least, write) in amounts {
            let Some((most, origin)) = ceiling.or(reserved) else { continue };
            // A ceiling reserves nothing in Docker.
            let reserved = reserved.map_or(least.min(most), |(reserved, _)| reserved);
            workload.add(
                Line { values: ceiling.iter().map(|_| write(most)).collect(), ..Line::new(name, origin) }
                    .field("reserve", write(reserved)),
            );
        }
        workload
            .lines
            .extend(first(&["shm_size"]).map(|(bytes, span)| Line::new("shm-size", span).value(size(bytes))));
        if let Some(pids) = service.get("deploy.resources.limits.pids").or(service.get("pids_limit")) {
            let most = pids.text().parse().ok().filter(|most| (1..PIDS_LIMIT_MAX).contains(most));
            workload.add(Line::new("pids", pids.span).value(most.unwrap_or(PIDS_LIMIT_MAX).to_string()));
        }
        for (name, node) in service.entries("storage_opt") {
            match units::bytes(node.text()).filter(|_| name == "size") {
                Some(bytes) => workload.add(Line::new("disk", node.span).text(&Bytes(bytes).to_string())),
                None => self.warning(
                    differs(node.key, "this `storage_opt` has no effect")
                        .because("Mill supports only `size`")
                        .hint("write `size: 10G`"),
                ),
            }
        }
        self.devices(workload);
    }

    fn devices(&mut self, workload: &mut Workload<'_>) {
        let service = workload.service;
        let mut counted: Vec<(&str, Option<usize>, &Node)> = vec![];
        for device in service.items("devices") {
            let source = device.text_at("source");
            let is_same = device.get("target").is_none_or(|target| target.text() == source);
            if let Some((kind, name)) = source.split_once('=') {
                counted.push((kind, (name != "all").then_some(1), device));
            } else if is_same
                && device
                    .get("permissions")
                    .is_none_or(|given| given.text().contains('r') && given.text().contains('w'))
            {
                workload.add(Line::new("devices", device.span).text(source.trim_end_matches('/')));
            } else {
                let problem =
                    unsupported(device.span, "a device can't have another path or fewer permissions");
                self.error(
                    problem
                        .because("a device is passed to the container unchanged")
                        .hint(format!("write {}", quote(source))),
                );
            }
        }
        for request in
            service.items("gpus").iter().chain(service.items("deploy.resources.reservations.devices"))
        {
            let ids = request.items("device_ids");
            match request.text_at("driver") {
                "" | "nvidia" => counted.push((
                    NVIDIA,
                    request.text_at("count").parse().ok().or(Some(ids.len()).filter(|count| *count > 0)),
                    request,
                )),
                "cdi" => counted.extend(
                    ids.iter()
                        .filter_map(|id| id.text().split_once('='))
                        .map(|(kind, name)| (kind, (name != "all").then_some(1), request)),
                ),
                _ => self.error(
                    unsupported(request.span, "this driver isn't supported")
                        .because("Mill allocates devices through CDI")
                        .hint("name its kind in `devices`: `vendor.com/class=0`"),
                ),
            }
        }
        if let Some(runtime) = service.get("runtime").filter(|it| it.text() == "nvidia" && counted.is_empty())
        {
            counted.push((NVIDIA, None, runtime));
        }
        let mut kinds = BTreeSet::new();
        for (kind, _, node) in counted.iter().filter(|(kind, ..)| kinds.insert(*kind)) {
            let counts = || counted.iter().filter(|other| other.0 == *kind).map(|other| other.1);
            if counts().any(|count| count.is_none()) {
                let problem = differs(
                    node.span,
                    "a service that requests all devices of a kind gets one, for its exclusive use",
                );
                self.warning(
                    problem.because("Mill allocates devices by count").hint("write their number: `count: 2`"),
                );
            }
            let count = counts().fold(0_usize, |sum, count| sum.saturating_add(count.unwrap_or(1)));
            workload.add(Line::new("device", node.span).text(kind).value(count.to_string()));
        }
    }

    pub(super) fn options(&mut self, workload: &mut Workload<'_>) {
        let service = workload.service;
        let filled = |key| service.get(key).filter(|node| !node.text().is_empty());
        if let Some(node) = filled("user") {
            // `${UID}:${GID}` often has unset variables. Docker then uses root, and that user's own group.
            let (user, group) = node.text().split_once(':').unwrap_or((node.text(), ""));
            let user = if user.is_empty() { "0" } else { user };
            let both = if group.is_empty() { user.to_owned() } else { format!("{user}:{group}") };
            workload.add(Line::new("user", node.span).text(&both));
        }
        workload
            .lines
            .extend(filled("working_dir").map(|node| Line::new("workdir", node.span).text(node.text())));
        let stdin =
            service.get("stdin_open").filter(|_| service.is_set("stdin_open") && workload.follows_docker());
        workload.lines.extend(
            stdin.filter(|_| !workload.is_task).map(|node| Line::new("stdin-open", node.key).value(TRUE)),
        );
        for (key, name) in [("pid", "host-pid"), ("ipc", "host-ipc")] {
            let host = service.get(key).filter(|mode| mode.text() == "host");
            workload.lines.extend(host.map(|mode| Line::new(name, mode.span).value(TRUE)));
        }
        for (key, name) in
            [("read_only", "read-only-root"), ("init", "init"), ("tty", "tty"), ("privileged", "privileged")]
        {
            workload.lines.extend(
                service
                    .get(key)
                    .filter(|_| service.is_set(key))
                    .map(|node| Line::new(name, node.key).value(TRUE)),
            );
        }
        for (key, name) in [("cap_add", "cap-add"), ("cap_drop", "cap-drop"), ("group_add", "groups")] {
            let values: Vec<String> = service.items(key).iter().map(|item| text(item.text())).collect();
            workload.lines.extend(
                service
                    .get(key)
                    .filter(|_| !values.is_empty())
                    .map(|node| Line { values, ..Line::new(name, node.key) }),
            );
        }
        workload
            .lines
            .extend(filled("hostname").map(|node| Line::new("hostname", node.span).text(node.text())));
        self.security(workload);
        self.host_options(workload);
        self.settings(workload);
    }

    fn security(&mut self, workload: &mut Workload<'_>) {
        let mut may_gain = true;
        for option in workload.service.items("security_opt") {
            match option.text().split_once([':', '=']).unwrap_or((option.text(), "true")) {
                ("no-new-privileges", value) => may_gain = value == "false",
                ("label" | "apparmor", _) => {}
                (name, _) => {
                    let problem =
                        differs(option.span, format!("{} in `security_opt` has no effect", quote(name)));
                    self.warning(
                        problem
                            .because("containers use Mill's seccomp profile")
                            .hint("`cap_add` allows the system calls of a capability"),
                    );
                }
            }
        }
        // As in Docker, where `sudo` and `su` work.
        workload
            .lines
            .extend(may_gain.then(|| Line::new("no-new-privileges", workload.service.key).value("#false")));
    }

    /// Converts the options that are names with values.
    fn settings(&mut self, workload: &mut Workload<'_>) {
        let service = workload.service;
        let mut known = BTreeSet::new();
        let hosts = service
            .items("extra_hosts")
            .iter()
            .filter_map(|host| Some((host.text().split_once('=')?, host.span)));
        let hosts = hosts
            .filter(|((name, _), _)| known.insert(*name))
            .map(|((name, address), span)| Line::new(name, span).text(address));
        let limits = service.entries("ulimits").map(|(name, limit)| {
            let either = |own, other| limit.get(own).or(limit.get(other)).map_or("", Node::text);
            Line::new(name, limit.span).text(&format!(
                "{}:{}",
                either("soft", "hard"),
                either("hard", "soft")
            ))
        });
        let (shared, own): (Vec<_>, Vec<_>) = service
            .entries("sysctls")
            .partition(|(name, _)| name.starts_with("net.") && !workload.network.has_own_namespace());
        for (name, node) in shared {
            let problem = differs(node.key, format!("{} isn't set", quote(name))).because(SHARED_NETWORK);
            self.warning(problem.hint(USE_PRIVATE_MODE));
        }
        let sysctls = own.into_iter().map(|(name, node)| Line::new(name, node.key).text(node.text()));
        for (name, fields) in [
            ("extra-hosts", hosts.collect::<Vec<_>>()),
            ("ulimits", limits.collect()),
            ("sysctls", sysctls.collect()),
        ] {
            workload.lines.extend(
                fields
                    .first()
                    .map(|first| first.origin)
                    .map(|origin| Line { fields, ..Line::new(name, origin) }),
            );
        }
    }
}
