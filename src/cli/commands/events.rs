//! Implements the `mill events` command.

use clap::Args;
use mill_api::Api;
use mill_api::audit::AuditRecord;
use mill_api::client::{EventStream, StreamEvent};
use mill_api::events::Event;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::ui::render::events::render;
use crate::ui::signals::interrupted;
use crate::ui::{Colour, Terminal, Ui, printable, reader_gone};

/// Show cluster events
#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    /// Follow new events
    #[arg(short, long)]
    follow: bool,

    /// Number of recent events to show. With `-f`, new events follow them
    #[arg(short = 'n', long, value_name = "LINES")]
    lines: Option<usize>,

    /// Show only events after this ID
    #[arg(long, value_name = "ID")]
    since_id: Option<u64>,

    /// Show the audit log: the last 2,000 actions with their token and origin
    ///
    /// The node that handled a request also records it in its journal, which keeps records longer:
    /// `journalctl -u mill`. Rejected writes appear only in the journal.
    #[arg(long)]
    audit: bool,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, api: &Api, args: &EventsArgs) -> Result<(), CliError> {
    match args.audit {
        true => {
            let all = async |since| api.audit(since).await.map_err(CliError::from);
            if !args.follow {
                return args.listed(ui, all(args.since_id).await?, render_audit);
            }
            let since = args.since(all, |record: &AuditRecord| record.id).await?;
            followed(ui, api.follow_audit(since).await?, render_audit).await
        }
        false => {
            let all = async |since| api.events(since).await.map_err(CliError::from);
            if !args.follow {
                return args.listed(ui, all(args.since_id).await?, render);
            }
            let since = args.since(all, |event: &Event| event.id).await?;
            followed(ui, api.follow_events(since).await?, render).await
        }
    }
}

impl EventsArgs {
    /// The last of all that there are.
    fn listed<T: Serialize>(
        &self,
        ui: &mut Ui<'_>,
        mut all: Vec<T>,
        render: fn(&T, &Terminal) -> String,
    ) -> Result<(), CliError> {
        all.drain(..all.len().saturating_sub(self.lines.unwrap_or(usize::MAX)));
        match ui.json {
            true => ui.answer(&all, |_, _| String::new()),
            false => all.iter().try_for_each(|one| ui.line(one, render)),
        }
    }

    /// After which number to begin.
    async fn since<T>(
        &self,
        all: impl AsyncFnOnce(Option<u64>) -> Result<Vec<T>, CliError>,
        id: impl Fn(&T) -> u64,
    ) -> Result<Option<u64>, CliError> {
        let Some(lines) = self.lines else { return Ok(self.since_id) };
        let ids: Vec<u64> = all(self.since_id).await?.iter().map(id).collect();
        Ok(before_last(lines, &ids).or(self.since_id))
    }
}

async fn followed<T: Serialize + DeserializeOwned>(
    ui: &mut Ui<'_>,
    mut stream: EventStream<T>,
    render: fn(&T, &Terminal) -> String,
) -> Result<(), CliError> {
    let mut interrupted = std::pin::pin!(interrupted());
    let mut gone = std::pin::pin!(reader_gone());
    loop {
        let heard = tokio::select! {
            heard = stream.next() => heard?,
            () = &mut interrupted => return Ok(()),
            () = &mut gone => return Ok(()),
        };
        match heard {
            StreamEvent::Item(one) => ui.line(&one, render)?,
            StreamEvent::Lost { .. } => ui.say("connection lost; reconnecting")?,
            StreamEvent::Reset(reset) => ui.say(&reset.message)?,
            StreamEvent::End => return Ok(()),
        }
    }
}

/// The number that stands before the last `lines`; `None`: there are no more than those.
fn before_last(lines: usize, ids: &[u64]) -> Option<u64> {
    let before = ids.len().checked_sub(lines)?.checked_sub(1)?;
    ids.get(before).copied()
}

fn render_audit(record: &AuditRecord, terminal: &Terminal) -> String {
    let at = record.at.to_string();
    let made = record.made.as_ref().map(|made| format!("  -> {}", printable(made))).unwrap_or_default();
    format!(
        "{}  {:<16}  {:<16}  {}{made}",
        terminal.paint(Colour::Grey, &at),
        printable(&record.token),
        printable(&record.from),
        printable(&record.what),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{fixtures, golden};

    #[test]
    fn the_last_lines_begin_after_the_event_before_them() {
        for (lines, ids, before) in [
            (0, &[3, 5, 9][..], Some(9)),
            (1, &[3, 5, 9], Some(5)),
            (3, &[3, 5, 9], None),
            (4, &[3, 5, 9], None),
            (3, &[], None),
        ] {
            assert_eq!(before_last(lines, ids), before, "{lines}");
        }
    }

    #[test]
    fn a_record_of_the_audit_log_is_a_line() {
        let lines: Vec<String> = fixtures::audit()
            .iter()
            .map(|record| render_audit(record, &fixtures::terminal()) + "\n")
            .collect();
        golden::check("audit", &lines.concat());
    }
}
