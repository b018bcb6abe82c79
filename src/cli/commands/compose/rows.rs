//! Describes containers with the fields of `docker compose ps`.

use mill_api::allocs::Alloc;
use mill_config::interpolate;
use mill_model::{Phase, ProjectSpec, ServiceSpec, Timestamp, WorkloadName};
use serde_json::{Value, json};

use super::Target;
use super::containers::{address, definition, exit_code, published, service_of, state};
use crate::ui::{age, image};

/// Characters of a command that a row shows, as in Docker's.
const COMMAND_CHARS: usize = 20;

pub(super) struct Rows<'a> {
    pub(super) target: &'a Target<'a>,
    pub(super) spec: Option<&'a ProjectSpec>,
    pub(super) now: Timestamp,
    /// True if commands aren't shortened.
    pub(super) is_whole: bool,
}

impl Rows<'_> {
    /// Describes a container that has never started. Its service's name stands for its ID.
    pub(super) fn of_definition(&self, service: &WorkloadName) -> Value {
        let name = self.target.replica_name(service, 0);
        let container = definition(self.spec, service);
        let words = container.into_iter().flat_map(|it| it.entrypoint.iter().chain(&it.command).flatten());
        let command = words.map(interpolate::write).collect::<Vec<_>>().join(" ");
        let command: String =
            command.chars().take(if self.is_whole { usize::MAX } else { COMMAND_CHARS }).collect();
        let written = || self.target.summary(service).map(|it| it.image.clone());
        json!({
            "ID": format!("{}/{service}", self.target.project),
            "Name": name,
            "Names": name,
            "Project": self.target.spelling,
            "Service": self.target.key(service),
            "Node": "",
            "Image": container.map(|it| image(&it.image)).or_else(written).unwrap_or_default(),
            "Command": format!("{command:?}"),
            "CreatedAt": "",
            "RunningFor": "",
            "State": "created",
            "Status": "Created",
            "Health": "",
            "ExitCode": 0,
            "Ports": "",
            "Publishers": [],
        })
    }

    pub(super) fn of_container(&self, alloc: &Alloc) -> Value {
        let service = self.spec.and_then(|spec| spec.service(&alloc.workload.name));
        let health = match alloc.phase {
            _ if service.is_none_or(|service| service.health.is_none()) => "",
            Phase::Running => "starting",
            Phase::Healthy => "healthy",
            Phase::Unhealthy => "unhealthy",
            _ => "",
        };
        let is_running = state(alloc) == "running";
        let (listed, publishers): (Vec<String>, Vec<Value>) = match service {
            Some(service) if is_running => ports(service).into_iter().unzip(),
            _ => Default::default(),
        };
        let name = self.target.container_name(alloc);

        let mut fields = vec![
            ("ID", json!(alloc.id)),
            ("Name", json!(name)),
            ("Names", json!(name)),
            ("Node", json!(alloc.node)),
            ("CreatedAt", json!(alloc.created_at.to_string())),
            ("RunningFor", json!(age(alloc.created_at, self.now))),
            ("State", json!(state(alloc))),
            ("Status", json!(status(alloc, health, self.now))),
            ("Health", json!(health)),
            ("ExitCode", json!(if is_running { 0 } else { exit_code(alloc) })),
            ("Ports", json!(listed.join(", "))),
            ("Publishers", json!(publishers)),
        ];
        if alloc.one_off.is_some() {
            // It needn't run the command of its service.
            fields.push(("Command", json!("")));
        }
        let mut row = self.of_definition(service_of(alloc));
        if let Some(row) = row.as_object_mut() {
            row.extend(fields.into_iter().map(|(name, value)| (name.to_owned(), value)));
        }
        row
    }
}

/// Lists a service's published ports and then its exposed ones, each as text and as JSON.
fn ports(service: &ServiceSpec) -> Vec<(String, Value)> {
    let mut exposed = service.container.ports.clone();
    exposed.sort_by_key(|port| port.number);
    let mut all = vec![];
    for range in published(service) {
        let url = address(&range);
        for (at, port) in range.ports() {
            exposed.retain(|it| (it.number, it.protocol) != (port, at.protocol));
            let protocol = at.protocol.to_string();
            all.push((
                format!("{url}:{}->{port}/{protocol}", at.number),
                json!({"URL": url, "TargetPort": port, "PublishedPort": at.number, "Protocol": protocol}),
            ));
        }
    }
    for port in exposed {
        let protocol = port.protocol.to_string();
        all.push((
            format!("{}/{protocol}", port.number),
            json!({"URL": "", "TargetPort": port.number, "PublishedPort": 0, "Protocol": protocol}),
        ));
    }
    all
}

/// `Up 5m (healthy)`
fn status(alloc: &Alloc, health: &str, now: Timestamp) -> String {
    let ago = age(alloc.since, now);
    let health = match health {
        "" => String::new(),
        "starting" => " (health: starting)".to_owned(),
        health => format!(" ({health})"),
    };
    match state(alloc) {
        "running" => format!("Up {}{health}", ago.strip_suffix(" ago").unwrap_or("0s")),
        "restarting" => format!("Restarting ({}) {ago}", exit_code(alloc)),
        "exited" => format!("Exited ({}) {ago}", exit_code(alloc)),
        "created" => "Created".to_owned(),
        _ => format!("Dead: {} is down", alloc.node),
    }
}
