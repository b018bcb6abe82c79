//! Implements the commands `mill compose ps`, `ls` and `port`.

use std::collections::BTreeSet;
use std::num::{NonZeroU16, NonZeroU32};

use clap::Args;
use mill_api::allocs::Alloc;
use mill_config::interpolate;
use mill_model::{Phase, ProjectName, ProjectSpec, Timestamp};
use serde_json::{Value, json};

use super::containers::{Containers, address, deployed_spec, exit_code, published, state};
use super::{Target, template};
use crate::error::CliError;
use crate::exit::Exit;
use crate::invocation::Invocation;
use crate::ui::{Ui, age, image};

const PS_TABLE: &str =
    "{{.Name}}\t{{.Image}}\t{{.Command}}\t{{.Service}}\t{{.RunningFor}}\t{{.Status}}\t{{.Ports}}";
const LS_TABLE: &str = "{{.Name}}\t{{.Status}}\t{{.ConfigFiles}}";

/// Characters of a command that a row shows, as in Docker's.
const COMMAND_CHARS: usize = 20;

/// List the project's containers
///
/// A container's ID is its alloc's, which other Mill commands accept.
#[derive(Debug, Default, Args)]
pub(crate) struct PsArgs {
    /// List only the containers of these services
    #[arg(value_name = "SERVICE")]
    pub(crate) named: Vec<String>,

    /// Also list stopped containers
    #[arg(short, long)]
    pub(crate) all: bool,

    /// Print only IDs
    #[arg(short, long)]
    pub(crate) quiet: bool,

    /// Print only the names of services
    #[arg(long)]
    pub(crate) services: bool,

    /// `table`, `json`, or a template such as `{{.Name}} {{.Status}}`
    #[arg(long, default_value = "table")]
    pub(crate) format: String,

    /// List only containers in this state
    #[arg(long, value_parser = ["created", "running", "restarting", "exited", "dead", "paused", "removing"])]
    pub(crate) status: Vec<String>,

    /// The same as `--status`, written as `status=running`
    #[arg(long, value_name = "status=STATE", value_parser = |text: &str| text.strip_prefix("status=").map(str::to_owned).ok_or("expected status=STATE"))]
    pub(crate) filter: Vec<String>,

    /// Don't shorten commands
    #[arg(long)]
    pub(crate) no_trunc: bool,
}

/// List the cluster's projects
#[derive(Debug, Args)]
pub(super) struct LsArgs {
    /// Also list projects without running containers
    #[arg(short, long)]
    all: bool,

    /// Print only names
    #[arg(short, long)]
    quiet: bool,

    /// Output format
    #[arg(long, default_value = "table", value_parser = ["table", "json"])]
    format: String,

    /// List only projects whose name contains this text
    #[arg(long, value_name = "name=TEXT", value_parser = |text: &str| text.strip_prefix("name=").map(str::to_owned).ok_or("expected name=TEXT"))]
    filter: Option<String>,
}

/// Print the address at which a service's port is published
#[derive(Debug, Args)]
pub(super) struct PortArgs {
    /// Service name
    service: String,

    /// Port of the container
    port: NonZeroU16,

    /// Protocol of the port
    #[arg(long, default_value = "tcp", value_parser = ["tcp", "udp"])]
    protocol: String,

    /// Ignored: all replicas share a published port
    #[arg(long, hide = true)]
    index: Option<NonZeroU32>,
}

/// Lists a project's containers for `mill ps`.
pub(crate) async fn list_containers(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    project: ProjectName,
    args: &PsArgs,
) -> Result<(), CliError> {
    ps(ui, &Target::of_project(project, invocation), args).await
}

pub(super) async fn ps(ui: &mut Ui<'_>, target: &Target<'_>, args: &PsArgs) -> Result<(), CliError> {
    let named: Vec<_> = args.named.iter().map(|name| target.workload(name)).collect::<Result<_, _>>()?;
    let Containers { spec, mut current, .. } =
        Containers::of(&target.invocation.api()?, &target.project).await?;
    let states: Vec<&str> = args.status.iter().chain(&args.filter).map(String::as_str).collect();
    current.retain(|alloc| {
        let is_listed = match states.as_slice() {
            [] => args.all || matches!(state(alloc), "running" | "restarting"),
            states => states.contains(&state(alloc)),
        };
        is_listed && (named.is_empty() || named.contains(&alloc.workload))
    });
    let row = |alloc: &Alloc| row(target, spec.as_ref(), alloc, ui.data_terminal.now, args.no_trunc);
    let mut rows: Vec<Value> = current.iter().map(row).collect();
    let format = if args.quiet {
        "{{.ID}}"
    } else if args.services {
        rows.dedup_by_key(|row| row.get("Service").cloned());
        "{{.Service}}"
    } else if ui.json {
        "json"
    } else {
        &args.format
    };
    Ok(write!(ui.data, "{}", template::render(format, PS_TABLE, &rows)?)?)
}

