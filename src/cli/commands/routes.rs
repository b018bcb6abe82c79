//! Implements the `mill routes` command.

use clap::Args;
use mill_api::Api;

use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::ui::Ui;
use crate::ui::render::routes::{list, list_ports, or_none};

/// List ingress routes and published ports
///
/// Requests, errors (status 500 and above) and p99 time to response headers cover the last minute on all nodes.
/// `--json` prints only the routes.
#[derive(Debug, Args)]
pub(crate) struct RoutesArgs {
    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, api: &Api) -> Result<(), CliError> {
    let routes = api.routes().await?;
    let ports = if ui.json { vec![] } else { or_none(api.ports().await)? };
    if ports.is_empty() {
        return ui.list(&routes, "no routes; add `route \"HOST\"` to a service's config", list);
    }
    ui.answer(&routes, |routes, terminal| match routes.is_empty() {
        true => list_ports(&ports, terminal),
        false => format!(
            "{}
{}",
            list(routes, terminal),
            list_ports(&ports, terminal)
        ),
    })
}
