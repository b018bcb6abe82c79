//! Implements the commands `mill compose ps`, `ls` and `port`.

use std::collections::BTreeSet;
use std::num::{NonZeroU16, NonZeroU32};

use clap::Args;
use mill_compose::hook_owner;
use mill_model::WorkloadName;
use mill_project::cluster::deployed_spec;
use serde_json::{Value, json};

use super::containers::{Containers, address, published, service_of, state};
use super::rows::Rows;
use super::{Target, template};
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::workload::ContainerQuery;
use crate::ui::Ui;

const PS_TABLE: &str =
    "{{.Name}}\t{{.Image}}\t{{.Command}}\t{{.Service}}\t{{.RunningFor}}\t{{.Status}}\t{{.Ports}}";

const LS_TABLE: &str = "{{.Name}}\t{{.Status}}\t{{.ConfigFiles}}";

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
    ContainerQuery { project, services, all, quiet, format }: ContainerQuery,
) -> Result<(), CliError> {
    let format = format.unwrap_or_else(|| "table".to_owned());
    let args = PsArgs { named: services, all, quiet, format, ..PsArgs::default() };
    ps(ui, &Target::of_project(project, invocation), &args).await
}

pub(super) async fn ps(ui: &mut Ui<'_>, target: &Target<'_>, args: &PsArgs) -> Result<(), CliError> {
    let named = target.names(&args.named)?;
    let Containers { spec, mut current, one_offs, created, .. } =
        Containers::of(&target.invocation.api()?, &target.project).await?;
    if args.all {
        current.extend(one_offs);
    }
    let states: Vec<&str> = args.status.iter().chain(&args.filter).map(String::as_str).collect();
    let is_listed = |service: &WorkloadName, state: &str| {
        let has_state = match states.as_slice() {
            [] => args.all || matches!(state, "running" | "restarting"),
            states => states.contains(&state),
        };
        has_state && (named.contains(service) || named.is_empty() && hook_owner(service.as_str()).is_none())
    };

    let table = Rows { target, spec: spec.as_ref(), now: ui.data_terminal.now, is_whole: args.no_trunc };
    let mut rows: Vec<Value> = current
        .iter()
        .filter(|alloc| is_listed(service_of(alloc), state(alloc)))
        .map(|alloc| table.of_container(alloc))
        .collect();
    rows.extend(
        created.iter().filter(|name| is_listed(name, "created")).map(|name| table.of_definition(name)),
    );
    rows.sort_by_key(|row| row.get("Service").map(Value::to_string));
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

pub(super) async fn ls(ui: &mut Ui<'_>, invocation: &Invocation, args: &LsArgs) -> Result<(), CliError> {
    let api = invocation.api()?;
    let mut rows = vec![];
    for project in api.projects().await? {
        let mut containers = Containers::of(&api, &project.name).await?.current;
        containers.retain(|alloc| args.all || state(alloc) != "exited");
        let origin = api.project_state(&project.name).await?.and_then(|state| state.origin);
        // A rehearsal's copy has the Compose name of its original.
        let origin = origin.filter(|_| project.name.rehearsed().is_none());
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
    .because("a port without a host port is published only if `mill compose` has created the service with it")
    .hint(format!("`mill port-forward {workload} :{}` reaches it from this machine", args.port)))
}