/// Returns a container's fields, named as by Docker.
fn row(
    target: &Target<'_>,
    spec: Option<&ProjectSpec>,
    alloc: &Alloc,
    now: Timestamp,
    is_whole: bool,
) -> Value {
    let own = &alloc.workload.name;
    let key = target.key(own);
    let named = target.summary(own).map(|it| it.container_name.clone()).filter(|name| !name.is_empty());
    let name = named.unwrap_or_else(|| format!("{}-{key}-{}", target.spelling, alloc.index + 1));
    let container = spec
        .into_iter()
        .flat_map(ProjectSpec::workloads)
        .find(|(name, ..)| *name == own)
        .map(|(_, it, _)| it);
    let service = spec.and_then(|spec| spec.service(own));
    let words = container.into_iter().flat_map(|it| it.entrypoint.iter().chain(&it.command).flatten());
    let command = words.map(interpolate::write).collect::<Vec<_>>().join(" ");
    let command: String = command.chars().take(if is_whole { usize::MAX } else { COMMAND_CHARS }).collect();
    let health = match alloc.phase {
        _ if service.is_none_or(|service| service.health.is_none()) => "",
        Phase::Running => "starting",
        Phase::Healthy => "healthy",
        Phase::Unhealthy => "unhealthy",
        _ => "",
    };
    let ports = service.filter(|_| state(alloc) == "running").map(published).unwrap_or_default();
    let ports: Vec<_> =
        ports.iter().flat_map(|range| range.ports().map(|(at, port)| (address(range), at, port))).collect();
    let publishers = ports.iter().map(|(url, at, port)| {
        json!({"URL": url, "TargetPort": port, "PublishedPort": at.number, "Protocol": at.protocol.to_string()})
    });
    let listed = ports.iter().map(|(url, at, port)| format!("{url}:{}->{port}/{}", at.number, at.protocol));
    json!({
        "ID": alloc.id,
        "Name": name,
        "Names": name,
        "Project": target.spelling,
        "Service": key,
        "Node": alloc.node,
        "Image": container.map(|it| image(&it.image)).unwrap_or_default(),
        "Command": format!("{command:?}"),
        "CreatedAt": alloc.created_at.to_string(),
        "RunningFor": age(alloc.created_at, now),
        "State": state(alloc),
        "Status": status(alloc, health, now),
        "Health": health,
        "ExitCode": if state(alloc) == "running" { 0 } else { exit_code(alloc) },
        "Ports": listed.collect::<Vec<_>>().join(", "),
        "Publishers": publishers.collect::<Vec<_>>(),
    })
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

pub(super) async fn ls(ui: &mut Ui<'_>, invocation: &Invocation, args: &LsArgs) -> Result<(), CliError> {
    let api = invocation.api()?;
    let mut rows = vec![];
    for project in api.projects().await? {
        let mut containers = Containers::of(&api, &project.name).await?.current;
        containers.retain(|alloc| args.all || state(alloc) != "exited");
        let origin = api.project_state(&project.name).await?.and_then(|state| state.origin);
        let (name, directory) =
            origin.map_or((project.name.to_string(), String::new()), |it| (it.name, it.directory));
        if containers.is_empty() || args.filter.as_ref().is_some_and(|text| !name.contains(text)) {
            continue;
        }
        let states: BTreeSet<&str> = containers.iter().map(state).collect();
        let counted =
            |wanted| format!("{wanted}({})", containers.iter().filter(|it| state(it) == wanted).count());
        let status = states.into_iter().map(counted).collect::<Vec<_>>().join(", ");
        rows.push(json!({"Name": name, "Status": status, "ConfigFiles": directory}));
    }
    let text = match args.format.as_str() {
        _ if args.quiet => template::render("{{.Name}}", LS_TABLE, &rows)?,
        "table" if !ui.json => template::render("table", LS_TABLE, &rows)?,
        _ => format!("{}\n", Value::from(rows)),
    };
    Ok(write!(ui.data, "{text}")?)
}

pub(super) async fn port(ui: &mut Ui<'_>, target: &Target<'_>, args: &PortArgs) -> Result<(), CliError> {
    let workload = target.workload(&args.service)?;
    let spec = deployed_spec(&target.invocation.api()?, &target.project).await?;
    let Some(service) =
        spec.as_ref().and_then(|spec| spec.service(&workload.name)).filter(|it| it.replicas > 0)
    else {
        return Err(CliError::new(Exit::Failed, format!("{workload} isn't running"))
            .hint("`mill compose up -d` starts it"));
    };
    for range in published(service) {
        if let Some((at, _)) =
            range.ports().find(|(at, port)| *port == args.port && at.protocol.to_string() == args.protocol)
        {
            return Ok(writeln!(ui.data, "{}:{}", address(&range), at.number)?);
        }
    }
    Err(CliError::new(
        Exit::Failed,
        format!("{workload} doesn't publish port {}/{}", args.port, args.protocol),
    )
    .because("Mill publishes a port only if `ports` gives its number on the host")
    .hint(format!("`mill port-forward {workload} :{}` reaches it from this machine", args.port)))
}
