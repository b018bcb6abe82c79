//! Implements the `mill ship` command.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use mill_api::Api;
use mill_api::secrets::Value;
use mill_api::shipping::{GET, REMOVE, SET, Shipping, ShippingRequest};
use mill_model::SecretBox;

use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::ui::secret_input::SecretSource;
use crate::ui::{Align, Colour, Table, Terminal, Ui};

/// Ship logs and traces to a collector over OTLP or syslog
///
/// Each node sends its own containers' logs. While the collector is unreachable, logs are buffered in the node's log
/// files.
#[derive(Debug, Args)]
pub(crate) struct ShipArgs {
    #[command(subcommand)]
    command: ShipCommand,
}

#[derive(Debug, Subcommand)]
enum ShipCommand {
    /// Set or replace the collector
    ///
    /// Sends a test line first. The address and headers are stored as cluster secrets. For OTLP over HTTP:
    /// `mill ship set https://otel.example.com:4318`. For syslog: `mill ship set syslog+tls://logs.example.com:6514`.
    Set(SetArgs),
    /// Show the collector and each node's delivery status
    #[command(alias = "status")]
    Show(ConnectionArgs),
    /// Stop shipping logs and traces
    #[command(alias = "rm", alias = "delete")]
    Remove(ConnectionArgs),
}

#[derive(Debug, Args)]
struct SetArgs {
    /// `https://…` or `http://…` for OTLP; `syslog+tls://…`, `syslog+tcp://…` or `syslog+udp://…`; `-` reads it from stdin
    url: String,

    /// File with OTLP headers, one `NAME: VALUE` per line; `-` reads stdin
    #[arg(long, value_name = "FILE")]
    headers: Option<PathBuf>,

    /// Percentage of ingress requests to trace, such as `1%`. Requests that the client traces are also included
    #[arg(long, value_name = "PERCENT", value_parser = per_million)]
    traces: Option<u32>,

    /// Set the collector even if it is unreachable
    #[arg(long)]
    no_test: bool,

    #[command(flatten)]
    reach: ConnectionArgs,
}

impl ShipArgs {
    pub(crate) const fn reach(&self) -> &ConnectionArgs {
        match &self.command {
            ShipCommand::Set(SetArgs { reach, .. })
            | ShipCommand::Show(reach)
            | ShipCommand::Remove(reach) => reach,
        }
    }
}

/// The sign is needed, since OpenTelemetry's own settings write all requests as `1`.
fn per_million(text: &str) -> Result<u32, String> {
    let read = || {
        let number = text.strip_suffix('%')?.trim_end();
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let is_exact = fraction.len() <= 4 && !number.is_empty();
        format!("{whole}{fraction:0<4}").parse().ok().filter(|it| is_exact && *it <= 1_000_000)
    };
    read().ok_or_else(|| "expected a percentage from `0.0001%` to `100%`".to_owned())
}

pub(crate) async fn run(ui: &mut Ui<'_>, api: &Api, args: &ShipArgs) -> Result<(), CliError> {
    match &args.command {
        ShipCommand::Set(args) => {
            let set = api.call(SET, &(), &request(ui, args)?).await?;
            ui.answer_with_hints(&set, |set, _| {
                format!("{}\n`mill ship show` shows the delivery status\n", headline(set))
            })
        }
        ShipCommand::Show(_) => ui.answer_with_hints(&api.call(GET, &(), &()).await?, show),
        ShipCommand::Remove(_) => ui.answer_with_hints(&api.call(REMOVE, &(), &()).await?, |_, _| {
            "stopped shipping logs and traces\n".to_owned()
        }),
    }
}

fn request(ui: &mut Ui<'_>, args: &SetArgs) -> Result<ShippingRequest, CliError> {
    let value = |text: String| Value::new(SecretBox::new(text.into_bytes()));
    let mut read = |what, file, option| SecretSource { what, file: Some(file), option, variable: "" }.get(ui);
    let url = if args.url == "-" { read("address", Path::new("-"), "-")? } else { args.url.clone() };
    let headers = args.headers.as_deref().map(|file| read("header", file, "--headers")).transpose()?;
    Ok(ShippingRequest {
        url: value(url),
        headers: headers.map(value),
        traced_per_million: args.traces.unwrap_or_default(),
        skip_test: args.no_test,
    })
}

fn headline(shipping: &Shipping) -> String {
    let traces = match shipping.traced_per_million {
        0 => String::new(),
        share => format!(" and traces of {} % of the requests", f64::from(share) / 10_000.0),
    };
    format!("logs{traces} go to {}", shipping.description)
}

fn show(shipping: &Shipping, terminal: &Terminal) -> String {
    let numbers = ["LINES", "REFUSED", "SPANS"].map(|name| (name, Align::Right));
    let mut table =
        Table::new([("NODE", Align::Left), numbers[0], numbers[1], numbers[2], ("STATE", Align::Left)]);
    let mut reasons = String::new();
    for node in &shipping.nodes {
        table.row().cell(node.node.to_string());
        table.cell(node.lines.to_string()).cell(node.refused_lines.to_string()).cell(node.spans.to_string());
        match &node.trouble {
            Some(trouble) => {
                table.painted(Colour::Red, "failing");
                reasons += &format!("{}: {}\n", node.node, crate::ui::printable(trouble));
            }
            None => _ = table.painted(Colour::Green, "ok"),
        }
    }
    format!("{}\n\n{}{reasons}", headline(shipping), table.render(terminal))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_is_read_exactly_and_needs_its_sign() {
        assert_eq!(
            ["100%", "1 %", "0.5%", "0.0001%"].map(|it| per_million(it).unwrap()),
            [1_000_000, 10_000, 5000, 1]
        );
        assert_eq!(["1", "%", "101%", "0.00001%", "-1%"].map(|it| per_million(it).ok()), [None; 5]);
    }
}
