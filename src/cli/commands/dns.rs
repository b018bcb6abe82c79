//! Implements the `mill dns` command.

use std::fmt::Write as _;

use clap::Args;
use mill_api::dns::{DnsAnswer, DnsQuery, DnsSource};
use mill_model::ProjectName;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::ui::{Colour, Terminal, Ui};

/// Explain how a DNS name resolves inside a container
#[derive(Debug, Args)]
pub(crate) struct DnsArgs {
    /// Name to resolve, such as `db` or `db.shop`, or an IPv4 address
    name: String,

    /// Project to resolve the name from. Required if several projects have a service with this name
    #[arg(short, long, value_name = "NAME")]
    project: Option<ProjectName>,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &DnsArgs) -> Result<(), CliError> {
    let api = &invocation.api()?;
    ui.answer(
        &api.dns(&DnsQuery {
            name: args.name.clone(),
            project: invocation.project(args.project.as_ref()).cloned(),
        })
        .await?,
        render,
    )
}

fn render(answer: &DnsAnswer, terminal: &Terminal) -> String {
    let source = match answer.source {
        DnsSource::Cluster => terminal.paint(Colour::Green, "a cluster DNS name"),
        DnsSource::Missing => terminal.paint(Colour::Red, "doesn't exist"),
        DnsSource::Forwarded => "not a cluster DNS name".into(),
    };
    let mut text = format!("{}: {source}\n", answer.name);
    for record in &answer.records {
        let _ = writeln!(text, "  {:<4} {}", record.kind, record.value);
    }
    for note in &answer.notes {
        let _ = writeln!(text, "{note}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{fixtures, golden};

    #[test]
    fn answer_comes_with_its_reasons() {
        golden::check("dns", &render(&fixtures::dns_answer(), &fixtures::terminal()));
    }
}
