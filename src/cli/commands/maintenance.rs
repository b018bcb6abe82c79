//! Implements the `mill maintenance` command.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use mill_api::Api;
use mill_api::projects::{BEGIN_MAINTENANCE, END_MAINTENANCE};
use mill_model::maintenance::{Maintenance, PAGE_BYTES_MAX};
use mill_model::{IpNet, ProjectName};
use serde_json::json;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::connection::text_file::read_text;
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::workload;
use crate::ui::{self, Ui};

/// Serve a maintenance page in place of a project
///
/// All routes of the project answer with status 503 until you turn the page off. Its containers keep running, and you can
/// deploy and run tasks meanwhile. Published ports and connections that are already open aren't affected.
#[derive(Debug, Args)]
pub(crate) struct MaintenanceArgs {
    #[command(subcommand)]
    command: MaintenanceCommand,
}

#[derive(Debug, Subcommand)]
enum MaintenanceCommand {
    /// Start serving the maintenance page
    On(OnArgs),
    /// Stop serving the maintenance page
    Off(ProjectArgs),
}

#[derive(Debug, Args)]
struct ProjectArgs {
    /// Project name (default: the current directory's project, or the cluster's only project)
    project: Option<String>,

    /// Project name, as an option
    #[arg(long = "project", value_name = "NAME", conflicts_with = "project")]
    project_option: Option<String>,

    #[command(flatten)]
    reach: ConnectionArgs,
}

#[derive(Debug, Args)]
struct OnArgs {
    /// Text of the page, in place of the default sentence
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,

    /// HTML file to serve in place of the default page, up to 64 KiB
    #[arg(long, value_name = "FILE")]
    page: Option<PathBuf>,

    /// Addresses or networks that still reach the project, such as your own
    #[arg(long, value_name = "NETWORK", value_delimiter = ',', value_parser = parse_network)]
    allow: Vec<IpNet>,

    #[command(flatten)]
    target: ProjectArgs,
}

fn parse_network(text: &str) -> Result<IpNet, String> {
    let network = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    network
        .map(|network| network.trunc())
        .map_err(|_| "expected an address, or a network such as 192.0.2.0/24".to_owned())
}

impl MaintenanceArgs {
    pub(crate) const fn reach(&self) -> &ConnectionArgs {
        match &self.command {
            MaintenanceCommand::On(OnArgs { target, .. }) | MaintenanceCommand::Off(target) => &target.reach,
        }
    }
}

pub(crate) async fn run(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &MaintenanceArgs,
) -> Result<(), CliError> {
    match &args.command {
        MaintenanceCommand::On(args) => turn_on(ui, invocation, args).await,
        MaintenanceCommand::Off(args) => {
            let (api, project) = args.find(ui, invocation).await?;
            api.call(END_MAINTENANCE, &project, &()).await?;
            let outcome = json!({"project": project, "in_maintenance": false});
            ui.line(&outcome, |_, _| format!("{project} answers requests again"))
        }
    }
}

impl ProjectArgs {
    async fn find(&self, ui: &mut Ui<'_>, invocation: &Invocation) -> Result<(Api, ProjectName), CliError> {
        let api = invocation.api()?;
        let project =
            workload::project(&api, invocation, self.project.as_deref().or(self.project_option.as_deref()))
                .await?;
        ui::target_line::announce(ui, Some(&project.name))?;
        Ok((api, project.name))
    }
}

async fn turn_on(ui: &mut Ui<'_>, invocation: &Invocation, args: &OnArgs) -> Result<(), CliError> {
    let page = args.page.as_deref().map(read_page).transpose()?;
    let (api, project) = args.target.find(ui, invocation).await?;
    let (routes, ports) = tokio::try_join!(api.routes(), api.ports())?;
    if !routes.iter().any(|route| route.service.project == project) {
        return Err(CliError::new(Exit::Refused, format!("{project} has no route that could serve a page"))
            .because("published ports forward traffic to the containers without parsing HTTP")
            .hint("give it a route with `mill up --domain HOST`, or stop it with `mill stop`"));
    }
    let maintenance = Maintenance { message: args.message.clone(), page, allow_networks: args.allow.clone() };
    api.call(BEGIN_MAINTENANCE, &project, &maintenance).await?;
    let outcome = json!({"project": project, "in_maintenance": true});
    ui.line(&outcome, |_, _| format!("{project} serves the maintenance page"))?;
    for port in ports.iter().filter(|port| port.service.project == project) {
        ui.say(&format!(
            "warning: the published port {} still forwards to {}",
            port.listen.label(),
            port.service
        ))?;
    }
    ui.say(&format!("to end the maintenance, run `mill maintenance off {project}`"))
}

fn read_page(path: &Path) -> Result<String, CliError> {
    let unusable = || CliError::usage(format!("{} can't be the maintenance page", path.display()));
    let page = read_text(path)
        .map_err(|error| unusable().source(&error).hint("`--page` takes the path of an HTML file"))?;
    match page.len() > PAGE_BYTES_MAX {
        true => Err(unusable()
            .because(format!("it has {} bytes, and the limit is {PAGE_BYTES_MAX}", page.len()))
            .hint("load its images from another host")),
        false => Ok(page),
    }
}
